//go:build unix

package tests

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
)

// A puppeteer controls one puppet: a member process that takes commands on its standard input, and that
// runs this build or an earlier release.
type puppeteer struct {
	*spawned
	pid     fabric.PID
	release *release
	calls   int
	words   []puppetWord
}

// puppetOf starts a puppet and waits until it has joined.
func puppetOf(t testing.TB, r *release, job puppetJob) *puppeteer {
	t.Helper()
	p := startPuppet(t, r, job)
	p.await("joined", func(w puppetWord) bool { return w.Kind == "joined" })
	return p
}

// startPuppet starts a puppet.
func startPuppet(t testing.TB, r *release, job puppetJob) *puppeteer {
	t.Helper()
	program, name := os.Args[0], "new "+string(job.PID)
	if r != thisBuild {
		program, name = r.testBinary(t), r.version+" "+string(job.PID)
	}

	p := &puppeteer{pid: job.PID, release: r}
	cmd := child(program, puppetEnv, string(must(json.Marshal(job))))
	p.spawned = spawn(t, name, cmd, func(line []byte) {
		var w puppetWord
		if json.Unmarshal(line, &w) == nil {
			p.words = append(p.words, w)
		}
	})
	return p
}

func (p *puppeteer) String() string { return p.name }

// await returns the first of all words so far, and to come, that ok accepts.
func (p *puppeteer) await(what string, ok func(puppetWord) bool) (found puppetWord) {
	p.t.Helper()
	seen := 0
	p.until(what, func() bool {
		i := slices.IndexFunc(p.words[seen:], ok)
		if i >= 0 {
			found = p.words[seen+i]
		}
		seen = len(p.words)
		return i >= 0
	})
	return found
}

// said returns the words of a process of one kind.
func (p *puppeteer) said(kind string) (words []puppetWord) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.words {
		if w.Kind == kind {
			words = append(words, w)
		}
	}
	return words
}

// begin gives an order, and returns a function that waits for the answer.
func (p *puppeteer) begin(o puppetOrder) func() puppetWord {
	p.t.Helper()
	p.mu.Lock()
	p.calls++
	o.Call = p.calls
	p.mu.Unlock()
	text := must(json.Marshal(o))
	if _, err := p.stdin.Write(append(text, '\n')); err != nil {
		p.t.Fatalf("tell %s to %s: %v", p, o.Do, err)
	}
	return func() puppetWord {
		p.t.Helper()
		return p.await("has done "+string(text), func(w puppetWord) bool { return w.Call == o.Call })
	}
}

// do gives an order, waits for the answer, and fails if that is an error.
func (p *puppeteer) do(o puppetOrder) puppetWord {
	p.t.Helper()
	w := p.begin(o)()
	if w.Err != "" {
		p.t.Fatalf("%s cannot %s %s%s %.40s: %s", p, o.Do, o.To, o.Name, o.Text, w.Err)
	}
	return w
}

// sees waits until the puppet's view has exactly the members of these puppets, as they are now.
func (p *puppeteer) sees(all ...*puppeteer) {
	p.t.Helper()
	want := map[string]uint64{}
	for _, o := range all {
		want[string(o.pid)] = o.await("joined", func(w puppetWord) bool { return w.Kind == "joined" }).Number
	}
	until(p.t, func() error {
		got := p.do(puppetOrder{Do: "view"}).Life
		return unless(maps.Equal(got, want), "%s sees %v, want %v", p, got, want)
	})
}
