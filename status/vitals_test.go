package status_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

func withoutInbox(c *fabric.Config) { c.Inbox.Off = true }

// reachStorageLimit makes the server refuse every write to the bucket, until undo is called.
func reachStorageLimit(s *natstest.Server) (undo func()) {
	return s.Intercept("$KV.fab_shop_production.>", func([]byte) []byte {
		return []byte(`{"error":{"code":503,"err_code":10023,"description":"insufficient resources"}}`)
	})
}

// Whatever kinds of process a fabric has, a storage limit is its only root cause, and nothing else is advised.
func TestStorageLimitIsTheOnlyCause(t *testing.T) {
	natstest.Medium(t)
	longLease := func(c *fabric.Config) { c.Lease = time.Minute }
	for name, tt := range map[string]struct {
		start func(t *testing.T, s *natstest.Server)
		after time.Duration
	}{
		"leader without an inbox": {func(t *testing.T, s *natstest.Server) { lead(t, join(t, s.Link(), "a", withoutInbox), "billing") }, 7 * time.Second},
		"coordinator with a longer lease": {func(t *testing.T, s *natstest.Server) {
			join(t, s.Link(), "a", longLease)
			lead(t, join(t, s.Link(), "b", withoutInbox), "billing")
		}, 30 * time.Second},
		"only the host of a job": {func(t *testing.T, s *natstest.Server) {
			host := join(t, s.Link(), "a", withoutInbox, func(c *fabric.Config) { c.Guest, c.Lease = true, election.JobLease })
			go electionOf(t, host, "nightly").Each(t.Context(), daily{}, func(context.Context, *election.Term, time.Time) error { return nil })
		}, election.JobLease + time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				observer := join(t, s.Link(), "web", passive)
				tt.start(t, s)
				time.Sleep(2 * time.Second)
				defer reachStorageLimit(s)()
				time.Sleep(tt.after)
				f := natstest.Must(status.Read(t.Context(), status.Config{Node: observer, Ask: time.Second}))(t)
				if len(f.Problems) == 0 || f.Problems[0].Code != status.CodeNATSStorageFull {
					t.Fatalf("the problems are %s, want the storage limit first", text(t, f.Problems))
				}
				for _, p := range f.Problems[1:] {
					if !p.Follows || p.Fix != "" {
						t.Errorf("%s is a cause or has a fix, want a consequence without one", text(t, p))
					}
				}
				exports(t, exposition(t, observer), `natsfabric_problems_by_object{code="nats_storage_full",fabric="shop/production",object="",severity="critical"} 1`)
			})
		})
	}
}

// daily is due at noon.
type daily struct{}

func (daily) Next(t time.Time) time.Time {
	return t.Add(12 * time.Hour).Truncate(24 * time.Hour).Add(12 * time.Hour)
}

// A process exports why its renewals fail, and stops when they work again.
func TestRenewalFailureIsExported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a", withoutInbox)
		undo := reachStorageLimit(s)
		time.Sleep(7 * time.Second)
		exports(t, exposition(t, node), `natsfabric_renewal_failing{code="nats_storage_full",fabric="shop/production"} 1`)
		undo()
		time.Sleep(7 * time.Second)
		if got := exposition(t, node); strings.Contains(got, "natsfabric_renewal_failing") {
			t.Errorf("after the limit was raised, the metrics are\n%s", got)
		}
	})
}

// Without a quorum the fabric cannot be read, and even a process without a lease reports why.
func TestNoQuorum(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "a")
		observer := join(t, s.Link(), "web", passive)
		defer s.Intercept("$JS.API.STREAM.MSG.GET.KV_fab_shop_production", func([]byte) []byte {
			return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
		})()
		_, err := status.Read(t.Context(), status.Config{Node: observer})
		if outage, ok := errors.AsType[*status.OutageError](err); !ok || outage.Problem.Code != status.CodeNATSNoQuorum {
			t.Errorf("Read returned %v, want an OutageError about the quorum", err)
		}
		exports(t, exposition(t, observer),
			`natsfabric_status_readable{fabric="shop/production"} 0`,
			`natsfabric_stalled{fabric="shop/production"} 1`,
			`natsfabric_problems_by_code{code="nats_no_quorum",fabric="shop/production"} 1`,
		)
	})
}

// Reads need a majority of all servers, and writes only one of the bucket's replicas. The outage says
// which of the two is missing.
func TestOutageNamesItsQuorum(t *testing.T) {
	reply := func(text string) func([]byte) []byte { return func([]byte) []byte { return []byte(text) } }
	const unavailable = `{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`
	bucket := func(leader string, silence time.Duration) string {
		return fmt.Sprintf(`{"config":{"num_replicas":3},"cluster":{"leader":%q,"replicas":[{"name":"b","active":%d},{"name":"c","active":%[2]d}]}}`,
			leader, silence)
	}
	for name, tt := range map[string]struct{ info, want string }{
		"the bucket has a leader":    {bucket("a", time.Second), "NATS has no quorum, although the bucket has a leader and stores renewals"},
		"it has none":                {bucket("", time.Second), "NATS has no quorum, so the bucket has no leader"},
		"its leader has no majority": {bucket("a", 9*time.Second), "NATS has no quorum, so the bucket has no leader"},
		"nobody describes it":        {unavailable, "NATS has no quorum"},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			observer := join(t, s.Link(), "web")
			defer s.Intercept("$JS.API.STREAM.MSG.GET.>", reply(unavailable))()
			defer s.Intercept("$JS.API.INFO", reply(unavailable))()
			defer s.Intercept("$JS.API.STREAM.INFO.>", reply(tt.info))()

			_, err := status.Read(t.Context(), status.Config{Node: observer})
			if outage, ok := errors.AsType[*status.OutageError](err); !ok || outage.Problem.Text != tt.want {
				t.Errorf("Read = %v, want the outage %q", err, tt.want)
			}
		})
	}
}

// A member whose renewals are stored, but which cannot read after a reconnect, blames the quorum of
// all servers.
func TestLapseNamesTheQuorumOfAllServers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		term := lead(t, join(t, link, "a"), "billing")
		defer s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte {
			return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
		})()
		link.Kill()

		held := fabric.Held(term.Context())
		natstest.Await(t, "the end of the lease", held.Done())
		if got, want := context.Cause(held).Error(), "a majority of all JetStream servers"; !strings.Contains(got, want) {
			t.Errorf("the term ended with %q, want a cause with %q", got, want)
		}
	})
}

// A member without an inbox sends its vitals too, and does not count the request as an invalid message.
func TestVitalsWithoutAnInbox(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a", withoutInbox)
		m := natstest.Must(status.Read(t.Context(), status.Config{Node: node, Ask: time.Second}))(t).Member("a")
		if m.Vitals == nil || m.Vitals.Lease != fabric.DefaultLease.Milliseconds() || m.Silent || node.Stats().Invalid != 0 {
			t.Errorf("the member is %s with the counters %+v, want its vitals and no invalid message", text(t, m), node.Stats())
		}
	})
}

// Problems that only a member's vitals show are exported like all others.
func TestFullInboxIsExported(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "slow", func(c *fabric.Config) { c.Inbox.Messages = 1 })
		sender := join(t, s.Link(), "sender")
		natstest.Check(t, sender.Send(t.Context(), "slow", nil))
		time.Sleep(time.Second)
		exports(t, exposition(t, sender), `natsfabric_problems_by_object{code="inbox_full",fabric="shop/production",object="slow",severity="warning"} 1`)
	})
}

// The limit of an account is a storage limit too, although the server refuses the writes with another error.
func TestAccountStorageLimit(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		defer s.Intercept("$KV.fab_shop_production.>", func([]byte) []byte {
			return []byte(`{"error":{"code":400,"err_code":10002,"description":"resource limits exceeded for account"}}`)
		})()
		time.Sleep(7 * time.Second)
		exports(t, exposition(t, node), `natsfabric_problems_by_code{code="nats_storage_full",fabric="shop/production"} 1`)
	})
}
