package main

import (
	"encoding/json"
	"io"
	"os"
	"strings"
	"testing"
)

// events returns the lines that go test -json prints for one test, or for the package if test is empty. An
// empty action leaves the test running.
func events(test, action string, output ...string) string {
	var b strings.Builder
	enc := json.NewEncoder(&b)
	for _, line := range output {
		enc.Encode(event{"output", "p", test, line + "\n"})
	}
	if action != "" {
		enc.Encode(event{action, "p", test, ""})
	}
	return b.String()
}

func TestReports(t *testing.T) {
	page, err := os.ReadFile("../guarantee-tests.md")
	if err != nil {
		t.Fatal(err)
	}
	slow := func(test string) string {
		return events(test, "skip", "    a_test.go:3: starting", "    a_test.go:4: takes long; to run it: FABRIC_TEST=ci go test p -run '^"+test+"$'", "--- SKIP: "+test)
	}
	for _, tt := range []struct{ name, input, printed, counted string }{
		{
			name:    "skips are grouped by reason",
			input:   slow("TestA") + slow("TestB") + events("TestC", "skip", "    c_test.go:9: run as root") + events("TestD", "skip") + events("", "pass", "PASS", "ok  p 1s"),
			printed: "ok  p 1s\n",
			counted: "    2 skipped: takes long; to run it: FABRIC_TEST=ci go test\n    1 skipped: no reason given\n    1 skipped: run as root\n0 passed, 0 failed, 4 skipped\n",
		},
		{
			name:  "a guarantee is named unless its test is marked as slow",
			input: events("TestLossOfAnEmbeddedServer/freeze", "skip", "    a_test.go:1: starved") + events("TestLossOfAnEmbeddedServer", "pass") + slow("TestGracefulStop"),
			counted: "    1 skipped: starved\n    1 skipped: takes long; to run it: FABRIC_TEST=ci go test\n" +
				`NOT FULLY TESTED: the guarantee "A fabric survives the loss of a minority of its replicas", ` +
				"because TestLossOfAnEmbeddedServer/freeze was skipped: starved\n1 passed, 0 failed, 2 skipped\n",
		},
		{
			name:    "the transcript of a script is not its reason",
			input:   events("TestE2E/a", "skip", "    cmd.go:380: takes long", "    testscript.go:9: WORK=$WORK", "        exe="),
			counted: "    1 skipped: takes long\n0 passed, 0 failed, 1 skipped\n",
		},
		{
			name:    "a test that another run has passed is not skipped",
			input:   slow("TestA") + events("TestA", "pass", "    a_test.go:3: starting") + slow("TestA"),
			counted: "1 passed, 0 failed, 0 skipped\n",
		},
		{
			name:    "only the output of a failure is printed",
			input:   events("TestA", "pass", "fine") + events("TestB", "fail", "=== RUN   TestB", "got 1, want 2") + events("", "fail", "FAIL p"),
			printed: "got 1, want 2\nFAIL p\n",
			counted: "1 passed, 1 failed, 0 skipped\n",
		},
		{
			name:    "a test that never ends has failed",
			input:   events("TestA", "", "panic: test timed out") + events("", "fail", "FAIL p"),
			printed: "panic: test timed out\nFAIL p\n",
			counted: "0 passed, 1 failed, 0 skipped\n",
		},
		{
			name:    "compiler errors and other text are printed",
			input:   `{"Action":"build-output","Output":"a.go:1: undefined: x\n"}` + "\nnot an event",
			printed: "a.go:1: undefined: x\nnot an event",
			counted: "0 passed, 0 failed, 0 skipped\n",
		},
	} {
		check := func(verb string, f func(io.Reader, io.Writer) error, want string) {
			var got strings.Builder
			if err := f(strings.NewReader(tt.input), &got); err != nil || got.String() != want {
				t.Errorf("%s: %s = %q, %v, want %q", tt.name, verb, got.String(), err, want)
			}
		}
		check("print", printResults, tt.printed)
		check("count", func(r io.Reader, w io.Writer) error { return countResults(r, w, string(page)) }, tt.counted)
	}
}
