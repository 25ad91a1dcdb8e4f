package mail

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// Nobody can tell the id of a message before it is sent, no two are the same, and one that
// the caller numbered has the same id again.
func TestMailIDs(t *testing.T) {
	s := natstest.Start(t)
	lives := []*Sender{startSender(t, s, "a"), startSender(t, s, "a")}
	ids := map[string]string{}
	add := func(what, id string) {
		t.Helper()
		if other, ok := ids[id]; ok {
			t.Errorf("%s and %s have the id %s", what, other, id)
		}
		ids[id] = what
	}
	for life, p := range lives {
		for _, to := range []string{"b", "c"} {
			chosen := string(p.idOf(to, &Message{ID: 7, Chosen: true}).Append(nil))
			if again := string(p.idOf(to, &Message{ID: 7, Chosen: true}).Append(nil)); again != chosen {
				t.Errorf("a message to %s has the id %s, then %s", to, chosen, again)
			}
			add(fmt.Sprintf("life %d, to %s, chosen", life, to), chosen)
			for i := range 100 {
				add(fmt.Sprintf("life %d, to %s, of the node, %d", life, to, i), string(p.idOf(to, &Message{ID: 7}).Append(nil)))
			}
		}
	}
	ends := map[string]bool{}
	for id := range ids {
		_, end, _ := strings.Cut(id, "-")
		if ends[end] || len(end) != wire.SecretLen {
			t.Errorf("%s ends like another", id)
		}
		ends[end] = true
	}
}

// What is sent may be changed as soon as Send returned, also if the caller gave up: each
// message is what it was, and is stored once.
func TestBufferMayBeReusedAfterSend(t *testing.T) {
	s := natstest.Start(t)
	p := startSender(t, s, "a")
	natstest.Check(t, p.send(deadline(t), "x", nil, nil)) // makes the stream
	const senders, each = 16, 50
	var wg sync.WaitGroup
	for i := range senders {
		wg.Go(func() {
			data, header := make([]byte, 0, 64), nats.Header{"K": {""}}
			for n := range each {
				data = fmt.Appendf(data[:0], "%d %d", i, n)
				var own nats.Header
				if n%2 == 0 {
					header["K"][0], own = string(data), header
				}
				ctx, cancel := deadline(t), func() {}
				if n%10 == 9 { // some are given up
					ctx, cancel = context.WithTimeout(ctx, time.Duration(n)*10*time.Microsecond)
				}
				if err := p.send(ctx, fmt.Sprintf("b%d", i%3), own, data); err != nil && n%10 != 9 {
					t.Error(err)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	js := natstest.JetStream(t, s.Connect())
	st := natstest.Stream(t, js, "fab_c1_test_mail")
	got := map[string]int{}
	for seq, state := st.CachedInfo().State.FirstSeq, st.CachedInfo().State; seq <= state.LastSeq; seq++ {
		m := natstest.Must(st.GetMsg(t.Context(), seq))(t)
		items := []wire.Item{{Header: m.Header, Data: m.Data}}
		if strings.HasPrefix(m.Header.Get(wire.HeaderID), "a."+string(wire.KindFrame)) {
			items = nil
			for reader, it := wire.NewFrameReader(m.Data), (wire.Item{}); reader.Next(&it); {
				items = append(items, it)
			}
		}
		for _, it := range items {
			var i, n int
			if k, err := fmt.Sscanf(string(it.Data), "%d %d", &i, &n); k != 2 || err != nil {
				continue // the one that made the stream
			}
			got[string(it.Data)]++
			want := ""
			if n%2 == 0 {
				want = string(it.Data)
			}
			if k := it.Header.Get("K"); k != want || m.Subject != fmt.Sprintf("fab.c1.test.d.b%d.a", i%3) {
				t.Errorf("%s has the header %q and the subject %s", it.Data, k, m.Subject)
			}
		}
	}
	for i := range senders {
		for n := range each {
			if k := got[fmt.Sprintf("%d %d", i, n)]; k > 1 || k == 0 && n%10 != 9 {
				t.Errorf("%d %d is stored %d times", i, n, k)
			}
		}
	}
}

// TestTraceSurvivesARenamedHeader: a trace goes on behind a server that traced the message itself, and renamed the header.
func TestTraceSurvivesARenamedHeader(t *testing.T) {
	h := userHeader(nats.Header{renamedTraceHeader: {"00-1-2-01"}, "Nats-Msg-Id": {"x"}})
	if len(h) != 1 || len(h["traceparent"]) != 1 || h["traceparent"][0] != "00-1-2-01" {
		t.Errorf("the program gets %v", h)
	}
}

// A write that bounces during an election is stored soon after it, although nobody replies to the
// question whether the stream exists.
func TestBouncedWriteIsStoredSoonAfterAnElection(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		p := startSender(t, s, "a")
		natstest.Check(t, p.send(deadline(t), "b", nil, nil))

		for _, election := range []time.Duration{100 * time.Millisecond, 400 * time.Millisecond, time.Second} {
			time.AfterFunc(election, s.Leaderless("fab_c1_test_mail", p.Subjects.MailAll()))
			began := time.Now()
			natstest.Check(t, p.send(deadline(t), "b", nil, nil))
			if late := time.Since(began) - election; late < 0 || late > 800*time.Millisecond {
				t.Errorf("stored %v after an election of %v, want within 0.8 s", late, election)
			}
		}
	})
}
