package tests

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// ownFlags are those of go test that the documents use.
var ownFlags = []string{"run", "bench", "benchtime", "count", "timeout", "v", "race"}

// TestTestCommands checks that every go test command in a document selects something, and
// that the packages have the flags it gives.
func TestTestCommands(t *testing.T) {
	size := regexp.MustCompile(`^FABRIC_TEST=(ci|night) `)
	checked := 0
	for _, path := range documents(t) {
		dir := ""
		for _, line := range commandLines(read(t, path), `(?:FABRIC_TEST=[a-z]+ )?go test `) {
			if to, ok := strings.CutPrefix(line, "cd "); ok {
				dir = to
				continue
			}
			line = size.ReplaceAllString(line, "")
			if line, _, _ = strings.Cut(line, " #"); !strings.HasPrefix(line, "go test ") {
				continue
			}
			checked++
			// A benchmark of a module of its own runs there; all else in the root.
			in := ""
			if strings.Contains(line, "-etcd ") || strings.Contains(line, "-members ") || !strings.Contains(line, " ./") {
				in = dir
			}
			for _, fault := range mistakes(t, in, strings.Fields(line)[2:]) {
				t.Errorf("%s: %q: %s", path, line, fault)
			}
		}
	}
	if checked < 10 {
		t.Errorf("%d go test commands found in the documents; are they still looked for where they are?", checked)
	}
}

// mistakes returns what is wrong with the arguments of a go test that is run in dir.
func mistakes(t *testing.T, dir string, args []string) (wrong []string) {
	var sources strings.Builder
	packages := slices.DeleteFunc(slices.Clone(args), func(a string) bool { return !strings.HasPrefix(a, "./") })
	for _, pkg := range append(packages, "") {
		if pkg == "" && len(packages) > 0 {
			break
		}
		pattern := filepath.Join(root, dir, strings.TrimSuffix(cmp.Or(pkg, "."), "..."), "*_test.go")
		files := must(filepath.Glob(pattern))
		if len(files) == 0 && !strings.HasSuffix(pkg, "...") {
			wrong = append(wrong, "there are no tests in "+pkg)
		}
		for _, f := range files {
			sources.Write(natstest.Must(os.ReadFile(f))(t))
		}
	}
	for i, arg := range args {
		name, value, ok := strings.Cut(strings.TrimPrefix(arg, "-"), "=")
		if !strings.HasPrefix(arg, "-") {
			continue
		}
		if !ok && i+1 < len(args) {
			value = args[i+1]
		}
		value = strings.Trim(value, "'")
		switch {
		case name == "run" && value != "^$":
			wrong = append(wrong, selects(sources.String(), "Test", value)...)
		case name == "bench":
			wrong = append(wrong, selects(sources.String(), "Benchmark", value)...)
		case !slices.Contains(ownFlags, name) && !strings.Contains(sources.String(), `"`+name+`"`):
			wrong = append(wrong, "no test has the flag -"+name)
		}
	}
	return wrong
}

// selects reports if a pattern of -run or -bench selects nothing.
func selects(source, kind, pattern string) []string {
	top, _, _ := strings.Cut(pattern, "/")
	re, err := regexp.Compile(top)
	if err != nil {
		return []string{err.Error()}
	}
	for _, m := range regexp.MustCompile(`(?m)^func (`+kind+`\w+)\(`).FindAllStringSubmatch(source, -1) {
		if re.MatchString(m[1]) {
			return nil
		}
	}
	return []string{pattern + " selects nothing"}
}
