//go:build unix

package main

import (
	"fmt"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestE2E runs real processes: servers, members, commands under a leadership, and
// kill -9.
func TestE2E(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/e2e",
		RequireExplicitExec: true,
		Cmds:                scriptCommands,
		Setup:               scriptSetup,
		Condition: func(name string) (bool, error) {
			if name != "quick" {
				return false, fmt.Errorf("unknown condition %q", name)
			}
			return natstest.Quick(), nil
		},
	})
}

// TestScript runs what needs no server.
func TestScript(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/script",
		RequireExplicitExec: true,
		Cmds:                scriptCommands,
		Setup:               scriptSetup,
	})
}
