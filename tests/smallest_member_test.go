package tests

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// wireExamples returns the records that docs/internals/wire-format.md shows, by key. The fabric must take each for its own.
func wireExamples(t *testing.T) map[string]string {
	t.Helper()
	all := checkout.Blocks(read(t, "docs/internals/wire-format.md"))
	examples := map[string]string{}
	for line := range strings.Lines(all[slices.IndexFunc(all, func(b checkout.Block) bool { return b.Lang == "json" })].Text) {
		var r struct{ Key string }
		err := json.Unmarshal([]byte(line), &r)
		if err == nil {
			err = lease.Verify(kv.Entry{Key: r.Key, Value: []byte(line)})
		}
		if err != nil {
			t.Errorf("%s: %v", line, err)
		}
		examples[r.Key] = line
	}
	return examples
}

// TestSmallestMember follows the steps of docs/internals/wire-format.md with a plain client and the records of that page.
func TestSmallestMember(t *testing.T) {
	t.Parallel()
	examples := wireExamples(t)
	s := natstest.Start(t)
	other := nodetest.Join(t, s.URL(), "other", nodetest.WithLease(fabric.DefaultLease))
	nc := s.Connect()
	inbox := natstest.Must(nc.SubscribeSync("fab.t.production.u.a.*"))(t)
	const prefix = "$KV.fab_t_production."
	write := func(key, record string, guard uint64) (revision uint64, code int) {
		t.Helper()
		m := &nats.Msg{Subject: prefix + key, Data: []byte(record), Header: nats.Header{}}
		m.Header.Set("Nats-Expected-Last-Subject-Sequence", fmt.Sprint(guard))
		if key == "s.a" {
			m.Header.Set("Nats-Expected-Last-Subject-Sequence-Subject", prefix+"c.p.a")
			m.Header.Set("Nats-TTL", "60")
		}
		var ack struct {
			Seq   uint64
			Error struct {
				Code int `json:"err_code"`
			}
		}
		nodetest.RequestJSON(t, nc, m, &ack)
		return ack.Seq, ack.Error.Code
	}

	inc, _ := write("c.p.a", examples["c.p.a"], 0)
	session := strings.Replace(examples["s.a"], "1017", fmt.Sprint(inc), 1)
	if _, code := write("s.a", session, inc); code != 0 {
		t.Fatalf("the session is refused with %d", code)
	}
	natstest.Must(other.AwaitMembers(natstest.Within(t, nodetest.WaitTimeout), 2))(t)
	natstest.Check(t, other.Send(t.Context(), "a", []byte("hello")))
	if m, err := inbox.NextMsg(nodetest.WaitTimeout); err != nil || string(m.Data) != "hello" {
		t.Fatalf("the member receives %v, %v; want hello", m, err)
	}

	left := strings.Replace(examples["c.p.a"], `"held"`, fmt.Sprintf(`"left","inc":%d`, inc), 1)
	if _, code := write("c.p.a", left, inc); code != 0 {
		t.Fatalf("leaving is refused with %d", code)
	}
	if _, code := write("s.a", session, inc); code != 10071 {
		t.Errorf("a renewal after the end has the code %d, want 10071", code)
	}
	nodetest.AwaitView(t, other, nodetest.HasMembers(1))
}
