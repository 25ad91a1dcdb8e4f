package consume

import (
	"context"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// computingBacklog is more than the default number of workers, and each message has its own key.
const computingBacklog = 80

// Go's real scheduler delays the renewals here, which the tests in fake time only model. The member
// is a child process, so that it has one processor, and the server has the others.
func TestMemberWithOneProcessorFinishesItsBacklog(t *testing.T) {
	const urlEnv = "NATSFABRIC_COMPUTING_MEMBER"
	if url := os.Getenv(urlEnv); url != "" {
		runComputingMember(t, url)
		return
	}
	natstest.Slow(t)

	s := natstest.Start(t)
	newFixture(t, s).publish(computingBacklog, computingBacklog)

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), urlEnv+"="+s.URL(), "GOMAXPROCS=1")
	natstest.DieWithParent(cmd)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("the member: %v\n%s", err, out)
	}
}

func runComputingMember(t *testing.T, url string) {
	// The backlog needs 16 s of processor time. The deadline only ends a member that is stuck.
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	node := natstest.Must(fabric.Join(ctx, fabric.Config{URL: url, Cluster: "c", PID: "a", Lease: 2 * time.Second, Logger: logTo(t, "a")}))(t)
	defer node.Leave(natstest.Within(t, time.Minute))
	c := natstest.Must(Join(ctx, node, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t)

	var mu sync.Mutex
	handled := map[string]bool{}
	_ = c.Handle(ctx, func(ctx context.Context, m *Message) error {
		if err := computeFor(ctx, 200*time.Millisecond); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		handled[m.Key] = true
		if len(handled) == computingBacklog {
			cancel()
		}
		return nil
	})

	if len(handled) != computingBacklog {
		t.Errorf("handled %d messages, want %d", len(handled), computingBacklog)
	}
}

// computeFor keeps a processor busy for d, unless ctx ends. It leaves out the gaps in which other
// goroutines have run, so it needs the same processor time on every machine.
func computeFor(ctx context.Context, d time.Duration) error {
	for last := time.Now(); d > 0 && ctx.Err() == nil; {
		now := time.Now()
		if step := now.Sub(last); step < time.Millisecond {
			d -= step
		}
		last = now
	}
	return ctx.Err()
}
