package screen

import (
	"strings"
	"testing"
)

func TestPrintWithSeverities(t *testing.T) {
	const text = "critical  a \x1b[2J\nwarning   b is critical \nok        c\n"
	const escaped = `critical  a \u001b[2J` + "\nwarning   b is critical \nok        c\n"
	for _, tt := range []struct {
		terminal      bool
		term, noColor string
		want          string
	}{
		{true, "xterm", "", "\x1b[1;31mcritical\x1b[m  a \\u001b[2J\n\x1b[33mwarning\x1b[m   b is critical \nok        c\n"},
		{true, "xterm", "1", escaped},
		{true, "dumb", "", escaped},
		{false, "xterm", "", text},
	} {
		t.Setenv("TERM", tt.term)
		t.Setenv("NO_COLOR", tt.noColor)
		var got strings.Builder
		var err error
		if tt.terminal {
			err = PrintWithSeverities(&Terminal{w: &got}, text)
		} else {
			err = PrintWithSeverities(&got, text)
		}
		if err != nil || got.String() != tt.want {
			t.Errorf("terminal %v, TERM=%s, NO_COLOR=%s: got %q, %v, want %q", tt.terminal, tt.term, tt.noColor, &got, err, tt.want)
		}
	}
}
