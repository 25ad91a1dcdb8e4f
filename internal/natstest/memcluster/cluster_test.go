package memcluster

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// createOrders creates a replicated stream with one message, and makes server 0 lead everything.
func createOrders(t *testing.T, c *Cluster) jetstream.JetStream {
	t.Helper()
	js := natstest.JetStream(t, c.Connect(1))
	natstest.CreateStream(t, js, jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"orders"}, Replicas: Size, MaxAge: time.Hour, AllowMsgTTL: true,
	})
	natstest.Must(js.Publish(t.Context(), "orders", nil))(t)
	c.MoveLeaders(0)
	return js
}

func storedOrders(t *testing.T, js jetstream.JetStream) uint64 {
	t.Helper()
	return natstest.Stream(t, js, "ORDERS").CachedInfo().State.Msgs
}

func TestDelayAppliesBetweenServers(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		natstest.Subscribe(t, c.Connect(0), "echo", func(m *nats.Msg) { m.Respond(nil) })
		near, far := c.Connect(0), c.Connect(2)
		time.Sleep(time.Second) // until all servers know of the subscription
		c.Delay(10 * time.Millisecond)

		for nc, want := range map[*nats.Conn]time.Duration{near: 0, far: 20 * time.Millisecond} {
			began := time.Now()
			natstest.Request(t, nc, "echo", nil)
			if got := time.Since(began); got != want {
				t.Errorf("a request from %s took %v, want %v", nc.ConnectedServerName(), got, want)
			}
		}
	})
}

func TestLeadersMove(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		createOrders(t, c)
		leaders := func() [2]int { return [2]int{c.LeaderOf("ORDERS"), c.MetaLeader()} }

		c.MoveLeaders(2)
		if got := leaders(); got != [2]int{2, 2} {
			t.Fatalf("the stream and the metadata are led by %v, want both by server 2", got)
		}

		c.StepDownStreams()
		c.AwaitReady()
		if got := leaders(); got[0] == 2 || got[1] != 2 {
			t.Errorf("the stream and the metadata are led by %v, want only the stream moved from 2", got)
		}

		c.StepDownMeta()
		c.AwaitReady()
		if got := c.MetaLeader(); got == 2 {
			t.Errorf("the metadata is still led by server %d", got)
		}
	})
}

// Each way to end a server differs in what its clients and the other servers notice.
func TestServerEndsAndComesBack(t *testing.T) {
	natstest.Medium(t)
	type outcome struct{ notified, closed, handedOver bool }
	for name, row := range map[string]struct {
		end  func(*Cluster, int)
		want outcome
	}{
		"Stop":     {end: (*Cluster).Stop, want: outcome{closed: true, handedOver: true}},
		"LameDuck": {end: (*Cluster).LameDuck, want: outcome{notified: true, closed: true, handedOver: true}},
		"Kill":     {end: (*Cluster).Kill, want: outcome{closed: true}},
		"PowerOff": {end: (*Cluster).PowerOff, want: outcome{}},
	} {
		t.Run(name, func(t *testing.T) {
			Bubble(t, func(t *testing.T, c *Cluster) {
				js := createOrders(t, c)
				link, notices := c.Link(0), make(chan struct{}, 1)
				options := append(natstest.FastOptions(), nats.LameDuckModeHandler(func(*nats.Conn) { notices <- struct{}{} }))
				client := natstest.Must(nats.Connect(URLs, append(options, link.Options()...)...))(t)
				defer client.Close()

				row.end(c, 0)
				time.Sleep(900 * time.Millisecond) // less than an election or the client's pings need
				got := outcome{notified: len(notices) > 0, closed: link.Server() != 0, handedOver: c.LeaderOf("ORDERS") > 0}
				if got != row.want {
					t.Errorf("got %+v, want %+v", got, row.want)
				}

				c.AwaitReady()
				natstest.Eventually(t, "the client to move to server 1", func() bool { return link.Server() == 1 })
				natstest.Must(js.Publish(t.Context(), "orders", nil))(t)

				c.Start(0)
				c.AwaitReady()
				c.MoveLeaders(0)
				if got := storedOrders(t, js); got != 2 {
					t.Errorf("the restarted server has %d messages, want 2", got)
				}
			})
		})
	}
}

// The server would otherwise sleep 50 ms for the waiting pull request, with the lock that the
// creation of a consumer needs.
func TestStopDoesNotBlockFakeTime(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		js := createOrders(t, c)
		config := jetstream.ConsumerConfig{Durable: "waiting", DeliverPolicy: jetstream.DeliverNewPolicy}
		waiting := natstest.Must(js.CreateConsumer(t.Context(), "ORDERS", config))(t)
		c.MoveLeaders(0)
		batch := natstest.Must(waiting.Fetch(1, jetstream.FetchMaxWait(5*time.Second)))(t)
		time.Sleep(time.Second)

		created := natstest.Go(func() error {
			_, err := js.CreateConsumer(natstest.Within(t, time.Second), "ORDERS", jetstream.ConsumerConfig{Durable: "new"})
			return err
		})
		began := time.Now()
		c.Stop(0)
		if took := time.Since(began); took >= 50*time.Millisecond {
			t.Errorf("Stop took %v, want less than that sleep", took)
		}
		<-created
		<-batch.Messages()
	})
}

func TestNewLeaderExpiresOnlyWhatIsDue(t *testing.T) {
	natstest.Medium(t)
	Bubble(t, func(t *testing.T, c *Cluster) {
		js := createOrders(t, c)
		short := natstest.Must(js.Publish(t.Context(), "orders", nil, jetstream.WithMsgTTL(5*time.Second)))(t)

		c.MoveLeaders(1)
		time.Sleep(10 * time.Second)
		_, err := natstest.Stream(t, js, "ORDERS").GetMsg(t.Context(), short.Sequence)
		if !errors.Is(err, jetstream.ErrMsgNotFound) {
			t.Errorf("reading the message with a TTL of 5 s: got error %v, want ErrMsgNotFound", err)
		}
		if got := storedOrders(t, js); got != 1 {
			t.Errorf("the stream has %d messages, want the one that may stay for an hour", got)
		}
	})
}
