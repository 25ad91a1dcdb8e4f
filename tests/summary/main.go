// Command summary turns the output of go test -json into the report that .ci/run prints.
//
//	go test -json ./... | tee events | summary print
//	summary count [tests/guarantee-tests.md] <events
//
// The verb print shows what a plain go test would show: a line for each package, and the output of the
// tests that failed. The verb count adds up the results, and groups the skipped tests by their reason,
// which go test only shows among all other output of -v. Given the page that maps guarantees to
// tests, it also names each guarantee whose test was skipped. Neither verb fails because a test
// did: the exit code of go test says that.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case slices.Equal(args, []string{"print"}):
		err = printResults(os.Stdin, os.Stdout)
	case slices.Equal(args, []string{"count"}):
		err = countResults(os.Stdin, os.Stdout, "")
	case len(args) == 2 && args[0] == "count":
		var page []byte
		if page, err = os.ReadFile(args[1]); err == nil {
			err = countResults(os.Stdin, os.Stdout, string(page))
		}
	default:
		fmt.Fprintln(os.Stderr, "usage: go test -json ./... | summary print|count [GUARANTEE-TESTS]")
		os.Exit(2)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "summary:", err)
		os.Exit(1)
	}
}

// An event is one line of go test -json. Test is empty if the event concerns the whole package.
type event struct{ Action, Package, Test, Output string }

// A result says how a test or a package ended, and what it printed.
type result struct {
	action    string // pass, fail or skip
	pkg, test string
	output    []string
}

// readResults calls each for every test and package that has ended. A test that is still running when its
// package fails, as after a timeout or a panic, counts as failed. Compiler errors, and lines that are not
// events, are copied to other.
func readResults(r io.Reader, other io.Writer, each func(result)) error {
	running := map[string]map[string][]string{} // the output so far, by package and test
	lines := bufio.NewReader(r)
	for {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) && line == "" {
			return nil
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		var e event
		if json.Unmarshal([]byte(line), &e) != nil {
			e = event{Action: "build-output", Output: line}
		}
		if running[e.Package] == nil {
			running[e.Package] = map[string][]string{}
		}
		tests := running[e.Package]
		switch e.Action {
		case "build-output":
			fmt.Fprint(other, e.Output)
		case "output":
			if !strings.HasPrefix(e.Output, "=== ") {
				tests[e.Test] = append(tests[e.Test], e.Output)
			}
		case "pass", "fail", "skip":
			ended := result{e.Action, e.Package, e.Test, tests[e.Test]}
			delete(tests, e.Test)
			if e.Test == "" && e.Action == "fail" {
				for _, test := range slices.Sorted(maps.Keys(tests)) {
					each(result{"fail", e.Package, test, tests[test]})
				}
				clear(tests)
			}
			each(ended)
		}
	}
}

func printResults(r io.Reader, w io.Writer) error {
	return readResults(r, w, func(res result) {
		switch {
		case res.action == "fail":
			fmt.Fprint(w, strings.Join(res.output, ""))
		case res.action == "pass" && res.test == "" && len(res.output) > 0:
			fmt.Fprint(w, res.output[len(res.output)-1])
		}
	})
}

// countResults counts each test once, also if the input has several runs. A test that one run has skipped
// and another has run is not counted as skipped.
func countResults(r io.Reader, w io.Writer, guaranteePage string) error {
	rank := map[string]int{"skip": 1, "pass": 2, "fail": 3}
	results := map[[2]string]result{}
	err := readResults(r, io.Discard, func(res result) {
		id := [2]string{res.pkg, res.test}
		if res.test != "" && rank[res.action] > rank[results[id].action] {
			results[id] = res
		}
	})
	if err != nil {
		return err
	}
	total, skipped := map[string]int{}, map[string]int{}
	for _, res := range results {
		total[res.action]++
		if res.action == "skip" {
			skipped[skipReason(res.output)]++
		}
	}
	mostFirst := func(a, b string) int { return cmp.Or(skipped[b]-skipped[a], cmp.Compare(a, b)) }
	for _, reason := range slices.SortedFunc(maps.Keys(skipped), mostFirst) {
		fmt.Fprintf(w, "%5d skipped: %s\n", skipped[reason], reason)
	}
	for _, line := range skippedGuarantees(guaranteePage, maps.Values(results)) {
		fmt.Fprintln(w, line)
	}
	_, err = fmt.Fprintf(w, "%d passed, %d failed, %d skipped\n", total["pass"], total["fail"], total["skip"])
	return err
}

var (
	logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)
	// testCommand matches the part of a reason that names one test, and would keep equal reasons apart.
	testCommand = regexp.MustCompile(` go test \S+ -run .*`)
)

// skipReason returns the message of t.Skip, which is the last one that the test has logged. Only package testscript
// logs something afterwards: the script's transcript, which begins with its working directory.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		if m := logLine.FindStringSubmatch(line); m != nil && m[1] != "WORK=$WORK" {
			return testCommand.ReplaceAllString(m[1], " go test")
		}
	}
	return "no reason given"
}
