package process

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// countReads returns how many read calls this process and the children that it has reaped have made.
func countReads(t *testing.T) (reads int) {
	text, _ := os.ReadFile("/proc/self/io")
	if _, err := fmt.Sscanf(string(text), "rchar: %d\nwchar: %d\nsyscr: %d", new(int64), new(int64), &reads); err != nil {
		t.Skip("the kernel does not count reads:", err)
	}
	return reads
}

func TestCostIgnoresOtherProcesses(t *testing.T) {
	natstest.Gate(t)
	if !kernelListsChildren() {
		t.Skip("the kernel lacks CONFIG_PROC_CHILDREN")
	}
	measure := func() int {
		before := countReads(t)
		start(t, Spec{}, "true").result()
		return countReads(t) - before
	}
	alone := measure()

	const others = 100
	crowd := start(t, Spec{}, fmt.Sprintf("for i in $(seq %d); do sleep 1000 & done; echo ready; wait", others))
	crowd.line()
	if got := measure(); got >= alone+others {
		t.Errorf("a command takes %d reads beside %d other processes, and %d without them", got, others, alone)
	}
}

// The fallback for kernels that do not list children finds the same processes.
func TestBothTreesFindDescendants(t *testing.T) {
	need(t)
	r := start(t, Spec{}, `(sleep 1000 & echo $$; wait) & wait`)
	root := natstest.Must(strconv.Atoi(r.line()))(t)
	for name, tree := range map[string]processTree{"default": newProcessTree(), "fallback": treeOf(processTable())} {
		if got := tree.withDescendants([]int{root}); len(got) != 3 {
			t.Errorf("the %s finds %+v, want the shell, its subshell and sleep", name, got)
		}
	}
}
