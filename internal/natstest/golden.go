package natstest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// A Golden is one file in tests/testdata/level<N>, which records what builds of that format level write.
// Each line has a name, and the bytes as a Go string. Released lines must never change, so no code writes
// these files. If a line is missing, the test prints it.
type Golden struct {
	t    *testing.T
	path string
	rows map[string]string
	seen map[string]bool
}

// OpenGolden reads the file name, as "level1/wire.txt". The test must compare every line before it ends, so
// that none is forgotten.
func OpenGolden(t *testing.T, name string) *Golden {
	t.Helper()
	g := &Golden{t: t, path: filepath.Join(moduleRoot(t), "tests", "testdata", filepath.FromSlash(name)), seen: map[string]bool{}}
	text, err := os.ReadFile(g.path)
	if err != nil {
		t.Fatal(err)
	}
	g.rows, err = parseGolden(string(text))
	if err != nil {
		t.Fatalf("%s: %v", g.path, err)
	}
	t.Cleanup(func() {
		for name := range g.rows {
			if !g.seen[name] && !t.Failed() {
				t.Errorf("%s has a line %q, which no test compares", g.path, name)
			}
		}
	})
	return g
}

// moduleRoot returns the directory with go.mod, above the test's own directory.
func moduleRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
		up := filepath.Dir(dir)
		if up == dir {
			t.Fatal("no go.mod above the test's directory")
		}
		dir = up
	}
}

// parseGolden reads lines "name value", the value as a Go string; "#" begins a comment.
func parseGolden(text string) (map[string]string, error) {
	rows := map[string]string{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, quoted, _ := strings.Cut(line, " ")
		value, err := strconv.Unquote(strings.TrimSpace(quoted))
		if _, twice := rows[name]; err != nil || twice {
			return nil, fmt.Errorf("line %q must be a new name and a Go string", line)
		}
		rows[name] = value
	}
	return rows, nil
}

// row returns the line called name. If there is none, it marks the test as failed and returns got.
func (g *Golden) row(name string, got []byte) ([]byte, bool) {
	g.t.Helper()
	g.seen[name] = true
	want, ok := g.rows[name]
	if !ok {
		quoted := strconv.Quote(string(got))
		if strconv.CanBackquote(string(got)) {
			quoted = "`" + string(got) + "`"
		}
		g.t.Errorf("%s has no line for this; if releases of the level wrote it, add:\n%s %s", g.path, name, quoted)
		return got, false
	}
	return []byte(want), true
}

// Bytes checks that got has exactly the bytes that the level wrote. It returns those, for the test to
// parse.
func (g *Golden) Bytes(name string, got []byte) []byte {
	g.t.Helper()
	want, ok := g.row(name, got)
	if ok && string(want) != string(got) {
		g.t.Errorf("%s is no longer what older releases read and write:\n got %q\nwant %q", name, got, want)
	}
	return want
}

// Sample returns what the level wrote, for the test to parse. It does not compare that with got, because the
// bytes may differ: compressed ones depend on the release of Go.
func (g *Golden) Sample(name string, got []byte) []byte {
	g.t.Helper()
	want, _ := g.row(name, got)
	return want
}

// JSON checks that got has every field that the level wrote, with the same value. got may have further
// fields, which builds of that level ignore. JSON returns what the level wrote, for the test to parse.
func (g *Golden) JSON(name string, got []byte) []byte {
	g.t.Helper()
	want, ok := g.row(name, got)
	if ok {
		for _, lost := range MissingJSON(want, got) {
			g.t.Errorf("%s is no longer what older releases read and write: %s", name, lost)
		}
	}
	return want
}

// MissingJSON returns the parts of the JSON text want that got lacks, or that have another value or type
// there. It ignores fields that only got has.
func MissingJSON(want, got []byte) []string {
	var w, g any
	for _, p := range []struct {
		text []byte
		to   *any
	}{{want, &w}, {got, &g}} {
		d := json.NewDecoder(strings.NewReader(string(p.text)))
		d.UseNumber() // numbers are compared as written: a float64 is too short for a revision
		if err := d.Decode(p.to); err != nil {
			return []string{fmt.Sprintf("%q is no JSON: %v", p.text, err)}
		}
	}
	return missingValues("", w, g)
}

func missingValues(at string, want, got any) (lost []string) {
	switch w := want.(type) {
	case map[string]any:
		g, ok := got.(map[string]any)
		if !ok {
			return []string{fmt.Sprintf("%s is %v, was an object", at, got)}
		}
		for key, value := range w {
			if _, ok := g[key]; !ok {
				lost = append(lost, fmt.Sprintf("%s.%s is gone, was %v", at, key, value))
				continue
			}
			lost = append(lost, missingValues(at+"."+key, value, g[key])...)
		}
		return lost
	case []any:
		g, ok := got.([]any)
		if !ok || len(g) != len(w) {
			return []string{fmt.Sprintf("%s is %v, was %v", at, got, want)}
		}
		for i := range w {
			lost = append(lost, missingValues(fmt.Sprintf("%s[%d]", at, i), w[i], g[i])...)
		}
		return lost
	}
	if !reflect.DeepEqual(want, got) {
		return []string{fmt.Sprintf("%s is %v, was %v", at, got, want)}
	}
	return nil
}
