//go:build unix

package tests

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// anyOutput is the line of a transcript that stands for any further output.
const anyOutput = "..."

// TestTranscripts types what the console blocks of the documents show, and compares
// what comes back. All blocks of one document are one session: what an earlier one has
// started still runs. A complete Go file is saved for the blocks after it, and a diff
// block changes main.go.
func TestTranscripts(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	ran := 0
	for _, path := range checkout.Documents(t) {
		if doc := read(t, path); strings.Contains(doc, "\n```console\n") {
			ran++
			t.Run(path, func(t *testing.T) {
				t.Parallel()
				s := openShellSession(t)
				for _, b := range checkout.Blocks(doc) {
					switch {
					case b.FileName() != "":
						nodetest.Write(t, filepath.Join(s.dir, b.FileName()), []byte(b.Text))
					case b.Lang == "diff":
						s.patchMain(b.Text)
					case b.Lang == "console":
						s.replay(b.Text)
					}
				}
			})
		}
	}
	if ran < 2 {
		t.Errorf("%d documents have transcripts; are they still looked for where they are?", ran)
	}
}

// A shellSession is a shell in its own directory, which uses a free port instead of NATS's default.
type shellSession struct {
	t     *testing.T
	dir   string
	port  string
	stdin *os.File    // what the shell reads
	lines chan string // what it and its commands print
	seen  []string    // the printed lines that no line of a transcript has matched yet

	local *strings.Replacer // replaces this machine's paths and name with those that the documents use
}

// prompt is what the shell prints when a command has ended, or is in the background.
const prompt = "\x01ready"

func openShellSession(t *testing.T) *shellSession {
	s := &shellSession{t: t, dir: t.TempDir(), port: strconv.Itoa(must(natstest.FreePort())), lines: make(chan string)}
	macCache := filepath.Join(s.dir, "Library", "Caches") // macOS ignores XDG_CACHE_HOME
	s.local = strings.NewReplacer(macCache, "~/.cache", s.dir, "~", " on "+must(os.Hostname())+" ", " on laptop ")
	bin := filepath.Join(s.dir, "bin")
	server := filepath.Join(bin, "real-nats-server")
	run(t, "go", "build", "-o", server, "github.com/nats-io/nats-server/v2")
	run(t, "go", "build", "-o", filepath.Join(bin, "nats"), "./tests/testdata/nats")
	store := filepath.Join(s.dir, ".local", "state", "natsfabric", "server") // the default without --addr
	for name, script := range map[string]string{
		"fabric-node": fmt.Sprintf("[ \"$1\" = server ] && set -- \"$@\" --addr 127.0.0.1:%s --store %q\nexec %s \"$@\"", s.port, store, fabricNode(t)),
		"nats-server": fmt.Sprintf("exec %s -a 127.0.0.1 -p %s -sd %s -l /dev/null \"$@\"", server, s.port, t.TempDir()),
	} {
		natstest.Check(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	checkout.WriteModule(t, s.dir)

	shell := exec.Command("bash", "-c", `set -m; while IFS= read -r -u 3 line; do eval "$line"; echo $'\n\001ready'; done; for job in $(jobs -p); do kill -9 -- -$job; done`)
	shell.Dir = s.dir
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	shell.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "HOME="+s.dir, "GOWORK="+filepath.Join(s.dir, "go.work"),
		"FABRIC_SERVER=nats://127.0.0.1:"+s.port, "NATS_URL=nats://127.0.0.1:"+s.port)
	in, typed, err := os.Pipe()
	natstest.Check(t, err)
	out, printed, err := os.Pipe()
	natstest.Check(t, err)
	shell.ExtraFiles, shell.Stdout, shell.Stderr = []*os.File{in}, printed, printed
	natstest.Check(t, shell.Start())
	s.stdin = typed
	in.Close()
	printed.Close()
	go func() {
		defer close(s.lines)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.lines <- lines.Text()
		}
	}()
	t.Cleanup(func() {
		typed.Close()
		for range s.lines { // until all that the shell started has ended
		}
		shell.Wait()
		out.Close()
	})
	return s
}

// patchMain applies a diff of context lines, added lines and removed lines to main.go.
func (s *shellSession) patchMain(diff string) {
	s.t.Helper()
	var before, after string
	for line := range strings.Lines(diff) {
		if line[0] != '-' {
			after += line[1:]
		}
		if line[0] != '+' {
			before += line[1:]
		}
	}
	path := filepath.Join(s.dir, "main.go")
	source := string(natstest.Must(os.ReadFile(path))(s.t))
	if n := strings.Count(source, before); n != 1 {
		s.t.Fatalf("main.go has the context of this diff %d times, want once:\n%s", n, diff)
	}
	nodetest.Write(s.t, path, []byte(strings.Replace(source, before, after, 1)))
}

// replay types the commands of a transcript one by one. It waits until each has exited or gone to the
// background, and has printed the output that the transcript shows.
func (s *shellSession) replay(transcript string) {
	s.t.Helper()
	var command string
	var want []string
	more := false
	for line := range strings.Lines(transcript) {
		line = strings.TrimSuffix(line, "\n")
		if next, ok := strings.CutPrefix(line, "$ "); ok {
			s.enter(command, want)
			command, want = next, nil
		} else if line == anyOutput {
			more = true
		} else if line != "" {
			want = append(want, line)
		}
	}
	s.enter(command, want)
	if len(s.seen) > 0 && !more {
		s.t.Errorf("the transcript does not show that this was printed:\n%s\nin\n%s", strings.Join(s.seen, "\n"), transcript)
	}
	s.seen = nil
}

// enter types a command and waits for the shell to be ready and for the lines wanted.
func (s *shellSession) enter(command string, want []string) {
	s.t.Helper()
	if command == "" {
		return
	}
	natstest.Must(s.stdin.WriteString(command + "\n"))(s.t)
	if strings.HasPrefix(command, "nats-server") { // it prints nothing when it is there
		for range 600 {
			if nc, err := net.Dial("tcp", "127.0.0.1:"+s.port); err == nil {
				nc.Close()
				break
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	late := time.After(time.Minute)
	for ready := false; ; {
		want = slices.DeleteFunc(want, func(w string) bool {
			i := slices.IndexFunc(s.seen, func(got string) bool { return normalizeLine(got) == normalizeLine(w) })
			if i >= 0 {
				s.seen = slices.Delete(s.seen, i, i+1)
			}
			return i >= 0
		})
		if ready && len(want) == 0 {
			return
		}
		select {
		case line, ok := <-s.lines:
			switch {
			case !ok:
				s.t.Fatalf("%s: the shell has ended", command)
			case line == prompt:
				ready = true
			case line != "" && !jobNotice.MatchString(line) && !logLine.MatchString(line):
				s.seen = append(s.seen, s.local.Replace(line))
			}
		case <-late:
			s.t.Fatalf("%s: missing\n%s\ngot\n%s", command, strings.Join(want, "\n"), strings.Join(s.seen, "\n"))
		}
	}
}

var (
	// jobNotice matches what the shell prints about a background command that has exited.
	jobNotice = regexp.MustCompile(`^bash: line 1: |^\[\d+\][+-]? `)
	// logLine matches the lines of slog.Default that the documents leave out. Errors still count.
	logLine = regexp.MustCompile(`^\d+/\d+/\d+ [\d:]+ (INFO|WARN) `)
	figure  = regexp.MustCompile(`\d+(\.\d+)?(µs|ms|s|m|h)?`)
	blank   = regexp.MustCompile(`[\s─]+`)
)

// normalizeLine removes what differs between runs: numbers, and the spacing around them.
func normalizeLine(line string) string {
	return strings.TrimSpace(blank.ReplaceAllString(figure.ReplaceAllString(line, "0"), " "))
}
