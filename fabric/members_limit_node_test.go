package fabric_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// writeLargeMember writes the records of a member that nobody is, as large as one may be.
func writeLargeMember(t *testing.T, nc *nats.Conn, pid string, meta string) {
	t.Helper()
	writeFakeSession(t, nc, pid, writeFakeClaim(t, nc, pid), meta)
}

// writeFakeClaim has nobody hold a PID, under the incarnation returned.
func writeFakeClaim(t *testing.T, nc *nats.Conn, pid string) (inc uint64) {
	t.Helper()
	claim := fmt.Sprintf(`{"key":"c.p.%[1]s","state":"held","pid":"%[1]s","since":"2026-01-01T00:00:00Z","proc":"p","nonce":"n"}`, pid)
	m, err := nc.RequestMsg(&nats.Msg{Subject: "$KV.fab_c_production.c.p." + pid, Data: []byte(claim), Header: nats.Header{"Fab-Guard": {"0"}}}, time.Minute)
	natstest.Check(t, err)
	var ack struct{ Seq uint64 }
	if err := json.Unmarshal(m.Data, &ack); err != nil || ack.Seq == 0 {
		t.Fatalf("%v: %s", err, m.Data)
	}
	return ack.Seq
}

// writeFakeSession writes the session of nobody who holds a PID.
func writeFakeSession(t *testing.T, nc *nats.Conn, pid string, inc uint64, meta string) {
	t.Helper()
	shown := natstest.Must(json.Marshal(map[string]string{"k": meta}))(t)
	write(t, nc, "s."+pid, fmt.Sprintf(`{"key":"s.%[1]s","pid":"%[1]s","inc":%[2]d,"since":"2026-01-01T00:00:00Z","lease_ms":60000,"meta":%[3]s}`, pid, inc, shown))
}

// A crowd of which the PIDs are held already is one view, though it comes with pauses longer
// than a crowd must be quiet. PIDs whose holders do not come delay one who does by a second at
// most, and none who leaves.
func TestManyJoinsArePending(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		nc := s.Connect()
		time.Sleep(10 * time.Second)
		before := a.View().Epoch
		crowd := make(map[string]uint64)
		for i := range 40 {
			pid := fmt.Sprint("x", i)
			crowd[pid] = writeFakeClaim(t, nc, pid)
		}
		for come := range 40 {
			if come == 5 || come == 20 { // 35 and 20 are in sight
				time.Sleep(400 * time.Millisecond)
			}
			pid := fmt.Sprint("x", come)
			writeFakeSession(t, nc, pid, crowd[pid], "")
		}
		time.Sleep(5 * time.Second)
		if v := a.View(); len(v.Members) != 42 || v.Epoch != before+1 {
			t.Errorf("%d members in %d views, want 42 in one", len(v.Members), v.Epoch-before)
		}
		for i := range 40 {
			writeFakeClaim(t, nc, fmt.Sprint("y", i))
		}
		began := time.Now()
		leave(t, b)
		for range a.Changes(within(t, time.Minute)) {
			if len(a.View().Members) == 41 {
				break
			}
		}
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("who left was a member for %v more", took)
		}
	})
}

// A flood of members, as large as they may be: those who were there stay, the view
// holds as many as fit, and the others are told why they do not get in. When the
// flood is over there is room again.
func TestTooManyMembers(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		nc := s.Connect()
		random := rand.New(rand.NewPCG(1, 2))
		for i := range 400 {
			large := make([]byte, 3*fabric.MaxMeta-1) // the most that is read; it hardly compresses
			for j := range large {
				large[j] = byte(' ' + random.IntN(95))
			}
			writeLargeMember(t, nc, fmt.Sprintf("x%d", i), string(large))
		}
		time.Sleep(10 * time.Second)
		v := a.View()
		if n := len(v.Members); n < 200 || n > 300 || v.Members[0].PID != "a" || v.Members[1].PID != "b" {
			t.Errorf("the view has %d members, from %s", n, v.Members[0].PID)
		}
		if bv := b.View(); bv.Epoch != v.Epoch || len(bv.Members) != len(v.Members) {
			t.Errorf("b is in epoch %d with %d members, a in %d with %d", bv.Epoch, len(bv.Members), v.Epoch, len(v.Members))
		}
		_, err := fabric.Join(within(t, 10*time.Second), fabric.Config{
			Cluster: "c", PID: "c", NATS: s.Link().Options(), Logger: slog.New(slog.DiscardHandler),
		})
		if !errors.Is(err, fabric.ErrFull) {
			t.Errorf("Join = %v, want ErrFull", err)
		}
		time.Sleep(90 * time.Second) // their leases run out
		join(t, s, "d")
		await(t, a, "a", "b", "d")
		if a.Context().Err() != nil || b.Context().Err() != nil {
			t.Error("a member was ended")
		}
	})
}

// A session that shows more of itself than a process may is foreign: it would fill
// the view.
func TestTooLargeMember(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		events := collectEvents(t, a)
		writeLargeMember(t, s.Connect(), "x", strings.Repeat("x", 3*fabric.MaxMeta+1))
		ev := expect(t, events, fabric.Foreign)
		if e, ok := errors.AsType[*fabric.ForeignRecordError](ev.Err); !ok || e.Key != "s.x" {
			t.Errorf("the event has %v, want s.x", ev.Err)
		}
		join(t, s, "b")
		await(t, a, "a", "b")
	})
}

// TestThousandsOfMembers: a fabric has room for more members than a record in JSON. One who comes
// then, and a coordinator that leaves, are seen as soon as in a small fabric.
func TestThousandsOfMembers(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		if natstest.Race {
			t.Skip("SKIPPED: it takes a minute with the race detector, and MixedMany covers the same code")
		}
		const crowd = 6000
		a, b := join(t, s, "a.host"), join(t, s, "b")
		nc := s.Connect()
		for i := range crowd {
			writeLargeMember(t, nc, fmt.Sprintf("shop-7d9f8b6c5-%05x", i*7919%(1<<20)), "")
		}
		if _, err := b.AwaitMembers(within(t, 10*time.Second), crowd+2); err != nil {
			t.Fatalf("%d members: %v", len(b.View().Members), err)
		}
		bucket := kv.New(nc, kv.Config{Name: "fab_c_production", Logger: slog.New(slog.DiscardHandler)})
		e, err := bucket.Get(t.Context(), "v.members")
		if err != nil || e.Pages == 0 || len(e.Value) > kv.MaxRecord/3 {
			t.Fatalf("the view's record has %d bytes in %d pages, %v", len(e.Value), e.Pages, err)
		}
		time.Sleep(5 * time.Second)
		for _, pid := range []fabric.PID{"c", "a.host"} {
			began := time.Now()
			if pid == "c" {
				join(t, s, "c")
			} else {
				leave(t, a)
			}
			for c := range b.Changes(within(t, 10*time.Second)) {
				if c.Member.PID == pid && (c.Kind == fabric.Left) == (pid != "c") {
					break
				}
			}
			if took := time.Since(began); took > 300*time.Millisecond {
				t.Errorf("a change of %s, one among thousands, is seen after %v", pid, took)
			}
		}
	})
}

// TestOldNamesAreNotRead checks that PIDs which are never reused, like those of pods and jobs, cost the
// next coordinator nothing. The records of processes that left gracefully expire soon. The others are kept
// longer, because they tell a process that was disconnected that a member has crashed.
func TestOldNamesAreNotRead(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		names := natstest.Fewer(3000)
		leave(t, join(t, s, "job-0"))
		crashed, link := joinLink(t, s, "job-1")
		crash(crashed, link)
		js := natstest.JetStream(t, s.Connect())
		st := natstest.Stream(t, js, "KV_fab_c_production")
		const subject = "$KV.fab_c_production.c.p."
		other := join(t, s, "job-2") // it finds that job-1 has crashed
		time.Sleep(time.Minute)
		leave(t, other)
		var ends [2]*jetstream.RawStreamMsg
		for i, want := range []string{"left", "dead"} {
			var err error
			if ends[i], err = st.GetLastMsgForSubject(t.Context(), subject+fmt.Sprint("job-", i)); err != nil || !strings.Contains(string(ends[i].Data), want) {
				t.Fatalf("job-%d: %v, %v, want it %s", i, ends[i], err, want)
			}
		}
		for i := range names {
			name, end := fmt.Sprint("job-", i+3), ends[i%2]
			m := nats.NewMsg(subject + name)
			m.Data = []byte(strings.ReplaceAll(string(end.Data), fmt.Sprint("job-", i%2), name))
			m.Header.Set("Fab-Guard", "0")
			m.Header.Set("Nats-TTL", end.Header.Get("Nats-TTL"))
			natstest.Must(js.PublishMsg(t.Context(), m))(t)
		}
		reads := func() uint64 { return natstest.Must(js.AccountInfo(t.Context()))(t).API.Total }
		a, b, c := join(t, s, "a"), join(t, s, "b"), join(t, s, "c")
		await(t, c, "a", "b", "c")
		before := reads()
		leave(t, a) // it coordinates
		await(t, c, "b", "c")
		time.Sleep(10 * time.Second)
		if n := reads() - before; n > 300 {
			t.Errorf("after a leave the others have asked JetStream %d times", n)
		}
		d := join(t, s, "d") // who comes and goes after that is followed
		await(t, c, "b", "c", "d")
		leave(t, d)
		await(t, c, "b", "c")
		leave(t, b) // renewals for two hours would take most of the test's time
		leave(t, c)
		time.Sleep(2 * time.Hour)
		info, err := st.Info(t.Context())
		if err != nil || info.State.Msgs > uint64(names/2+50) {
			t.Errorf("after two hours there are %d records, %v, want those of %d that have crashed", info.State.Msgs, err, names/2)
		}
	})
}
