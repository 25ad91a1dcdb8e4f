package consume

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A member leaves while its handler runs, and then the last one leaves too. The group's cursors must
// stay until that handler has returned, or its process is gone.
func TestDeleteAndResetWaitForStragglers(t *testing.T) {
	natstest.Long(t)
	calls := map[string]func(context.Context, *fabric.Node) error{
		"DeleteGroup": func(ctx context.Context, node *fabric.Node) error { return DeleteGroup(ctx, node, Config{Group: "g"}) },
		"ResetGroup": func(ctx context.Context, node *fabric.Node) error {
			_, err := ResetGroup(ctx, node, Config{Group: "g"})
			return err
		},
	}
	for name, call := range calls {
		for _, tt := range []struct {
			output string
			cutOff bool
		}{{"without output", false}, {"atomic", false}, {"without output", true}} {
			natstest.RunBubble(t, fmt.Sprintf("%s/%s/cut off=%v", name, tt.output, tt.cutOff), func(t *testing.T, s *natstest.Server) {
				b := newFixture(t, s)
				cfg, bill := b.billing(tt.output)
				h, release := b.uncancelable(bill)
				a := b.member("a", cfg)
				ctx, leave := context.WithCancel(t.Context())
				handled := natstest.Go(func() error { return a.Handle(ctx, h) })
				defer func() {
					release()
					<-handled
				}()

				b.send("ada")
				time.Sleep(time.Second)
				other := b.join("b", cfg, h) // a member that is alone waits for its handlers
				leave()
				time.Sleep(2 * time.Second)
				other.stop()

				operator := b.node("operator")
				if members := natstest.Must(ListGroups(t.Context(), operator))(t)[0].Members; len(members) > 0 {
					t.Fatalf("the group has the members %v, want none", members)
				}
				if err := call(natstest.Within(t, 3*time.Second), operator); !errors.Is(err, ErrInUse) {
					t.Fatalf("while the handler runs: got %v, want %v", err, ErrInUse)
				}

				end := release
				if tt.cutOff {
					end = a.link.Cut
					defer a.link.Heal()
				}
				time.AfterFunc(time.Second, end)
				natstest.Check(t, call(natstest.Within(t, time.Minute), operator))
			})
		}
	}
}

// The operator's node is a member while it waits. It leaves in the background if NATS is unreachable
// when the caller gives up.
func TestResetReturnsAtItsDeadlineInAnOutage(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := newFixture(t, s)
		cfg, bill := b.billing("without output")
		h, release := b.uncancelable(bill)
		ctx, leave := context.WithCancel(t.Context())
		a := b.member("a", cfg)
		handled := natstest.Go(func() error { return a.Handle(ctx, h) })
		b.send("ada")
		time.Sleep(time.Second)
		other := b.join("b", cfg, h)
		leave()
		time.Sleep(2 * time.Second)
		other.stop()

		link := s.Link()
		operator := b.nodeOn(link, "operator")
		time.AfterFunc(1500*time.Millisecond, link.Cut)
		began := time.Now()
		_, err := ResetGroup(natstest.Within(t, 2*time.Second), operator, Config{Group: "g"})
		if took := time.Since(began); !errors.Is(err, ErrInUse) || took > 2500*time.Millisecond {
			t.Errorf("ResetGroup = %v after %v, want %v soon after 2s", err, took, ErrInUse)
		}

		link.Heal()
		release()
		<-handled
		time.Sleep(10 * time.Second)
		natstest.Must(ResetGroup(natstest.Within(t, time.Minute), operator, Config{Group: "g"}))(t)
	})
}
