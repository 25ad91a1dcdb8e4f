package election_test

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// After an outage, a term can begin before the stream's connection is back.
func TestFenceStreamWaitsForItsConnection(t *testing.T) {
	for name, tt := range map[string]struct {
		bufferSize int
		fault      func(*natstest.Link)
	}{
		"broken":                {-1, (*natstest.Link).Sever},
		"broken, with a buffer": {nats.DefaultReconnectBufSize, (*natstest.Link).Sever},
		"silent":                {-1, (*natstest.Link).Cut},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			js, stream := createOrdersStream(t, s.Connect(append(link.Options(), nats.ReconnectBufSize(tt.bufferSize))...))
			var warnings atomic.Int32
			logger := natstest.OnLog(func(r slog.Record) {
				if r.Level == slog.LevelWarn {
					warnings.Add(1)
				}
			})
			term := campaign(t, elect(t, join(t, s, "a"), election.Config{Name: "relay", Logger: logger}))
			defer resign(t, term)
			tt.fault(link)
			time.Sleep(100 * time.Millisecond)
			time.AfterFunc(15*time.Second, link.Heal)

			publish(t, fence(t, js, term), "1")
			wantOrders(t, stream, 1)
			if got := warnings.Load(); got != 1 {
				t.Errorf("the wait has logged %d warnings, want 1", got)
			}
		})
	}
}

func TestFenceStreamWaitsForTheLeaderOfItsStream(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		createOrdersStream(t, s.Connect())
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)

		// Every second request fails, so both the read of the settings and that of the fence do.
		nc := s.Connect()
		requests := 0
		natstest.Subscribe(t, nc, "flaky.>", func(m *nats.Msg) {
			requests++
			if requests%2 == 1 {
				m.Respond(fmt.Appendf(nil, `{"error":{"code":503,"err_code":%d}}`, jsapi.Unavailable))
				return
			}
			nc.PublishRequest(strings.Replace(m.Subject, "flaky", "$JS.API", 1), m.Reply, m.Data)
		})
		fence(t, natstest.Must(jetstream.NewWithAPIPrefix(nc, "flaky"))(t), term)
	})
}

func TestFenceStreamStopsWaitingWhenTheTermEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		js, _ := createOrdersStream(t, s.Connect(link.Options()...))
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		link.Sever()
		result := natstest.Go(func() error {
			_, err := election.FenceStream(contextWithoutDeadline(t), js, term, "ORDERS", fenceSubject)
			return err
		})
		time.Sleep(time.Second)
		resign(t, term)

		if err := natstest.Await(t, "FenceStream", result); !errors.Is(err, election.ErrFenced) {
			t.Errorf("FenceStream = %v, want ErrFenced", err)
		}
	})
}

// The publisher must ask the server about a subject that the stream did not have at first.
func TestPublishToANewSubjectWaitsForItsConnection(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		js, _ := createOrdersStream(t, s.Connect(append(link.Options(), nats.ReconnectBufSize(-1))...))
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)
		p := fence(t, js, term)
		createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.Subjects = append(c.Subjects, "refunds") })
		link.Sever()
		time.Sleep(100 * time.Millisecond)
		time.AfterFunc(time.Second, link.Heal)

		if _, err := p.Publish(within(t, time.Minute), "refunds", nil); err != nil {
			t.Errorf("Publish = %v, want nil", err)
		}
	})
}

// The server does not reply to a request that it refuses, so that looks like an outage.
func TestFencedStreamNamesAMissingPermission(t *testing.T) {
	for _, subject := range []string{"$JS.API.STREAM.INFO.ORDERS", "$JS.API.STREAM.MSG.GET.ORDERS", fenceSubject, "orders.new"} {
		natstest.RunBubble(t, subject, func(t *testing.T, s *natstest.Server) {
			s.Stop()
			s.Tune(func(o *server.Options) {
				denied := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{subject}}}
				o.Users = []*server.User{{Username: "admin"}, {Username: "relay", Password: "pw", Permissions: denied}}
				o.NoAuthUser = "admin"
			})
			s.Start()
			createOrdersStream(t, s.Connect())
			js := natstest.JetStream(t, s.Connect(nats.UserInfo("relay", "pw")))
			term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
			defer resign(t, term)

			ctx := within(t, time.Minute)
			p, err := election.FenceStream(ctx, js, term, "ORDERS", fenceSubject)
			if err == nil {
				_, err = p.Publish(ctx, "orders.new", nil)
			}
			if denied, ok := errors.AsType[*fabric.PermissionError](err); !ok || denied.Subject != subject {
				t.Errorf("got %v, want a PermissionError for %s", err, subject)
			}
			if ctx.Err() != nil {
				t.Error("the call has retried until its deadline")
			}
		})
	}
}
