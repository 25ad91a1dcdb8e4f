package election_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// hubClient returns a client whose requests have no responder until linkHub is called.
func hubClient(t *testing.T, nc *nats.Conn) jetstream.JetStream {
	return natstest.Must(jetstream.NewWithAPIPrefix(nc, "hub"))(t)
}

// linkHub relays the requests of a hubClient to the server's own JetStream.
func linkHub(t *testing.T, s *natstest.Server) (relay *nats.Conn) {
	nc := s.Connect()
	natstest.Subscribe(t, nc, "hub.>", func(m *nats.Msg) {
		nc.PublishRequest(strings.Replace(m.Subject, "hub", "$JS.API", 1), m.Reply, m.Data)
	})
	return nc
}

// fencingWork returns a leader's function that ends with nil once it has fenced the stream.
func fencingWork(js jetstream.JetStream) func(context.Context, *election.Term) error {
	return func(ctx context.Context, term *election.Term) error {
		_, err := election.FenceStream(ctx, js, term, "ORDERS", fenceSubject)
		return err
	}
}

func TestFenceStreamWithAWrongDomainHandsOver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		createOrdersStream(t, s.Connect())
		wrong := natstest.Must(jetstream.NewWithDomain(s.Connect(), "typo"))(t)
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		result := startLead(ctx, a, fencingWork(wrong))
		time.Sleep(time.Second)

		defer resign(t, campaign(t, b))
		if got := time.Since(began); got < 30*time.Second || got > 31*time.Second {
			t.Errorf("the other candidate led after %v, want 30 to 31 s", got)
		}
		cancel()
		if err := natstest.Await(t, "Lead", result); !errors.Is(err, context.Canceled) {
			t.Errorf("Lead = %v, want it to campaign until it is canceled", err)
		}
	})
}

// A link to another domain that is down looks like a wrong domain.
func TestWorkOutlastsAStreamWithoutResponders(t *testing.T) {
	natstest.Medium(t)
	type work = func(context.Context, *election.Term) error
	for name, tt := range map[string]struct {
		run          func(context.Context, *election.Election, work) error
		wantReported bool
	}{
		"Lead": {
			run:          func(ctx context.Context, e *election.Election, f work) error { return e.Lead(ctx, f) },
			wantReported: true,
		},
		"Once": {run: func(ctx context.Context, e *election.Election, f work) error {
			_, err := e.Once(ctx, time.Hour, f)
			return err
		}},
		"RunNow": {run: func(ctx context.Context, e *election.Election, f work) error {
			_, err := e.RunNow(ctx, f)
			return err
		}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			createOrdersStream(t, s.Connect())
			node, js := join(t, s, "a"), hubClient(t, s.Connect())
			e := electionWithGrace(t, node, 0)
			result := natstest.Go(func() error { return tt.run(t.Context(), e, fencingWork(js)) })
			time.Sleep(3 * time.Minute)

			problems := natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t).Problems
			if got := len(problems) == 1 && problems[0].Code == status.CodeLeaderFailing; got != tt.wantReported {
				t.Errorf("status shows %v; want leader_failing: %v", problems, tt.wantReported)
			}
			linkHub(t, s)
			if err := natstest.Await(t, name, result); err != nil {
				t.Errorf("%s = %v, want nil once the stream is back", name, err)
			}
		})
	}
}

func TestFenceStreamHandsARunOverOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node, js := join(t, s, "a"), hubClient(t, s.Connect())
		job := natstest.Must(election.New(node, election.Config{Name: "report", Attempts: 2}))(t)
		var handedOver []bool
		job.Once(within(t, 5*time.Minute), time.Hour, func(ctx context.Context, term *election.Term) error {
			ctx, cancel := context.WithTimeout(ctx, 40*time.Second)
			defer cancel()
			err := fencingWork(js)(ctx, term)
			handedOver = append(handedOver, errors.Is(err, election.ErrHandOver))
			return err
		})

		// The run starts, is resumed, and is retried.
		if want := []bool{true, false, false}; !slices.Equal(handedOver, want) {
			t.Errorf("the attempts were handed over: %v, want %v", handedOver, want)
		}
		problems := natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t).Problems
		if len(problems) != 1 || problems[0].Code != status.CodeJobFailed {
			t.Errorf("status shows %v, want job_failed", problems)
		}
	})
}

func TestRunMovesToAHostThatReachesTheFencedStream(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		createOrdersStream(t, s.Connect())
		a, b := electionWithGrace(t, join(t, s, "a"), 0), electionWithGrace(t, join(t, s, "b"), 0)
		ctx, unlinked := within(t, 2*time.Minute), hubClient(t, s.Connect())
		first := natstest.Go(func() error {
			_, err := a.Once(ctx, time.Hour, fencingWork(unlinked))
			return err
		})
		time.Sleep(time.Second)

		run := natstest.Must(b.Once(ctx, time.Hour, fencingWork(natstest.JetStream(t, s.Connect()))))(t)
		if run.PID != "b" || run.Continues.IsZero() {
			t.Errorf("the run is %+v, want b to have resumed it", run)
		}
		natstest.Await(t, "the first host's Once", first)
	})
}

func TestFenceStreamCountsOnlyConsecutiveNoResponders(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		createOrdersStream(t, s.Connect())
		link := s.Link()
		js := hubClient(t, s.Connect(append(link.Options(), nats.ReconnectBufSize(-1))...))
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)
		result := natstest.Go(func() error { return fencingWork(js)(t.Context(), term) })

		time.Sleep(20 * time.Second)
		link.Sever()
		time.Sleep(40 * time.Second)
		link.Heal()
		time.Sleep(20 * time.Second)
		linkHub(t, s)
		if err := natstest.Await(t, "FenceStream", result); err != nil {
			t.Errorf("FenceStream = %v, want nil", err)
		}
	})
}

func TestFenceStreamSaysThatItHasHandedOver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)

		err := fencingWork(hubClient(t, s.Connect()))(within(t, time.Minute), term)
		for _, want := range []error{election.ErrFenced, election.ErrHandOver, nats.ErrNoResponders} {
			if !errors.Is(err, want) {
				t.Errorf("FenceStream = %v, want it to wrap %v", err, want)
			}
		}
	})
}

// A stream that was fenced once is no mistake in the settings, so its outage does not end the term.
func TestPublishKeepsItsTermWithoutResponders(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		createOrdersStream(t, s.Connect())
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)
		relay := linkHub(t, s)
		p := fence(t, hubClient(t, s.Connect()), term)
		relay.Close()

		// The publisher has to ask the server about a subject that it does not know.
		if _, err := p.Publish(within(t, time.Minute), "refunds", nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Publish = %v, want it to wait until its deadline", err)
		}
	})
}
