//go:build unix

package tests

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// TestReadmeQuotesTheDemo checks that the demo prints the lines of the README's first text block,
// in that order. Numbers may differ, and three dots stand for any part of a line.
func TestReadmeQuotesTheDemo(t *testing.T) {
	natstest.Gate(t) // not parallel, because the demo's lease is only 2 s
	blocks := checkout.Blocks(read(t, "README.md"))
	excerpt := slices.IndexFunc(blocks, func(b checkout.Block) bool { return b.Lang == "text" })
	if excerpt < 0 {
		t.Fatal("README.md has no text block with the demo's output")
	}

	remaining := strings.Split(run(t, fabricNode(t), "demo"), "\n")
	for want := range strings.Lines(blocks[excerpt].Text) {
		literal := regexp.QuoteMeta(normalizeLine(want))
		pattern := regexp.MustCompile("^" + strings.ReplaceAll(literal, regexp.QuoteMeta(anyOutput), ".*") + "$")
		i := slices.IndexFunc(remaining, func(got string) bool { return pattern.MatchString(normalizeLine(got)) })
		if i < 0 {
			t.Fatalf("the demo's output continues with\n%s\nwant this line of README.md in it:\n%s", strings.Join(remaining, "\n"), want)
		}
		remaining = remaining[i+1:]
	}
}
