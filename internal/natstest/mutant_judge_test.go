package natstest

import (
	"testing"
	"time"
)

// A mutant is caught if it hangs, but not because the machine is slow.
func TestMutantJudge(t *testing.T) {
	const forever = 1000 * time.Hour
	for name, tt := range map[string]struct {
		original []time.Duration // how long each run takes
		mutant   time.Duration
		want     string
	}{
		"survives":                   {[]time.Duration{time.Second}, time.Second, "not caught"},
		"hangs":                      {[]time.Duration{time.Second, time.Second, time.Second}, forever, "caught"},
		"first run builds releases":  {[]time.Duration{10 * time.Minute}, time.Second, "not caught"},
		"survives on a busy machine": {[]time.Duration{time.Second, time.Minute}, time.Minute, "not caught"},
		"hangs on a busy machine":    {[]time.Duration{time.Second, time.Minute, time.Minute, time.Minute}, forever, "caught"},
		"machine keeps slowing down": {[]time.Duration{time.Second, time.Minute, time.Hour, 10 * time.Hour}, forever, "error"},
	} {
		original := func() suiteResult {
			took := tt.original[0]
			tt.original = tt.original[1:]
			return suiteResult{took: took}
		}
		mutated := func(timeout time.Duration) suiteResult {
			if tt.mutant > timeout {
				return suiteResult{failure: "test timed out", timedOut: true}
			}
			return suiteResult{took: tt.mutant}
		}

		got := "not caught"
		if caughtBy, err := new(mutantJudge).judge(original, mutated); err != nil {
			got = "error"
		} else if caughtBy != "" {
			got = "caught"
		}
		if got != tt.want {
			t.Errorf("%s: %s, want %s", name, got, tt.want)
		}
	}
}

func TestMutantMustFailATestTwice(t *testing.T) {
	for _, tt := range []struct {
		failures []string // of each run with the mutant
		want     string
		wantErr  bool
	}{
		{failures: []string{"TestA", "TestA"}, want: "TestA"},
		{failures: []string{"TestA", ""}},
		{failures: []string{"TestA", "TestB", ""}},
		{failures: []string{"TestA", "TestB", "TestB"}, want: "TestB"},
		{failures: []string{"TestA", "TestB", "TestC", "TestD", "TestE", "TestF"}, wantErr: true},
	} {
		runs := 0
		original := func() suiteResult { return suiteResult{took: time.Second} }
		mutated := func(time.Duration) suiteResult {
			runs++
			return suiteResult{failure: tt.failures[runs-1]}
		}

		got, err := new(mutantJudge).judge(original, mutated)
		if got != tt.want || (err != nil) != tt.wantErr {
			t.Errorf("%q: caught by %q with the error %v, want %q and an error: %v", tt.failures, got, err, tt.want, tt.wantErr)
		}
	}
}

func TestParseSuiteOutput(t *testing.T) {
	for _, tt := range []struct {
		out    string
		passed bool
		want   suiteResult
	}{
		{"ok  \texample.com/x\t61.500s\n", true, suiteResult{took: 61500 * time.Millisecond}},
		{"--- FAIL: TestX (0.00s)\npanic: test timed out after 1m0s\n", false, suiteResult{failure: "TestX"}},
		{"panic: test timed out after 1m0s\n", false, suiteResult{failure: "test timed out after 1m0s", timedOut: true}},
		{"FAIL\texample.com/x [build failed]\n", false, suiteResult{}},
		{"signal: killed\n", false, suiteResult{}},
	} {
		got, ok := parseSuiteOutput(tt.out, tt.passed)
		if got != tt.want {
			t.Errorf("%q = %+v, want %+v", tt.out, got, tt.want)
		}
		if want := tt.want != (suiteResult{}); ok != want {
			t.Errorf("%q is understood: %v, want %v", tt.out, ok, want)
		}
	}
}
