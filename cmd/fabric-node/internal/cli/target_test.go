package cli

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAdvisedContextWorksInAnyDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", dir)
	t.Chdir(dir)
	for _, file := range []string{"client.json", "prod"} {
		if err := os.WriteFile(file, []byte("{}"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	for context, want := range map[string]string{
		"client.json":   filepath.Join(dir, "client.json"),
		"./client.json": filepath.Join(dir, "client.json"),
		"prod":          "prod", // a name, although a file has it too
		"~/client.json": "~/client.json",
	} {
		a := &App{Opts: Options{Context: context}}
		if got := a.Target().Context; got != want {
			t.Errorf("--context %s is advised as %s, want %s", context, got, want)
		}
	}
}
