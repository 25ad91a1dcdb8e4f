//go:build unix

package tests

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A journalEntry records what happened to a range of messages of one flow. A flow is the messages that one
// goroutine of one process sends to one receiver, numbered from 1. Each message is sent after the outcome
// of the previous one is known, except in mode Reliable. The kinds are:
//
//	sent     the message is about to be sent
//	acked    Send or Flush reported that the receiver has it
//	refused  Send reported that nobody has it
//	unknown  Send reported that the outcome is unknown
//	got      the receiver's program received it
//	again    like got, but it was redelivered, so it may follow later messages
type journalEntry struct {
	kind        string
	flow        string
	first, last uint64 // message numbers, inclusive
}

// A journal is a file of entries. If the process is killed, only the entries that buffer still holds are
// lost.
type journal struct {
	file *os.File
	last map[string]journalEntry // by kind and flow: the buffered range, which may still grow
	err  error
}

func newJournal(path string) *journal {
	return &journal{file: must(os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)), last: map[string]journalEntry{}}
}

// write appends d to the file without buffering.
func (j *journal) write(d journalEntry) {
	_, err := fmt.Fprintln(j.file, d.kind, d.flow, d.first, d.last)
	j.err = errors.Join(j.err, err)
}

// buffer records message n. It merges consecutive numbers into one entry, and writes that entry when a gap
// occurs.
func (j *journal) buffer(kind, flow string, n uint64) {
	key := kind + " " + flow
	d, ok := j.last[key]
	if ok && n == d.last+1 {
		d.last = n
	} else {
		if ok {
			j.write(d)
		}
		d = journalEntry{kind, flow, n, n}
	}
	j.last[key] = d
}

// close writes the buffered entries and closes the file.
func (j *journal) close() error {
	for _, d := range j.last {
		j.write(d)
	}
	return errors.Join(j.err, j.file.Close())
}

// readJournal returns the entries of one process. Only entries of the same kind and flow are in their
// original order.
func readJournal(t *testing.T, path string) (entries []journalEntry) {
	t.Helper()
	data := natstest.Must(os.ReadFile(path))(t)
	for line := range strings.Lines(string(data)) {
		var d journalEntry
		if _, err := fmt.Sscan(line, &d.kind, &d.flow, &d.first, &d.last); err != nil {
			t.Fatalf("%s: %q: %v", path, line, err)
		}
		entries = append(entries, d)
	}
	return entries
}

// A countsByKind is how many messages a history has of each kind.
type countsByKind map[string]uint64

// checkHistory compares the journals of the senders with that of one receiver process, and returns the
// violations. Every acknowledged message must have been received. Every received message must have been
// sent and not refused, and must arrive once and in the order of its flow. A message whose outcome is
// unknown may arrive late, because a broken connection can deliver it after later messages have gone over
// the next connection.
func checkHistory(senders, receiver []journalEntry) (countsByKind, error) {
	type set map[uint64]bool
	n := countsByKind{}
	by := map[string]map[string]set{} // by kind and flow
	note := func(d journalEntry) set {
		if by[d.kind] == nil {
			by[d.kind] = map[string]set{}
		}
		if by[d.kind][d.flow] == nil {
			by[d.kind][d.flow] = set{}
		}
		return by[d.kind][d.flow]
	}
	for _, d := range senders {
		s := note(d)
		for i := d.first; i <= d.last; i++ {
			s[i] = true
		}
	}
	var wrong []error
	fail := func(flow string, i uint64, what string) {
		if len(wrong) < 20 {
			wrong = append(wrong, fmt.Errorf("message %d of %s %s", i, flow, what))
		}
	}
	newest := map[string]uint64{}
	for _, d := range receiver {
		again := d.kind == "again"
		if d.kind != "got" && !again {
			fail(d.flow, d.first, "was "+d.kind+" by its receiver")
			continue
		}
		d.kind = "got"
		got := note(d)
		for i := d.first; i <= d.last; i++ {
			switch {
			case got[i]:
				fail(d.flow, i, "was received twice")
			case !by["sent"][d.flow][i]:
				fail(d.flow, i, "was received and never sent")
			case by["refused"][d.flow][i]:
				fail(d.flow, i, "was received, although its sender was told that nobody has it")
			case i < newest[d.flow] && !again && !by["unknown"][d.flow][i]:
				fail(d.flow, i, fmt.Sprintf("was received after message %d", newest[d.flow]))
			}
			got[i] = true
			newest[d.flow] = max(newest[d.flow], i)
		}
	}
	for flow, acked := range by["acked"] {
		for i := range acked {
			if !by["got"][flow][i] {
				fail(flow, i, "was acknowledged and not received")
			}
			if by["refused"][flow][i] || by["unknown"][flow][i] {
				fail(flow, i, "has two outcomes")
			}
		}
	}
	for kind, flows := range by {
		for _, s := range flows {
			n[kind] += uint64(len(s))
		}
	}
	return n, errors.Join(wrong...)
}

// The checker accepts correct histories, and names the violation in each incorrect one.
func TestHistoryChecker(t *testing.T) {
	type entries = []journalEntry
	sent := journalEntry{"sent", "a", 1, 9}
	for name, tt := range map[string]struct {
		senders, receiver entries
		wrong             string
	}{
		"all is well":            {entries{sent, {"acked", "a", 1, 9}}, entries{{"got", "a", 1, 9}}, ""},
		"in two pieces":          {entries{sent, {"acked", "a", 1, 9}}, entries{{"got", "a", 1, 4}, {"got", "a", 5, 9}}, ""},
		"not acknowledged":       {entries{sent}, entries{{"got", "a", 1, 5}}, ""},
		"unknown and lost":       {entries{sent, {"unknown", "a", 3, 3}}, entries{{"got", "a", 1, 2}, {"got", "a", 4, 9}}, ""},
		"unknown and late":       {entries{sent, {"unknown", "a", 3, 3}}, entries{{"got", "a", 1, 2}, {"got", "a", 4, 9}, {"got", "a", 3, 3}}, ""},
		"refused":                {entries{sent, {"refused", "a", 3, 3}}, entries{{"got", "a", 1, 2}, {"got", "a", 4, 9}}, ""},
		"flows have no order":    {entries{sent, {"sent", "b", 1, 1}}, entries{{"got", "a", 2, 2}, {"got", "b", 1, 1}}, ""},
		"acknowledged and lost":  {entries{sent, {"acked", "a", 1, 9}}, entries{{"got", "a", 1, 4}, {"got", "a", 6, 9}}, "not received"},
		"acknowledged, no word":  {entries{sent, {"acked", "a", 1, 1}}, nil, "not received"},
		"in another flow":        {entries{sent, {"sent", "b", 1, 1}, {"acked", "a", 1, 1}}, entries{{"got", "b", 1, 1}}, "not received"},
		"never sent":             {entries{sent}, entries{{"got", "a", 10, 10}}, "never sent"},
		"of an unknown flow":     {entries{sent}, entries{{"got", "b", 1, 1}}, "never sent"},
		"twice":                  {entries{sent}, entries{{"got", "a", 1, 2}, {"got", "a", 2, 3}}, "twice"},
		"twice, unknown":         {entries{sent, {"unknown", "a", 2, 2}}, entries{{"got", "a", 1, 2}, {"got", "a", 2, 2}}, "twice"},
		"refused and received":   {entries{sent, {"refused", "a", 2, 2}}, entries{{"got", "a", 1, 2}}, "nobody has it"},
		"out of order":           {entries{sent}, entries{{"got", "a", 1, 1}, {"got", "a", 3, 3}, {"got", "a", 2, 2}}, "after message 3"},
		"out of order and acked": {entries{sent, {"acked", "a", 2, 2}}, entries{{"got", "a", 3, 3}, {"got", "a", 2, 2}}, "after message 3"},
		"again, and late":        {entries{sent}, entries{{"got", "a", 1, 1}, {"got", "a", 3, 3}, {"again", "a", 2, 2}}, ""},
		"again, and twice":       {entries{sent}, entries{{"got", "a", 1, 3}, {"again", "a", 2, 2}}, "twice"},
		"two outcomes":           {entries{sent, {"acked", "a", 2, 2}, {"unknown", "a", 2, 2}}, entries{{"got", "a", 2, 2}}, "two outcomes"},
		"the receiver sent":      {entries{sent}, entries{{"acked", "a", 2, 2}}, "by its receiver"},
	} {
		_, err := checkHistory(tt.senders, tt.receiver)
		if tt.wrong == "" && err != nil || tt.wrong != "" && (err == nil || !strings.Contains(err.Error(), tt.wrong)) {
			t.Errorf("%s: %v, want %q", name, err, tt.wrong)
		}
	}
	path := t.TempDir() + "/journal"
	j := newJournal(path)
	for _, n := range []uint64{1, 2, 3, 5, 6, 4} {
		j.buffer("got", "a", n)
	}
	natstest.Check(t, j.close())
	if got, want := fmt.Sprint(readJournal(t, path)), "[{got a 1 3} {got a 5 6} {got a 4 4}]"; got != want {
		t.Errorf("the journal has %s, want %s", got, want)
	}
}
