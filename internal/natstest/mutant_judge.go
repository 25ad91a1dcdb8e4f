package natstest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// maxMutantAttempts is how often a mutant is run if it times out while the machine gets slower.
	maxMutantAttempts = 3
	// maxDifferentFailures is how often a mutant is run if another test fails each time.
	maxDifferentFailures = 6
)

// A suiteResult is the outcome of one run of a suite.
type suiteResult struct {
	failure  string        // the test that has failed or the panic; empty if the suite has passed
	timedOut bool          // the failure is the timeout of go test
	took     time.Duration // of a suite that has passed, without the time to compile it
}

// A mutantJudge decides whether one suite catches mutants. A mutant may make the suite hang, so it
// needs a timeout. No fixed one would fit, because a suite may build the previous release first,
// and the machine may be busy. So the timeout follows from how long the suite takes without a
// mutant.
type mutantJudge struct {
	timeout time.Duration // 0 until the suite has passed without a mutant
}

// judge returns what has caught the mutant, or "". original runs the suite without it.
//
// A test in real time can also fail from load, so a mutant is caught only if the same test fails
// twice, with no passing run in between.
func (j *mutantJudge) judge(original func() suiteResult, mutated func(timeout time.Duration) suiteResult) (caughtBy string, err error) {
	if j.timeout == 0 {
		if _, err := j.measure(original); err != nil {
			return "", err
		}
	}

	var failures []string
	for range maxDifferentFailures {
		failure, err := j.runMutant(original, mutated)
		if err != nil || failure == "" || slices.Contains(failures, failure) {
			return failure, err
		}
		failures = append(failures, failure)
	}
	return "", fmt.Errorf("no test has failed twice, of %q: repeat this on a quieter machine", failures)
}

// runMutant returns how one run of the suite fails with the mutant, or "" if it passes.
//
// A timeout counts only if the original, run right afterwards, needs at most half of that time.
// Otherwise the machine has become slower, and the mutant is run again with a longer timeout.
func (j *mutantJudge) runMutant(original func() suiteResult, mutated func(timeout time.Duration) suiteResult) (failure string, err error) {
	for range maxMutantAttempts {
		timeout := j.timeout
		result := mutated(timeout)
		if !result.timedOut {
			return result.failure, nil
		}

		took, err := j.measure(original)
		if err != nil {
			return "", err
		}
		if took <= timeout/2 {
			return "hanging", nil
		}
	}
	return "", errors.New("the mutant timed out, but the original keeps getting slower too: repeat this on a quieter machine")
}

// measure runs the suite without a mutant, and sets the timeout for mutants.
func (j *mutantJudge) measure(original func() suiteResult) (took time.Duration, err error) {
	result := original()
	if result.failure != "" {
		return 0, fmt.Errorf("fails without a mutant: %s", result.failure)
	}
	j.timeout = 20*time.Second + 3*result.took
	return result.took, nil
}

var (
	passPattern = regexp.MustCompile(`(?m)^ok\s+\S+\s+([\d.]+s)`)
	// A test can fail alone, or end the whole process: by a timeout, or by a deadlock in a bubble.
	failurePattern = regexp.MustCompile(`(?m)^--- FAIL: (\S+)|^(?:panic|fatal error): (.{1,60})`)
)

// run runs the suite with more flags for go test. A timeout of 0 sets no limit.
func (s Suite) run(t *testing.T, root string, timeout time.Duration, flags ...string) suiteResult {
	t.Helper()
	args := append([]string{"test", "-count=1", "-failfast", "-vet=off", "-timeout", timeout.String(), "-run", s.Run}, flags...)
	cmd := exec.CommandContext(t.Context(), "go", append(args, s.Pkg)...)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), sizeVariable+"=ci") // the suites have slow tests
	out, err := cmd.CombinedOutput()

	result, ok := parseSuiteOutput(string(out), err == nil)
	if !ok {
		t.Fatalf("the suite has not run, or failed otherwise than by a test: %v\n%s", err, out)
	}
	return result
}

// parseSuiteOutput parses the output of go test. passed says whether it has exited with 0.
func parseSuiteOutput(out string, passed bool) (_ suiteResult, ok bool) {
	if passed {
		found := passPattern.FindStringSubmatch(out)
		if found == nil {
			return suiteResult{}, false
		}
		took, err := time.ParseDuration(found[1])
		return suiteResult{took: took}, err == nil
	}

	found := failurePattern.FindStringSubmatch(out)
	if found == nil || strings.Contains(out, "[build failed]") || strings.Contains(out, "[setup failed]") {
		return suiteResult{}, false
	}
	return suiteResult{failure: found[1] + found[2], timedOut: strings.HasPrefix(found[2], "test timed out")}, true
}
