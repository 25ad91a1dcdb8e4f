//go:build unix

package tests

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// slowUnit is a file with a unit of work that goes on for 10 s after it was asked to finish.
const slowUnit = `package main

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

func slowUnit(ctx context.Context) {
	fmt.Println("began")
	<-ctx.Done()
	select {
	case <-time.After(10 * time.Second):
		fmt.Println("finished")
	case <-fabric.Held(ctx).Done():
	}
}
`

// TestManualProgramsFinishTheirWork gives the first function of each program a slow unit of work,
// and sends SIGTERM. Only one function gets it, because the wait for one would hide that the
// program does not wait for another.
func TestManualProgramsFinishTheirWork(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, path := range []string{"README.md", "docs/tutorial.md", "docs/election.md"} {
		t.Run(path, func(t *testing.T) {
			t.Parallel()
			s := openShellSession(t)
			for _, b := range checkout.Blocks(read(t, path)) {
				switch {
				case b.FileName() != "":
					source := strings.Replace(b.Text, "<-ctx.Done()", "slowUnit(ctx)", 1)
					nodetest.Write(t, filepath.Join(s.dir, b.FileName()), []byte(source))
				case b.Lang == "diff":
					s.patchMain(b.Text)
				}
			}
			nodetest.Write(t, filepath.Join(s.dir, "unit.go"), []byte(slowUnit))

			s.enter("nats-server -js &", nil)
			s.enter("go build -o program .", nil)
			s.enter("./program web-1 &", []string{"began"})
			s.enter("kill $!; wait $! && echo succeeded", []string{"finished", "succeeded"})
		})
	}
}
