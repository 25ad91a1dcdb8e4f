package fabric_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestRepair spoils settings of a bucket that is in use. Join refuses it and names
// one; Repair puts them right under the members, and what they hold stays held.
func TestRepair(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		await(t, a, "a")
		inc := a.Incarnation()
		js := natstest.JetStream(t, s.Connect())
		st := natstest.Stream(t, js, "KV_fab_c_production")
		bad := st.CachedInfo().Config
		bad.AllowDirect, bad.Discard, bad.RePublish = true, jetstream.DiscardOld, nil
		bad.Metadata = map[string]string{"theirs": "stays"}
		natstest.UpdateStream(t, js, bad)
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		want := []string{"allow_direct", "discard", "republish"}
		if _, err := fabric.Join(within(t, time.Minute), cfg); !errors.Is(err, fabric.ErrBucket) {
			t.Errorf("Join = %v, want ErrBucket", err)
		}
		for _, dry := range []bool{true, false} {
			changes, err := fabric.Repair(within(t, time.Minute), cfg, 0, dry)
			var got []string
			for _, c := range changes {
				got = append(got, c.Field)
			}
			slices.Sort(got)
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("Repair (dry %v) = %v, %v, want %v", dry, changes, err, want)
			}
		}
		if changes, err := fabric.Repair(within(t, time.Minute), cfg, 1, false); err != nil || len(changes) != 0 {
			t.Errorf("Repair of a good bucket = %v, %v", changes, err)
		}
		if st, err := js.Stream(t.Context(), "KV_fab_c_production"); err != nil || st.CachedInfo().Config.Metadata["theirs"] != "stays" {
			t.Errorf("what is not the fabric's was changed: %v, %v", st, err)
		}
		b := join(t, s, "b")
		await(t, a, "a", "b")
		await(t, b, "a", "b")
		if a.Incarnation() != inc {
			t.Errorf("a has incarnation %d, had %d", a.Incarnation(), inc)
		}
		// A single server cannot keep three.
		if _, err := fabric.Repair(within(t, time.Minute), cfg, 3, false); err == nil {
			t.Error("three copies on one server")
		}
		if _, err := fabric.Repair(within(t, time.Minute), cfg, 6, false); !errors.Is(err, fabric.ErrConfig) {
			t.Errorf("six copies: %v, want ErrConfig", err)
		}
	})
}

// TestLoginOfAdmins: the functions for administrators find the server and the credentials as Join does.
func TestLoginOfAdmins(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		noLogin := errors.New("no login")
		cfg := fabric.Config{
			Cluster: "c", NATS: s.Link().Options(),
			Login: func(c fabric.Config) (fabric.Config, error) { return c, noLogin },
		}
		ctx := within(t, time.Minute)
		for name, f := range map[string]func() error{
			"Repair":          func() error { _, err := fabric.Repair(ctx, cfg, 0, true); return err },
			"RenewMail":       func() error { _, err := fabric.RenewMail(ctx, cfg, true); return err },
			"Record":          func() error { return fabric.Record(ctx, cfg, 0) },
			"CreateMailboxes": func() error { return fabric.CreateMailboxes(ctx, cfg, "a") },
			"RemoveMailboxes": func() error { return fabric.RemoveMailboxes(ctx, cfg, "a") },
			"Raise":           func() error { return fabric.Raise(ctx, cfg, 2, true) },
			"Lengthen":        func() error { return fabric.Lengthen(ctx, cfg, time.Minute, true) },
		} {
			if err := f(); !errors.Is(err, noLogin) {
				t.Errorf("%s = %v, want the error of Login", name, err)
			}
		}
	})
}

// An admin's connection is lost for a while. Raise goes on when it is back.
func TestRaiseWaitsForTheConnection(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "a")
		link := s.Link()
		time.AfterFunc(time.Second, link.Sever)
		time.AfterFunc(20*time.Second, link.Heal)
		natstest.Check(t, fabric.Raise(within(t, time.Minute), fabric.Config{Cluster: "c", NATS: link.Options()}, 3, false))
	})
}
