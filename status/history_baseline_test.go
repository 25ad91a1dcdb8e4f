package status_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/status"
)

// overflowHistory makes the recorder discard all earlier records, and returns a moment after that.
func overflowHistory(t *testing.T, s *natstest.Server) time.Time {
	t.Helper()
	time.Sleep(10 * time.Second)
	nc := s.Connect()
	js := natstest.JetStream(t, nc)
	cfg := natstest.Stream(t, js, "fab_shop_production_history").CachedInfo().Config
	for _, limit := range []int64{1, -1} {
		cfg.MaxMsgs = limit
		natstest.UpdateStream(t, js, cfg)
	}

	natstest.Request(t, nc, "$KV.fab_shop_production."+bucketkey.PIDClaim("guest"), []byte("{}"))
	time.Sleep(10 * time.Second)
	return time.Now().Add(-time.Second)
}

func TestAtWithAFullHistory(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		c := newTestFabric(t, s, "a")
		cfg := c.connectionOnlyConfig()
		lead(t, c.members["a"], "stable")
		changing := lead(t, c.members["a"], "changing")
		began := time.Now()
		moment := overflowHistory(t, s)

		f := natstest.Must(status.At(t.Context(), moment, cfg))(t)
		if len(f.Members) != 1 || len(f.Members[0].Leads) != 2 || len(f.Members[0].Holds) != 1 || len(f.Unread) > 0 {
			t.Errorf("got %s, want a member with two terms and a share", text(t, f))
		}
		if _, err := status.At(t.Context(), began.Add(time.Second), cfg); !errors.Is(err, status.ErrNoHistory) {
			t.Errorf("before the oldest record: %v, want ErrNoHistory", err)
		}

		later := lead(t, c.join("b"), "later")
		time.Sleep(10 * time.Second)
		natstest.Check(t, errors.Join(changing.Resign(t.Context()), later.Resign(t.Context())))
		time.Sleep(10 * time.Second)

		f = natstest.Must(status.At(t.Context(), moment, cfg))(t)
		var unknown []string
		for _, u := range f.Unread {
			unknown = append(unknown, u.Part)
		}
		want := []string{"election changing", "group crawl", "members"}
		if !slices.Equal(unknown, want) || len(f.Elections) != 1 || f.Elections[0].PID != "a" || len(f.Problems) > 0 {
			t.Errorf("got %s, want the leader of stable, no problem, and %q unknown", text(t, f), want)
		}
	})
}

// The view in the bucket still lists the last member, also after its PID claim has expired.
func TestFullHistoryRevivesNoMember(t *testing.T) {
	natstest.Gate(t)
	for _, since := range []time.Duration{time.Second, 61 * time.Minute} {
		natstest.RunBubble(t, since.String(), func(t *testing.T, s *natstest.Server) {
			c := newTestFabric(t, s, "a")
			time.Sleep(10 * time.Second)
			c.leave("a")
			time.Sleep(since)

			f := natstest.Must(status.At(t.Context(), overflowHistory(t, s), c.connectionOnlyConfig()))(t)
			if len(f.Members) > 0 || len(f.Problems) > 0 {
				t.Errorf("got %s, want no members and no problems", text(t, f))
			}
		})
	}
}

// An old fabric has both a full history and many deleted names.
func TestFullHistoryCostsNoRequestPerName(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const names = 200
		c := newTestFabric(t, s, "a")
		for i := range names {
			e := natstest.Must(election.New(c.members["a"], election.Config{Name: fmt.Sprint("e", i)}))(t)
			term := natstest.Must(e.Campaign(t.Context()))(t)
			natstest.Check(t, errors.Join(term.Resign(t.Context()), e.Delete(t.Context())))
		}
		lead(t, c.members["a"], "stable")
		moment := overflowHistory(t, s)

		cfg := c.connectionOnlyConfig()
		f := natstest.Must(status.At(t.Context(), moment, cfg))(t)
		if requests := cfg.Conn.Stats().OutMsgs; requests > names/4 || len(f.Elections) != 1 {
			t.Errorf("%d requests found %d elections, want at most %d for one", requests, len(f.Elections), names/4)
		}
	})
}
