package cli

import (
	"strings"
	"testing"
)

// The error object appears also when the flags could not be parsed to their end.
func TestWantsJSON(t *testing.T) {
	for _, tt := range []struct {
		env, args string
		want      bool
	}{
		{"", "members", false},
		{"", "members --bogus -o json", true},
		{"", "members -o ndjson --bogus", true},
		{"", "members -ojson", true},
		{"", "members --output=json", true},
		{"", "members --output json", true},
		{"", "members -o table", false},
		{"", "members -o", false},
		{"", "lead x -- cmd -o json", false},
		{"json", "members --bogus", true},
		{"json", "members --bogus -o table", false},
	} {
		t.Setenv("FABRIC_OUTPUT", tt.env)
		if got := (&App{}).wantsJSON(strings.Fields(tt.args)); got != tt.want {
			t.Errorf("wantsJSON(%q) with FABRIC_OUTPUT=%q = %v, want %v", tt.args, tt.env, got, tt.want)
		}
	}
}

func TestShorten(t *testing.T) {
	lines := func(n int) string { return strings.Repeat("x\n", n-1) + "last" }
	if got := Shorten(lines(maxErrorLines)); got != lines(maxErrorLines) {
		t.Errorf("%d lines became %q", maxErrorLines, got)
	}
	if got, want := Shorten(lines(maxErrorLines+7)), strings.Repeat("x\n", maxErrorLines-1)+"(7 more lines)\nlast"; got != want {
		t.Errorf("%d lines became %q, want %q", maxErrorLines+7, got, want)
	}
}
