package mail

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestListingsOutlastLostRequests(t *testing.T) {
	natstest.Medium(t)
	const deadline = time.Minute
	listings := []struct {
		name    string
		subject string
		list    func(*testing.T, *Store) (complete bool, err error)
	}{
		{"Owners", "$JS.API.CONSUMER.NAMES.>", func(t *testing.T, s *Store) (bool, error) {
			pids, err := s.Owners(natstest.Within(t, deadline))
			return slices.Equal(pids, []string{"b"}), err
		}},
		{"Waiting", "$JS.API.STREAM.INFO.>", func(t *testing.T, s *Store) (bool, error) {
			counts, err := s.Waiting(natstest.Within(t, deadline))
			return counts["m.b.a"] == 1, err
		}},
	}
	situations := []struct {
		name    string
		dropFor time.Duration // how long the server drops the requests
		delay   time.Duration // of each reply
		want    time.Duration // the longest that a listing may take
	}{
		{name: "all is well", want: 0},
		{name: "one request is lost", dropFor: time.Second, want: requestTimeout},
		{name: "the first retries are lost too", dropFor: 7 * time.Second, want: 7*time.Second + maxRequestTimeout},
		{name: "a reply takes longer than any retry may", delay: 10 * time.Second, want: 20 * time.Second},
	}

	for _, listing := range listings {
		for _, tt := range situations {
			natstest.RunBubble(t, listing.name+"/"+tt.name, func(t *testing.T, s *natstest.Server) {
				store, link := storeWithMail(t, s)
				link.Delay(tt.delay)
				if tt.dropFor > 0 {
					time.AfterFunc(tt.dropFor, s.Intercept(listing.subject, func([]byte) []byte { return nil }))
				}

				began := time.Now()
				complete, err := listing.list(t, store)
				took := time.Since(began)

				natstest.Check(t, err)
				if !complete {
					t.Error("the listing lacks the mail of b")
				}
				if took > tt.want {
					t.Errorf("the listing took %v, want at most %v", took, tt.want)
				}
			})
		}

		natstest.RunBubble(t, listing.name+"/NATS is unreachable", func(t *testing.T, s *natstest.Server) {
			store, link := storeWithMail(t, s)
			link.Sever()
			time.Sleep(time.Millisecond)

			began := time.Now()
			_, err := listing.list(t, store)

			if !errors.Is(err, nats.ErrReconnectBufExceeded) {
				t.Errorf("got %v, want %v", err, nats.ErrReconnectBufExceeded)
			}
			if took := time.Since(began); took > 0 {
				t.Errorf("the listing failed after %v, want at once", took)
			}
		})
	}
}

// storeWithMail returns a store in which b has a mailbox with one message from a.
func storeWithMail(t *testing.T, s *natstest.Server) (*Store, *natstest.Link) {
	t.Helper()
	link := s.Link()
	nc := natstest.Must(nats.Connect("", nats.InProcessServer(link), nats.ReconnectBufSize(-1)))(t)
	t.Cleanup(nc.Close)

	ctx := natstest.Within(t, time.Minute)
	store := New(nc, testConfig())
	natstest.Check(t, store.Open(ctx, true))
	natstest.Check(t, store.CreateMailbox(ctx, Box{PID: "b", Subjects: "m.b.*"}))
	natstest.Must(store.js.Publish(ctx, "m.b.a", nil))(t)
	return store, link
}
