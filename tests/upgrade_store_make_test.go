//go:build unix

package tests

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var makeStore = flag.Bool("store.make", false, "have the release before make its store in testdata anew")

// TestMakeStore has the program and the members of the baseline make a store: a member that
// left, one that was killed, and two that were there when everything stopped; an election in
// its third term, with something kept; a strict group of two with a value under each index;
// two durable messages for a process that never joined; a dead letter.
func TestMakeStore(t *testing.T) {
	if !*makeStore {
		t.Skip("the store is in testdata: run with -store.make to make it anew")
	}
	dir := t.TempDir()
	server, url := serve(t, oldFabricNode(t), "127.0.0.1:0", dir)
	ps := map[fabric.PID]*puppeteer{}
	facts := storeFacts{Incarnations: map[fabric.PID]uint64{}, Fences: map[int]uint64{}}
	for _, pid := range []fabric.PID{"left", "killed", "c", "d"} {
		ps[pid] = puppetOf(t, true, puppetJob{PID: pid, URL: url, Lease: storeLease, Mailbox: pid == "d"})
		facts.Incarnations[pid] = ps[pid].said("joined")[0].Number
	}
	ps["left"].do(puppetOrder{Do: "campaign", Name: "x"})
	ps["left"].do(puppetOrder{Do: "keep", Name: "x", Key: "first", Text: "kept in term 1"})
	ps["left"].end(patience)
	ps["killed"].do(puppetOrder{Do: "campaign", Name: "x"})
	ps["killed"].kill()
	term := ps["c"].do(puppetOrder{Do: "campaign", Name: "x"})
	facts.Term, facts.Token = term.Number, term.Token
	ps["c"].do(puppetOrder{Do: "keep", Name: "x", Key: "last", Text: "kept in term 3"})
	rest := []*puppeteer{ps["c"], ps["d"]}
	for _, p := range rest {
		p.do(puppetOrder{Do: "group", Name: "g", N: 2})
	}
	for i, h := range shares(t, rest) {
		facts.Fences[i] = h.token
		h.by.do(puppetOrder{Do: "write", Name: "g", N: i, Key: fmt.Sprint("at-", i), Text: fmt.Sprint("value ", i)})
	}
	for _, o := range []puppetOrder{{To: "absent", Text: "one"}, {To: "absent", Text: "two"}, {To: "d", Text: "refuse this"}} {
		o.Do, o.Mode = "send", fabric.Durable
		ps["c"].do(o)
	}
	natstest.Eventually(t, "a dead letter", func() bool { return len(ps["c"].do(puppetOrder{Do: "dead"}).List) > 0 })
	for _, p := range rest {
		p.sees(rest...)
	}
	for _, p := range rest {
		p.kill()
	}
	server.signal(syscall.SIGTERM)
	server.wait()
	facts.At = time.Now().UTC().Truncate(time.Second)
	packStore(t, dir, facts)
}

// packStore writes the streams in dir, and the facts, to storeFile.
func packStore(t *testing.T, dir string, facts storeFacts) {
	write(t, filepath.Join(dir, "jetstream", "facts.json"), must(json.MarshalIndent(facts, "", "\t")))
	var packed bytes.Buffer
	z := zip.NewWriter(&packed)
	natstest.Check(t, errors.Join(z.AddFS(os.DirFS(filepath.Join(dir, "jetstream"))), z.Close()))
	natstest.Check(t, os.WriteFile(storeFile, packed.Bytes(), 0o666))
}
