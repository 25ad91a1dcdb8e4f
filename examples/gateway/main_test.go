package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// away is long enough for a lease to expire.
const away = 2 * fabric.DefaultLease

func TestClientsGetEveryMessageOnceAndInOrder(t *testing.T) {
	for name, fault := range map[string]func(*chat){
		"rolling deploy": func(c *chat) {
			for _, pid := range replicaPIDs {
				c.stop(pid)
				time.Sleep(time.Second)
				c.start(pid)
				time.Sleep(time.Second)
			}
		},
		"killed replica": func(c *chat) {
			c.kill("b")
			time.Sleep(time.Second)
			c.start("b")
		},
		"replica that is cut off": func(c *chat) {
			c.fabric.Disconnect("b")
			time.Sleep(away)
			c.fabric.Reconnect("b")
		},
		"lost server": func(c *chat) {
			c.fabric.StopServer()
			time.Sleep(away)
			c.fabric.StartServer()
		},
	} {
		t.Run(name, func(t *testing.T) {
			fabrictest.FakeTime(t, func(t *testing.T) {
				c := newChat(t)
				clients := []*client{c.connect("ada", 0), c.connect("bob", 1), c.connect("ada", 2)}
				time.Sleep(time.Second)

				stopPosting := c.keepPosting("ada", "bob")
				time.Sleep(2 * time.Second)
				fault(c)
				time.Sleep(away)
				want := stopPosting()
				time.Sleep(away)

				for _, client := range clients {
					if got := client.received(); !slices.Equal(got, want[client.user]) {
						t.Errorf("%s got %q, want %q", client.user, got, want[client.user])
					}
				}
				for _, pid := range replicaPIDs {
					c.wantResponse(pid, http.MethodGet, "/users", nil, `200 {"complete":true,"online":["ada","bob"]}`)
				}
			})
		})
	}
}

// The client's first connection ends before it has got any message.
func TestNewClientGetsOnlyLaterMessages(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		c.post("/users/ada", "before")
		time.Sleep(time.Second)
		ada := c.connect("ada", 0)
		time.Sleep(time.Second)

		c.stop("a")
		c.post("/users/ada", "two\nlines")
		time.Sleep(away)

		if got, want := ada.received(), []string{"two\nlines"}; !slices.Equal(got, want) {
			t.Errorf("ada got %q, want %q", got, want)
		}
	})
}

func TestClientLearnsOfMessagesThatAreNoLongerStored(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		ada := c.connect("ada", 0)
		time.Sleep(time.Second)
		stream, err := c.fabric.JetStream().Stream(t.Context(), streamName)
		if err != nil {
			t.Fatal(err)
		}

		// While no replica runs, the stream drops a message.
		for _, pid := range replicaPIDs {
			c.stop(pid)
		}
		if _, err := c.fabric.JetStream().Publish(t.Context(), toEveryone, []byte("dropped")); err != nil {
			t.Fatal(err)
		}
		if err := stream.Purge(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.start("a")
		c.post("/users", "kept")
		time.Sleep(away)

		if got, want := ada.received(), []string{"event: missed", "kept"}; !slices.Equal(got, want) {
			t.Errorf("ada got %q, want %q", got, want)
		}
	})
}

// The new stream has more messages than the old one had, so no position in it looks wrong.
func TestClientLearnsThatTheStreamWasReplaced(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		ada := c.connect("ada", 0)
		time.Sleep(time.Second)
		c.post("/users", "old")
		time.Sleep(time.Second)

		for _, pid := range replicaPIDs {
			c.stop(pid)
		}
		replaceStream(t, c.fabric.JetStream())
		c.start("a")
		time.Sleep(away)
		c.post("/users", "new")
		time.Sleep(away)

		if got, want := ada.received(), []string{"old", "event: missed", "new"}; !slices.Equal(got, want) {
			t.Errorf("ada got %q, want %q", got, want)
		}
	})
}

func TestReplicaExitsIfTheStreamIsReplaced(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		js := f.JetStream()
		stream, err := openStream(t.Context(), js)
		if err != nil {
			t.Fatal(err)
		}
		g := &gateway{js: js, streamCreated: stream.CachedInfo().Created.UnixNano()}
		time.Sleep(time.Second)
		replaceStream(t, js)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := g.watchStream(ctx); !errors.Is(err, errStreamReplaced) {
			t.Errorf("watchStream = %v, want errStreamReplaced", err)
		}
	})
}

// replaceStream deletes the stream, and creates a new one with two messages.
func replaceStream(t *testing.T, js jetstream.JetStream) {
	t.Helper()
	if err := js.DeleteStream(t.Context(), streamName); err != nil {
		t.Fatal(err)
	}
	if _, err := openStream(t.Context(), js); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := js.Publish(t.Context(), toEveryone, []byte("meanwhile")); err != nil {
			t.Fatal(err)
		}
	}
}

func TestHistoryKeepsTheLatestEvents(t *testing.T) {
	var h history
	for id := range uint64(historyLength + 2) {
		h.add(event{id: id + 1})
	}
	h.add(event{id: 5}) // a repeated message

	for id, want := range map[uint64]string{
		1:                 fmt.Sprint(historyLength, true),
		2:                 fmt.Sprint(historyLength, false),
		historyLength + 1: "1 false",
		historyLength + 3: "0 false", // from a faster replica
	} {
		events, missed := h.after(id)
		if got := fmt.Sprint(len(events), missed); got != want {
			t.Errorf("the number of events after %d, and whether some were missed = %s, want %s", id, got, want)
		}
	}
}

func TestPresenceIsIncompleteWhileAReplicaIsCutOff(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		c.connect("ada", 0)
		c.connect("bob", 1)
		time.Sleep(time.Second)

		c.fabric.Disconnect("b")
		defer c.fabric.Reconnect("b")

		c.wantResponse("a", http.MethodGet, "/users", nil, `200 {"complete":false,"online":["ada"]}`)
	})
}

func TestBadRequests(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		c := newChat(t)
		c.wantResponse("a", http.MethodPost, "/users/*", nil, "400")
		c.wantResponse("a", http.MethodPost, "/users/ada.king", nil, "400")
		c.wantResponse("a", http.MethodGet, "/users/"+strings.Repeat("a", 65), nil, "400")
		c.wantResponse("a", http.MethodGet, "/users/ada", http.Header{"Last-Event-Id": {"-1"}}, "400")
	})
}
