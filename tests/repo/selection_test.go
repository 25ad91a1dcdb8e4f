package repo

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

var (
	// runFlag matches the pattern of -run, or the two between which .ci/night chooses by its size.
	runFlag = regexp.MustCompile(` -run (?:"\$\(size (.+?)\)"|(\S+))`)
	// packageArgument matches the directory of the last package in a command.
	packageArgument = regexp.MustCompile(`.* \./([\w/-]+)`)
	// shellExpansion matches a variable or a command whose value only the shell knows.
	shellExpansion = regexp.MustCompile(`\$[\w({]`)
)

// go test succeeds if -run selects nothing, so renaming a test could silently remove it from a
// script. Each alternative of a pattern must therefore match a test of the command's package.
func TestScriptsSelectExistingTests(t *testing.T) {
	natstest.Medium(t)
	files := []string{"CONTRIBUTING.md", "docs/internals/testing.md"}
	for _, script := range natstest.Must(os.ReadDir(filepath.Join(root, ".ci")))(t) {
		files = append(files, ".ci/"+script.Name())
	}

	packages := testFunctions(t)
	found := 0
	for _, file := range files {
		for line := range strings.Lines(checkout.Read(t, file)) {
			dir, patterns := parseSelection(line)
			for _, pattern := range patterns {
				found++
				if !selectsTest(packages, dir, natstest.Must(regexp.Compile(pattern))(t)) {
					t.Errorf("%s selects no test with %q; update the pattern:\n%s", file, pattern, line)
				}
			}
		}
	}
	if found < 40 {
		t.Errorf("found %d patterns, want at least 40: update runFlag", found)
	}
}

// parseSelection returns the alternatives with which a command selects top-level tests, and the
// directory of its package. dir is empty if the command does not name one.
func parseSelection(command string) (dir string, patterns []string) {
	run := runFlag.FindStringSubmatch(command)
	if run == nil || strings.HasPrefix(command, "#") {
		return "", nil
	}
	if m := packageArgument.FindStringSubmatch(command); m != nil {
		dir = m[1]
	}

	for word := range strings.FieldsSeq(run[1] + run[2]) {
		word, _, _ = strings.Cut(word, "`") // the end of a command in a sentence
		word = strings.Trim(word, `'"`)
		if word == "^$" || shellExpansion.MatchString(word) { // benchmarks select no test on purpose
			continue
		}
		for alternative := range strings.SplitSeq(word, "|") {
			topLevel, _, _ := strings.Cut(alternative, "/")
			patterns = append(patterns, topLevel)
		}
	}
	return dir, patterns
}

// selectsTest reports whether pattern matches a test in dir, or anywhere if dir is empty.
func selectsTest(packages map[string]packageFunctions, dir string, pattern *regexp.Regexp) bool {
	for packageDir, functions := range packages {
		if dir != "" && dir != packageDir {
			continue
		}
		for name := range functions {
			if strings.HasPrefix(name, "Test") && pattern.MatchString(name) {
				return true
			}
		}
	}
	return false
}
