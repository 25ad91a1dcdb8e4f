package main

import (
	"go/parser"
	"go/token"
	"regexp"
	"strings"
	"testing"
)

func TestAddPoints(t *testing.T) {
	// P stands for a point. The input is the same text without the points.
	bodies := []string{
		"x++",
		"P; mu.Lock()\nx++\nmu.Unlock(); P",
		"P; mu.RLock()\ndefer P; defer mu.RUnlock()",
		"P; c <- 1; P",
		"P; return <-c",
		"P; panic(<-c)",
		"P; go func() { P;}(); P",
		"P; go f(); P",
		"P; stop := context.AfterFunc(ctx, func() { P;}); P",
		"P; select {\ncase <-c: P;\ndefault: P;\n}",
		"switch {\ncase done.Load():\nP; close(c); P\n}",
		"P; if ctx.Err() != nil {\nreturn\n}",
	}
	removePoints := strings.NewReplacer("defer P; ", "", "P; ", "", "; P", "", " P;", "")
	point := regexp.MustCompile(`injected\.Point\(\d+\)`)

	for _, want := range bodies {
		input := removePoints.Replace(want)
		changed, err := addPoints("p.go", []byte("package p\nfunc f() {\n"+input+"\n}"))
		if err != nil {
			t.Fatalf("%q: %v", input, err)
		}
		if _, err := parser.ParseFile(token.NewFileSet(), "p.go", changed, 0); err != nil {
			t.Errorf("%q became %q: %v", input, changed, err)
		}

		header, body, _ := strings.Cut(string(changed), "\nfunc f() {\n")
		if got := point.ReplaceAllString(strings.TrimSuffix(body, "\n}"), "P"); got != want {
			t.Errorf("%q: got %q, want %q", input, got, want)
		}
		if got, want := strings.Contains(header, "import"), input != want; got != want {
			t.Errorf("%q: the import is there: %t, want %t", input, got, want)
		}
	}
}
