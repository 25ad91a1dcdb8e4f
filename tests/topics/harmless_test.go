package topics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

var subjects = wire.NewSubjects("t", fabric.DefaultEnv, "publisher")

func TestLeaveWhilePublishingCausesNoAlarm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber, publisher := joinServer(t, s, "subscriber"), joinServer(t, s, "publisher")
		subscriber.subscribe("prices")
		var publishing sync.WaitGroup
		publishing.Go(func() {
			for publisher.Publish(t.Context(), "prices", nil) == nil {
				time.Sleep(10 * time.Millisecond)
			}
		})
		time.Sleep(1500 * time.Millisecond)

		began := time.Now()
		natstest.Check(t, publisher.Leave(t.Context()))
		if took := time.Since(began); took > 50*time.Millisecond {
			t.Errorf("Leave took %v, want no wait", took)
		}
		publishing.Wait()
		time.Sleep(silenceTime)

		subscriber.expectMissed()
	})
}

// The publisher says goodbye while the node has no topic, and so gets no reports.
func TestNodeWithoutTopicsGetsNoReports(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber, publisher := joinServer(t, s, "subscriber"), joinServer(t, s, "publisher")
		topic := natstest.Must(subscriber.JoinTopic(t.Context(), "prices"))(t)
		ctx, stopHandling := context.WithCancel(t.Context())
		subscriber.background(func(context.Context) {
			subscriber.HandleTopic(ctx, "orders", 1, func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil })
		})
		time.Sleep(time.Second)
		publisher.publish("prices")
		time.Sleep(time.Second)

		topic.Leave()
		stopHandling()
		time.Sleep(time.Second)
		_, err := s.Connect().Request(subjects.TopicReports(), nil, time.Second)
		if !errors.Is(err, nats.ErrNoResponders) {
			t.Errorf("a request to the subject of the reports = %v, want no responders", err)
		}

		nodetest.Leave(t, publisher.Node)
		subscriber.subscribe("prices")
		time.Sleep(silenceTime)
		subscriber.expectMissed()
	})
}

// withUsers gives the users publisher and subscriber the printed permissions of members, as narrow
// changes them. It returns the setting with which a node logs in.
func withUsers(t *testing.T, s *natstest.Server, narrow func([]string) []string) func(*fabric.Config) {
	s.Stop()
	s.Tune(func(o *server.Options) {
		o.NoAuthUser = "admin"
		o.Users = []*server.User{{Username: "admin", Password: "admin"}}
		for _, pid := range []fabric.PID{"publisher", "subscriber"} {
			scope := fabric.Scope{Role: fabric.RoleMember, Topics: []string{"prices"}}
			p := natstest.Must(nodetest.Config("", pid).Permissions(scope))(t).All()
			o.Users = append(o.Users, &server.User{Username: string(pid), Password: "test", Permissions: &server.Permissions{
				Publish:   &server.SubjectPermission{Allow: narrow(p.Publish)},
				Subscribe: &server.SubjectPermission{Allow: narrow(p.Subscribe)},
			}})
		}
	})
	s.Start()

	return func(c *fabric.Config) {
		c.Role = fabric.RoleMember
		c.NATS = append(c.NATS, nats.UserInfo(string(c.PID), "test"))
	}
}

func TestPrintedPermissionsAllowReports(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		login := withUsers(t, s, slices.Clone)
		joinServer(t, s, "admin")
		publisher, subscriber := joinServer(t, s, "publisher", login), joinServer(t, s, "subscriber", login)
		subscriber.subscribe("prices")

		publisher.publish("prices")
		time.Sleep(10 * time.Millisecond)
		nodetest.CheckNoViolations(t, s)
		publisher.link.Sever()
		time.Sleep(silenceTime)

		subscriber.expectMissed(anyTopics)
	})
}

func TestTopicsWorkWithoutPermissionForReports(t *testing.T) {
	for _, connection := range []string{"own", "borrowed"} {
		t.Run(connection, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				login := withUsers(t, s, func(allowed []string) []string {
					isClassX := func(subject string) bool { return strings.HasPrefix(subject, subjects.Prefix+"x.") }
					return append(slices.DeleteFunc(allowed, isClassX), subjects.Prefix+"x.*.*.bucket")
				})
				borrow := func(c *fabric.Config) {
					if connection == "borrowed" {
						quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
						c.Conn = natstest.Dial(t, "", append(c.NATS, quiet, nats.CustomInboxPrefix(fabric.InboxPrefix(c.Cluster, "", c.PID)))...)
						c.NATS = nil
					}
				}
				admin := joinServer(t, s, "admin")
				publisher, subscriber := joinServer(t, s, "publisher", login, borrow), joinServer(t, s, "subscriber", login, borrow)
				admin.subscribe("prices")
				subscriber.subscribe("prices")

				const count = 15
				for range count {
					publisher.publish("prices")
					time.Sleep(time.Second)
				}

				natstest.Check(t, publisher.Flush(t.Context()))
				if got := subscriber.Stats().Received; got != count {
					t.Errorf("the subscriber got %d messages, want %d", got, count)
				}
				for _, m := range []*member{publisher, subscriber} {
					if got := m.countWarnings("may not notice lost messages"); got != 1 {
						t.Errorf("%s got %d warnings about the reports, want 1", m.PID(), got)
					}
				}
				if got := strings.Count(s.Logs(), fmt.Sprintf("%q", subjects.TopicReports())); got != 1 {
					t.Errorf("the server has logged %d refused reports, want 1", got)
				}
				admin.expectMissed()
				subscriber.expectMissed()
			})
		})
	}
}

func TestPlainSubscriberGetsOnlyTheMessages(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		publisher := joinServer(t, s, "publisher")
		var plain, other atomic.Int64
		natstest.Subscribe(t, s.Connect(), subjects.Prefix+wire.ClassTopic+">", func(m *nats.Msg) {
			if len(m.Header) == 0 && string(m.Data) == "apples" {
				plain.Add(1)
			} else {
				other.Add(1)
			}
		})

		natstest.Check(t, publisher.Publish(t.Context(), "prices", []byte("apples")))
		time.Sleep(noticeTime)

		if plain.Load() != 1 || other.Load() != 0 {
			t.Errorf("got %d plain messages and %d others, want 1 and 0", plain.Load(), other.Load())
		}
	})
}

func TestMalformedReportIsInvalid(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		subscriber := joinServer(t, s, "subscriber")
		subscriber.subscribe("prices")

		natstest.Publish(t, s.Connect(), subjects.TopicReports(), []byte("short"))
		time.Sleep(silenceTime)

		if got := subscriber.Stats().Invalid; got != 1 {
			t.Errorf("Stats.Invalid = %d, want 1", got)
		}
		subscriber.expectMissed()
	})
}
