package process

import (
	"os"
	"strings"
	"testing"
)

func TestIsIdle(t *testing.T) {
	for line, want := range map[string]bool{
		"sleep 100":              true,
		"gpg-agent --daemon":     true,
		"tail -f log":            true,
		"tail -n 0 -qF log":      true,
		"tail -100f log":         true,
		"tail --follow=name log": true,
		"tail -n 5":              false,
		"tail log-file":          false,
		"tail --pid=7 -f log":    false,
		"sh -c sleep":            false,
		"gzip -f dump":           false,
	} {
		args := strings.Fields(line)
		if got := isIdle(args[0], args); got != want {
			t.Errorf("%s: idle is %t, want %t", line, got, want)
		}
	}
}

func TestIdleProgramsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/processes.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range idlePrograms {
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("the manual does not list %s", name)
		}
	}
}
