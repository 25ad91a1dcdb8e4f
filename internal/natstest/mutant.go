package natstest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// A Mutant is a deliberately broken variant of the module, which tests must catch. It replaces a text in
// one file. The go command's flag -overlay puts the changed file in place of the original, which stays as
// it is.
type Mutant struct {
	Name     string
	File     string // from the module's root, with slashes
	Old, New string
	// Suites are the tests to run with the variant. At least one must fail.
	Suites []Suite
}

// A Suite is a package, as ./fabric, and a pattern of its tests.
type Suite struct{ Pkg, Run string }

// Mutants checks that each mutant makes one of its suites fail, and that the suite passes without the mutant.
// That takes minutes, so unless run is set, Mutants only checks that the text to replace still occurs exactly
// once, that the mutant compiles, and that its suites still name tests. root is the path from the caller's package to the root of the module.
func Mutants(t *testing.T, root string, run bool, mutants []Mutant) {
	t.Helper()
	if !run {
		Medium(t)
		checker := newTypeChecker(t, root, mutants)
		testNames := map[string][]string{} // by package
		for _, m := range mutants {
			if text, err := m.apply(root); err != nil {
				t.Error(err)
			} else if err := checker.check(m, text); err != nil {
				t.Errorf("mutant %q does not compile: %v", m.Name, err)
			}
			for _, s := range m.Suites {
				if _, ok := testNames[s.Pkg]; !ok {
					testNames[s.Pkg] = Must(listTests(filepath.Join(root, s.Pkg)))(t)
				}
				if stale := s.unmatched(testNames[s.Pkg]); len(stale) > 0 {
					t.Errorf("mutant %q: no test of %s matches %q: update the pattern", m.Name, s.Pkg, stale)
				}
			}
		}
		t.Skip("checked only that the mutants apply and compile; testing them takes minutes: run with -mutate")
	}

	judges := map[Suite]*mutantJudge{}
	for _, m := range mutants {
		t.Run(strings.ReplaceAll(m.Name, "'", ""), func(t *testing.T) {
			overlay := m.WriteOverlay(t, root)
			for _, s := range m.Suites {
				if judges[s] == nil {
					judges[s] = &mutantJudge{}
				}
				original := func() suiteResult { return s.run(t, root, timeLeft(t)) }
				mutated := func(timeout time.Duration) suiteResult { return s.run(t, root, timeout, "-overlay", overlay) }

				caughtBy, err := judges[s].judge(original, mutated)
				if err != nil {
					t.Fatalf("%s %s: %v", s.Pkg, s.Run, err)
				}
				if caughtBy != "" {
					t.Logf("caught by %s %s", s.Pkg, caughtBy)
					return
				}
				t.Logf("not caught by %s %s", s.Pkg, s.Run)
			}
			t.Error("not caught")
		})
	}
}

// timeLeft returns the time until the test binary times out, or 0 if it never does.
func timeLeft(t *testing.T) time.Duration {
	deadline, ok := t.Deadline()
	if !ok {
		return 0
	}
	return time.Until(deadline)
}

var testFuncPattern = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)

// listTests returns the names of the tests in a directory.
func listTests(dir string) (names []string, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for _, match := range testFuncPattern.FindAllSubmatch(text, -1) {
			names = append(names, string(match[1]))
		}
	}
	return names, err
}

// unmatched returns the alternatives of the suite's pattern that match none of the tests, as after a renaming. A pattern
// with parentheses counts as one alternative.
func (s Suite) unmatched(tests []string) []string {
	pattern, _, _ := strings.Cut(s.Run, "/") // the rest selects subtests
	alternatives := []string{pattern}
	if !strings.Contains(pattern, "(") {
		alternatives = strings.Split(pattern, "|")
	}
	return slices.DeleteFunc(alternatives, func(a string) bool { return slices.ContainsFunc(tests, regexp.MustCompile(a).MatchString) })
}

// apply returns the text of the mutant's file with the replacement made.
func (m Mutant) apply(root string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(m.File)))
	if err != nil {
		return "", fmt.Errorf("mutant %q: %w", m.Name, err)
	}
	if n := strings.Count(string(text), m.Old); n != 1 {
		return "", fmt.Errorf("mutant %q: %s has the text to replace %d times, want once:\n%s", m.Name, m.File, n, m.Old)
	}
	return strings.Replace(string(text), m.Old, m.New, 1), nil
}

// WriteOverlay writes the changed file, and the overlay for the go command's flag -overlay. root is the module's
// directory.
func (m Mutant) WriteOverlay(t *testing.T, root string) (overlay string) {
	t.Helper()
	root, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(root, filepath.FromSlash(m.File))
	text, err := m.apply(root)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	mutant := filepath.Join(dir, "mutant.go")
	if err := os.WriteFile(mutant, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	data, err := json.Marshal(map[string]map[string]string{"Replace": {file: mutant}})
	if err != nil {
		t.Fatal(err)
	}
	overlay = filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlay, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return overlay
}
