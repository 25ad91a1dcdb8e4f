package repo

import (
	"go/ast"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// TestReadmeProgram checks that the README has a program in gofmt's form, and a transcript with
// which TestTranscripts runs it.
func TestReadmeProgram(t *testing.T) {
	t.Parallel()
	all := checkout.Blocks(checkout.Read(t, "README.md"))
	i := slices.IndexFunc(all, func(b checkout.Block) bool { return strings.HasPrefix(b.Text, "package main\n") })
	if i < 0 || !slices.ContainsFunc(all[i:], func(b checkout.Block) bool { return b.Lang == "console" && strings.Contains(b.Text, "$ go run . ") }) {
		t.Fatal("README.md has no program with a transcript that runs it")
	}
	source := all[i].Text
	formatted := natstest.Must(format.Source([]byte(source)))(t)
	if string(formatted) != source {
		t.Error("the program is not in gofmt's form")
	}
}

// TestReadmeShowsMessages checks that the README sends, broadcasts and receives in Go blocks,
// which TestCodeCompiles compiles.
func TestReadmeShowsMessages(t *testing.T) {
	blocks := checkout.Blocks(checkout.Read(t, "README.md"))
	for _, call := range []string{"node.Send(", "node.Broadcast(", "node.Handle("} {
		hasCall := func(b checkout.Block) bool { return b.Lang == "go" && strings.Contains(b.Text, call) }
		if !slices.ContainsFunc(blocks, hasCall) {
			t.Errorf("README.md has no Go block with %q", call)
		}
	}
}

// TestPastedCommandsHaveNoComments checks the commands of a newcomer's first pages, and all those
// that run the reader's program. An interactive zsh passes a comment on as arguments.
func TestPastedCommandsHaveNoComments(t *testing.T) {
	comment := regexp.MustCompile(`(^|\s)#\s`)
	for _, path := range checkout.Documents(t) {
		pastedWhole := path == "README.md" || path == "docs/tutorial.md"
		for _, line := range commandLines(checkout.Read(t, path), `fabric-node [a-z]`) {
			runsProgram := strings.Contains(line, " -- ")
			if (pastedWhole || runsProgram) && comment.MatchString(line) {
				t.Errorf("%s has %q, want the comment in the text instead", path, line)
			}
		}
	}
}

// TestExcerpts checks that quoted code is that of its example, apart from the indentation, and
// that some guides have no other code.
func TestExcerpts(t *testing.T) {
	// The language that each of these guides may show only in excerpts.
	onlyQuoted := map[string]string{"docs/service.md": "go", "docs/streams.md": "go", "docs/fencing.md": "sql"}
	indentation := regexp.MustCompile(`(?m)^\t+`)
	checked := 0
	for _, document := range checkout.Documents(t) {
		for _, b := range checkout.Blocks(checkout.Read(t, document)) {
			path, lines := b.Excerpt()
			if path == "" {
				if lang, ok := onlyQuoted[document]; ok && b.Lang == lang {
					t.Errorf("%s has code that names no file of an example:\n%s", document, b.Text)
				}
				continue
			}
			checked++
			if !strings.Contains(indentation.ReplaceAllString(checkout.Read(t, path), ""), "\n"+indentation.ReplaceAllString(lines, "")) {
				t.Errorf("%s quotes lines that %s does not have:\n%s", document, path, lines)
			}
		}
	}
	if checked == 0 {
		t.Error("no document quotes an example")
	}
}

// TestStreamCommandsHaveTheAdvisedFlags checks the commands that readers copy, including the
// examples of the help. Without its flag, each works at first and does harm later.
func TestStreamCommandsHaveTheAdvisedFlags(t *testing.T) {
	rules := []struct {
		command    *regexp.Regexp
		flag, harm string
	}{
		{regexp.MustCompile(`fabric-node consume [^[\n]* -- .*`), "--group", "two programs would divide the messages"},
		{regexp.MustCompile(`nats stream add .*`), "--max-age", "the stream would fill the server"},
	}
	for _, document := range checkout.Documents(t) {
		for _, b := range checkout.Blocks(checkout.Read(t, document)) {
			for _, rule := range rules {
				for _, line := range rule.command.FindAllString(b.Text, -1) {
					if !strings.Contains(line, rule.flag) {
						t.Errorf("%s has %q, want %s: %s", document, line, rule.flag, rule.harm)
					}
				}
			}
		}
	}
}

// commandLines returns the shell commands in a document's sh and console blocks, and then those in code quotes whose
// beginning matches quoted.
func commandLines(doc, quoted string) (lines []string) {
	for _, b := range checkout.Blocks(doc) {
		for line := range strings.Lines(b.Text) {
			line = strings.TrimSpace(line)
			if b.Lang == "console" {
				var ok bool
				if line, ok = strings.CutPrefix(line, "$ "); !ok {
					continue
				}
			} else if b.Lang != "sh" {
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
	dir := t.TempDir()
	checkout.Run(t, "go", "build", "-ldflags=-s -w", "-o", dir, "./cmd/fabric-node")
	bin := must(exec.LookPath(filepath.Join(dir, "fabric-node"))) // Windows adds .exe

	help, global := map[string]string{}, checkout.Run(t, bin, "--help")
	checked := 0
	for _, path := range checkout.Documents(t) {
		if path == "CHANGELOG.md" {
			continue // it names what each release has removed
		}
		for _, line := range commandLines(checkout.Read(t, path), `fabric-node [a-z]`) {
			line, _, _ = strings.Cut(line, " #")
			line, _, _ = strings.Cut(line, " -- ")
			words := strings.Fields(line)
			i := slices.IndexFunc(words, func(w string) bool { return w == "fabric-node" || w == "./cmd/fabric-node" })
			if i < 0 || i+1 == len(words) || slices.Contains(words[:i], "go") && !slices.Contains(words[:i], "run") {
				continue
			}
			verb := words[i+1]
			if _, ok := help[verb]; !ok {
				help[verb] = checkout.Run(t, bin, "help", verb)
				if strings.Contains(help[verb], "described by: fabric-node help server") {
					help[verb] += checkout.Run(t, bin, "help", "server")
				}
			}
			if i+2 < len(words) && verb != "bench" && strings.Contains(help[verb], "\n  "+words[i+2]+" ") { // a subcommand; bench lists its arguments that way
				sub := verb + " " + words[i+2]
				help[sub] = checkout.Run(t, bin, "help", verb, words[i+2])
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

// TestLinks checks that what documents link to is there, headings included.
func TestLinks(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#\s]*)(#[^)]*)?\)`)
	for _, path := range checkout.Documents(t) {
		for _, m := range link.FindAllStringSubmatch(checkout.Read(t, path), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			target := path
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(path), m[1])
			}
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s links to %s: %v", path, m[1], err)
			} else if m[2] != "" && !slices.Contains(anchors(checkout.Read(t, target)), m[2]) {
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
	for _, m := range named.FindAllStringSubmatch(checkout.Read(t, "docs/internals/design.md"), -1) {
		if _, err := os.Stat(filepath.Join(root, m[1])); err != nil {
			t.Errorf("docs/internals/design.md names %s: %v", m[1], err)
		}
	}
	programs, err := filepath.Glob(filepath.Join(root, "examples", "*", "main.go"))
	if err != nil || len(programs) == 0 {
		t.Fatal("no examples: ", err)
	}
	for _, path := range programs {
		if program := filepath.Base(filepath.Dir(path)); !strings.Contains(checkout.Read(t, "examples/README.md"), "("+program+"/main.go)") {
			t.Errorf("examples/README.md does not name %s", program)
		}
	}
}

// TestDecisions checks that the design page links to each decision record.
func TestDecisions(t *testing.T) {
	paths, err := filepath.Glob(filepath.Join(root, "docs", "internals", "decisions", "*.md"))
	if err != nil || len(paths) == 0 {
		t.Fatal("no decision records: ", err)
	}
	design := checkout.Read(t, "docs/internals/design.md")
	for _, path := range paths {
		name := filepath.Base(path)
		if !strings.Contains(design, "(decisions/"+name+")") {
			t.Errorf("docs/internals/design.md does not link to %s", name)
		}
	}
}

// TestIndex checks that the manual's index links to each page, apart from the decision records.
func TestIndex(t *testing.T) {
	const index = "docs/README.md"
	links := checkout.Read(t, index)
	for _, path := range checkout.Documents(t) {
		page, inManual := strings.CutPrefix(path, "docs/")
		if !inManual || path == index || strings.HasPrefix(page, "internals/decisions/") {
			continue
		}
		if !strings.Contains(links, "]("+page+")") {
			t.Errorf("%s does not link to %s", index, page)
		}
	}
}

// Every test that a document names exists.
func TestNamedTestsExist(t *testing.T) {
	tests := map[string]bool{}
	for _, f := range goFiles(t) {
		for _, fn := range inspect[*ast.FuncDecl](f.AST) {
			if f.Test() {
				tests[fn.Name.Name] = true
			}
		}
	}
	named := 0
	for _, document := range checkout.Documents(t) {
		for _, m := range quotedTestName.FindAllStringSubmatch(checkout.Read(t, document), -1) {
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
