package job

import (
	"os"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

func TestSavedCommandOfAnotherSpellingIsNotRun(t *testing.T) {
	testenv.SetHome(t)
	a := new(cli.App)
	job := election.Job{Runs: []election.Run{{Command: "nightly"}}}
	s := supervisor{app: a, name: "Backup", argv: []string{"true"}, label: "nightly"}
	s.saveCommand()
	natstest.Must(loadSavedCommand(a, "Backup", job))(t)

	// A disk that ignores case finds the file under both names.
	path := func(name string) string { return natstest.Must(savedCommandPath(a, name))(t) }
	natstest.Check(t, os.Rename(path("Backup"), path("backup")))
	if got, err := loadSavedCommand(a, "backup", job); err == nil {
		t.Errorf("the job backup got the command %q of Backup", got.Argv)
	}
}
