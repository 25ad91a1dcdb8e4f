package tests

import (
	"bytes"
	"go/ast"
	"go/format"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// root is the module's directory, seen from this package's.
const root = ".."

// maxProgramLines limits the length of the README's program, not counting blank lines and imports.
const maxProgramLines = 60

func read(t *testing.T, path string) string {
	t.Helper()
	return string(natstest.Must(os.ReadFile(filepath.Join(root, path)))(t))
}

// A block is one fenced block of a document.
type block struct{ lang, text string }

// fileComment matches the start of a block that is a complete Go file with a name other than main.go.
var fileComment = regexp.MustCompile(`^// (\w+\.go)\npackage `)

// fileName returns the name of the Go file that a block shows in full, or "" if the block is a fragment.
func (b block) fileName() string {
	if m := fileComment.FindStringSubmatch(b.text); m != nil {
		return m[1]
	}
	if b.lang == "go" && strings.HasPrefix(b.text, "package ") {
		return "main.go"
	}
	return ""
}

// excerptComment matches the first line of a block that quotes a file of an example.
var excerptComment = regexp.MustCompile(`^// ((?:examples|lock)/[\w/]+\.go)\n`)

// excerpt returns the path of the file that a block quotes, and the quoted lines. For other blocks, path is "".
func (b block) excerpt() (path, lines string) {
	m := excerptComment.FindStringSubmatch(b.text)
	if m == nil {
		return "", ""
	}
	return m[1], b.text[len(m[0]):]
}

var fencedBlock = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")

func blocks(doc string) (all []block) {
	for _, m := range fencedBlock.FindAllStringSubmatch(doc, -1) {
		all = append(all, block{m[1], m[2]})
	}
	return all
}

// documents returns the paths of all documents, relative to the root.
func documents(t *testing.T) []string { return filesOf(t, ".md") }

// filesOf returns the paths of the files with an extension, relative to the root and with slashes.
func filesOf(t *testing.T, ext string) (paths []string) {
	t.Helper()
	natstest.Check(t, fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && strings.HasPrefix(d.Name(), ".git") {
			return fs.SkipDir
		}
		if filepath.Ext(path) == ext {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

// TestReadmeProgram keeps the README's program short and in gofmt's form.
// TestTranscripts runs it.
func TestReadmeProgram(t *testing.T) {
	t.Parallel()
	all := blocks(read(t, "README.md"))
	i := slices.IndexFunc(all, func(b block) bool { return strings.HasPrefix(b.text, "package main\n") })
	if i < 0 || !slices.ContainsFunc(all[i:], func(b block) bool { return b.lang == "console" && strings.Contains(b.text, "$ go run . ") }) {
		t.Fatal("README.md has no program with a transcript that runs it")
	}
	source := all[i].text
	formatted := natstest.Must(format.Source([]byte(source)))(t)
	if string(formatted) != source {
		t.Error("the program is not in gofmt's form")
	}
	imports := regexp.MustCompile(`(?s)import \(.*?\n\)\n`).ReplaceAllString(source, "")
	if n := len(regexp.MustCompile(`(?m)^.*\S`).FindAllString(imports, -1)); n > maxProgramLines {
		t.Errorf("the program has %d lines beside its imports, want at most %d", n, maxProgramLines)
	}
}

// TestExcerpts checks that quoted code is that of its example, apart from the indentation, and that the service guide has
// no other code.
func TestExcerpts(t *testing.T) {
	const guide = "docs/service.md"
	indentation := regexp.MustCompile(`(?m)^\t+`)
	checked := 0
	for _, document := range documents(t) {
		for _, b := range blocks(read(t, document)) {
			path, lines := b.excerpt()
			if path == "" {
				if document == guide && b.lang == "go" {
					t.Errorf("%s has code that names no file of an example:\n%s", guide, b.text)
				}
				continue
			}
			checked++
			if !strings.Contains(indentation.ReplaceAllString(read(t, path), ""), "\n"+indentation.ReplaceAllString(lines, "")) {
				t.Errorf("%s quotes lines that %s does not have:\n%s", document, path, lines)
			}
		}
	}
	if checked == 0 {
		t.Errorf("%s quotes no example", guide)
	}
}

// run runs a command in the module's directory and returns its output.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx := natstest.Within(t, 20*time.Minute) // go builds beside other tests
	var out, problems bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = root, &out, &problems
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s %s: %v\n%s%s", name, strings.Join(args, " "), err, problems.String(), out.String())
	}
	return out.String()
}

// commandLines returns the shell commands in a document's sh and console blocks, and then those in code quotes whose
// beginning matches quoted.
func commandLines(doc, quoted string) (lines []string) {
	for _, b := range blocks(doc) {
		for line := range strings.Lines(b.text) {
			line = strings.TrimSpace(line)
			if b.lang == "console" {
				var ok bool
				if line, ok = strings.CutPrefix(line, "$ "); !ok {
					continue
				}
			} else if b.lang != "sh" {
				break
			}
			lines = append(lines, line)
		}
	}
	for _, m := range regexp.MustCompile("`("+quoted+"[^`]*)`").FindAllStringSubmatch(doc, -1) {
		lines = append(lines, m[1])
	}
	return lines
}

// TestCommandsExist checks that every use of fabric-node in a document names a
// command and flags that the program's help knows.
func TestCommandsExist(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	bin := fabricNode(t)
	help, global := map[string]string{}, run(t, bin, "--help")
	checked := 0
	for _, path := range documents(t) {
		for _, line := range commandLines(read(t, path), `fabric-node [a-z]`) {
			line, _, _ = strings.Cut(line, " #")
			line, _, _ = strings.Cut(line, " -- ")
			words := strings.Fields(line)
			i := slices.IndexFunc(words, func(w string) bool { return w == "fabric-node" || w == "./cmd/fabric-node" })
			if i < 0 || i+1 == len(words) || slices.Contains(words[:i], "go") && !slices.Contains(words[:i], "run") {
				continue
			}
			verb := words[i+1]
			if _, ok := help[verb]; !ok {
				help[verb] = run(t, bin, "help", verb)
			}
			if i+2 < len(words) && verb != "bench" && strings.Contains(help[verb], "\n  "+words[i+2]+" ") { // a subcommand; bench lists its arguments that way
				sub := verb + " " + words[i+2]
				help[sub] = run(t, bin, "help", verb, words[i+2])
				verb = sub
				i++
			}
			if !strings.Contains(help[verb], "fabric-node "+verb) && verb != "help" {
				t.Errorf("%s: %q: no such command", path, line)
			}
			for _, w := range words[i+2:] {
				if w == "|" { // the rest is another command
					break
				}
				flag, _, _ := strings.Cut(w, "=")
				if strings.HasPrefix(flag, "-") && flag != "-" && flag != "--help" && !helpListsFlag(help[verb], flag) && !helpListsFlag(global, flag) {
					t.Errorf("%s: %q: %s has no flag %s", path, line, verb, flag)
				}
			}
			checked++
		}
	}
	if checked < 80 {
		t.Errorf("%d commands found in the documents; are they still looked for where they are?", checked)
	}
}

// helpListsFlag reports whether a help text lists a flag.
func helpListsFlag(help, flag string) bool {
	return regexp.MustCompile(`(?m)^ +(-\w, )?` + regexp.QuoteMeta(flag) + `[ ,\n]`).MatchString(help)
}

// TestPins checks that CONTRIBUTING.md names one version of each tool, that .ci/run or GitHub's workflow
// runs the tool, and that neither has a version of its own.
func TestPins(t *testing.T) {
	pin := regexp.MustCompile(`([a-z0-9./-]+/cmd/[\w-]+)@([\w.-]+)`)
	found := map[string][]string{}
	for _, m := range pin.FindAllStringSubmatch(read(t, "CONTRIBUTING.md"), -1) {
		found[m[1]] = append(found[m[1]], m[2])
	}
	for _, tool := range []string{"github.com/golangci/golangci-lint/v2/cmd/golangci-lint", "golang.org/x/vuln/cmd/govulncheck", "golang.org/x/exp/cmd/apidiff"} {
		if v := found[tool]; len(v) != 1 || !strings.HasPrefix(v[0], "v") {
			t.Errorf("CONTRIBUTING.md pins %s at %q, want one version", tool, v)
		}
		if !strings.Contains(read(t, ".ci/run")+read(t, ".github/workflows/ci.yml"), tool) {
			t.Errorf("neither .ci/run nor GitHub's workflow runs %s", tool)
		}
	}
	if !strings.Contains(read(t, ".github/workflows/ci.yml"), "run: .ci/run\n") {
		t.Error("GitHub's workflow does not run .ci/run")
	}
	for _, path := range []string{".ci/run", ".github/workflows/ci.yml"} {
		if m := pin.FindString(read(t, path)); m != "" {
			t.Errorf("%s has a version of its own: %s", path, m)
		}
	}
}

// TestLinks checks that what documents link to is there, headings included.
func TestLinks(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#\s]*)(#[^)]*)?\)`)
	for _, path := range documents(t) {
		for _, m := range link.FindAllStringSubmatch(read(t, path), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			target := path
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(path), m[1])
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s links to %s: %v", path, m[1], err)
			} else if m[2] != "" && !slices.Contains(anchors(read(t, target)), m[2]) {
				t.Errorf("%s links to %s%s: no such heading", path, m[1], m[2])
			}
		}
	}
}

// anchors returns the link anchors of a document's headings.
func anchors(doc string) (all []string) {
	dropped := regexp.MustCompile(`[^\pL\pN _-]`)
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(doc, -1) {
		all = append(all, "#"+strings.ReplaceAll(dropped.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

// TestFileMap checks that every file and directory named in code quotes in the design page exists, and that
// examples/README.md names every example. TestPackageComments has the packages, which the design page has printed.
func TestFileMap(t *testing.T) {
	named := regexp.MustCompile("`((?:[\\w.-]+/)*[\\w.-]+(?:/|\\.(?:go|md|yml|txtar)))`")
	for _, m := range named.FindAllStringSubmatch(read(t, "docs/internals/design.md"), -1) {
		if _, err := os.Stat(filepath.Join(root, m[1])); err != nil {
			t.Errorf("docs/internals/design.md names %s: %v", m[1], err)
		}
	}
	programs, err := filepath.Glob(filepath.Join(root, "examples", "*", "main.go"))
	if err != nil || len(programs) == 0 {
		t.Fatal("no examples: ", err)
	}
	for _, path := range programs {
		if program := filepath.Base(filepath.Dir(path)); !strings.Contains(read(t, "examples/README.md"), "("+program+"/main.go)") {
			t.Errorf("examples/README.md does not name %s", program)
		}
	}
}

// TestDecisions checks the form of the decision records, and that the design page links to
// each.
func TestDecisions(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join(root, "docs", "internals", "decisions", "*.md"))
	if err != nil || len(paths) == 0 {
		t.Fatal("no decision records: ", err)
	}
	design := read(t, "docs/internals/design.md")
	for _, path := range paths {
		name := filepath.Base(path)
		text := read(t, filepath.Join("docs", "internals", "decisions", name))
		rest := text
		for _, heading := range []string{"# ", "\n## Context\n", "\n## Decision\n", "\n## Consequences\n"} {
			var ok bool
			if _, rest, ok = strings.Cut(rest, heading); !ok {
				t.Errorf("%s has no %q in its place", name, strings.TrimSpace(heading))
			}
		}
		if !strings.Contains(design, "(decisions/"+name+")") {
			t.Errorf("docs/internals/design.md does not link to %s", name)
		}
	}
}

// Every test that a document names exists.
func TestNamedTestsExist(t *testing.T) {
	tests := map[string]bool{}
	for _, f := range goFiles(t) {
		for _, fn := range inspect[*ast.FuncDecl](f.ast) {
			if f.test() {
				tests[fn.Name.Name] = true
			}
		}
	}
	named := 0
	for _, document := range documents(t) {
		for _, m := range quotedTestName.FindAllStringSubmatch(read(t, document), -1) {
			named++
			if !tests[m[1]] {
				t.Errorf("%s names %s, which does not exist", document, m[1])
			}
		}
	}
	if named < 60 {
		t.Errorf("the documents name %d tests", named)
	}
}
