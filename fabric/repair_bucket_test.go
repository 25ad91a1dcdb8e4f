package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// RaiseTokens keeps the fabric's lease, ends a term with a low token, and can be repeated.
func TestRaiseTokens(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const lease = 8 * time.Second
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options(), Lease: time.Minute}
		lead := func(node *fabric.Node) *election.Term {
			e := natstest.Must(election.New(node, election.Config{Name: "billing"}))(t)
			return natstest.Must(e.Campaign(within(t, time.Minute)))(t)
		}
		if _, err := fabric.RaiseTokens(within(t, time.Minute), cfg, 1, false); err == nil {
			t.Fatal("RaiseTokens has created a fabric")
		}

		early := lead(join(t, s, "a", func(c *fabric.Config) { c.Lease = lease }))
		minToken := early.Token() + 1500
		if _, err := fabric.RaiseTokens(t.Context(), cfg, uint64(time.Now().AddDate(30, 0, 0).UnixNano()), false); !errors.Is(err, fabric.ErrConfig) {
			t.Errorf("with a time in nanoseconds: %v, want ErrConfig", err)
		}
		natstest.Must(fabric.RaiseTokens(t.Context(), cfg, minToken, true))(t)
		if !early.Valid() {
			t.Error("a refusal or a dry run has ended the term")
		}

		if _, err := fabric.RaiseTokens(within(t, lease/2), cfg, minToken, false); err == nil {
			t.Error("RaiseTokens has not waited for one lease")
		}
		natstest.Must(fabric.RaiseTokens(within(t, time.Minute), cfg, minToken, false))(t)
		if early.Valid() {
			t.Error("the term with a low token is still valid")
		}

		b := join(t, s, "b")
		term := lead(b)
		natstest.Must(fabric.RaiseTokens(within(t, time.Second), cfg, minToken, false))(t)
		if term.Token() <= minToken || !term.Valid() {
			t.Errorf("token %d, valid: %t; want a valid one above %d", term.Token(), term.Valid(), minToken)
		}
		if got := inside.Host(b).Session.Bucket().MaxLease(); got != lease {
			t.Errorf("the longest lease is %v, want %v", got, lease)
		}
	})
}
