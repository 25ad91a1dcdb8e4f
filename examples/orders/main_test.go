package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// The tests of this file run the whole service in fake time, with an in-memory store and without a network.

const (
	testSweepInterval = 10 * time.Second
	testShutdownDelay = time.Second
)

// A testShop is a fabric and a store, which the replicas of one test share.
type testShop struct {
	t      *testing.T
	fabric *fabrictest.Fabric
	js     jetstream.JetStream
	db     *memoryStore
}

func runShopTest(t *testing.T, test func(*testing.T, *testShop)) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		previous := slog.Default()
		slog.SetDefault(slog.New(slog.NewTextHandler(t.Output(), nil)))
		t.Cleanup(func() { slog.SetDefault(previous) })
		f := fabrictest.New(t)
		check(t, createPaymentStream(t.Context(), f.Config("init")))
		test(t, &testShop{t: t, fabric: f, js: f.JetStream(), db: newMemoryStore()})
	})
}

// A testReplica is one call of run.
type testReplica struct {
	apiClient
	listener *pipeListener
	stop     context.CancelFunc // acts as SIGTERM
	wait     func() error       // returns the result of run
}

func (s *testShop) startReplica(pid fabric.PID) *testReplica {
	ctx, stop := context.WithCancel(s.t.Context())
	cfg := config{fabric: s.fabric.Config(pid), sweepInterval: testSweepInterval, shutdownDelay: testShutdownDelay}
	listener, result := newPipeListener(), make(chan error, 1)
	go func() {
		defer listener.Close()
		result <- run(ctx, cfg, s.db, listener)
	}()
	r := &testReplica{
		apiClient: apiClient{&http.Client{Transport: &http.Transport{DialContext: listener.dial}}, "http://" + string(pid)},
		listener:  listener, stop: stop, wait: sync.OnceValue(func() error { return <-result }),
	}
	s.t.Cleanup(func() { r.wait() }) // the shutdown sleeps, and fake time stops after the last cleanup
	eventually(s.t, string(pid)+" is ready", r.ready)
	return r
}

// createOrder stores an order that must be paid within period.
func (s *testShop) createOrder(period time.Duration) int64 {
	o := newOrder()
	o.PayBy = time.Now().Add(period)
	id, err := s.db.create(s.t.Context(), o)
	check(s.t, err)
	return id
}

func (s *testShop) readOrder(id int64) order {
	o, err := s.db.read(s.t.Context(), id)
	check(s.t, err)
	return o
}

func TestLifeOfAnOrder(t *testing.T) {
	runShopTest(t, func(t *testing.T, shop *testShop) {
		replicas := []*testReplica{shop.startReplica("a"), shop.startReplica("b"), shop.startReplica("c")}
		o, err := replicas[0].order("POST", "/orders")
		check(t, err)

		var requests sync.WaitGroup
		for i := range 9 {
			requests.Go(func() {
				if _, err := replicas[i%3].addItem(o.ID); err != nil {
					t.Error(err)
				}
			})
		}
		requests.Wait()

		half := payment{"first half", 5 * itemPriceCents}
		check(t, publishPayment(t.Context(), shop.js, o.ID, half))
		check(t, publishPayment(t.Context(), shop.js, o.ID, half))
		time.Sleep(5 * time.Second)
		if got := shop.readOrder(o.ID); got.Items != 10 || got.State != stateOpen || len(got.Payments) != 1 {
			t.Errorf("got %+v, want an open order with 10 items and one payment", got)
		}
		check(t, publishPayment(t.Context(), shop.js, o.ID, payment{"second half", half.Cents}))
		eventually(t, "the order is paid", func() bool { return shop.readOrder(o.ID).State == statePaid })

		for _, c := range []struct {
			method, path string
			status       int
			body         string
		}{
			{"GET", "/orders/1", http.StatusOK, `"state":"paid"`},
			{"POST", "/orders/1/items", http.StatusConflict, "no longer open"},
			{"POST", "/orders/2/items", http.StatusNotFound, "no such order"},
			{"GET", "/orders/x", http.StatusNotFound, "no such order"},
			{"GET", "/livez?hung=fail", http.StatusOK, "ok"},
			{"GET", "/metrics", http.StatusOK, "natsfabric_stream_messages_handled_total"},
		} {
			status, body, err := replicas[1].request(c.method, c.path)
			if err != nil || status != c.status || !strings.Contains(body, c.body) {
				t.Errorf("%s %s: got %d %.200q, %v; want %d with %q", c.method, c.path, status, body, err, c.status, c.body)
			}
		}
	})
}

func TestInitKeepsAnEditedStream(t *testing.T) {
	runShopTest(t, func(t *testing.T, shop *testShop) {
		edited := paymentStream
		edited.MaxAge *= 3
		stream, err := shop.js.UpdateStream(t.Context(), edited)
		check(t, err)

		check(t, createPaymentStream(t.Context(), shop.fabric.Config("init-again")))

		info, err := stream.Info(t.Context())
		check(t, err)
		if got := info.Config.MaxAge; got != edited.MaxAge {
			t.Errorf("MaxAge = %v, want %v", got, edited.MaxAge)
		}
	})
}

func TestSweepExpiresUnpaidOrders(t *testing.T) {
	runShopTest(t, func(t *testing.T, shop *testShop) {
		a, b := shop.startReplica("a"), shop.startReplica("b")
		unpaid, paid, recent := shop.createOrder(time.Minute), shop.createOrder(time.Minute), shop.createOrder(time.Hour)
		check(t, publishPayment(t.Context(), shop.js, paid, payment{"all", itemPriceCents}))
		_, err := a.addItem(unpaid)
		check(t, err)

		shop.fabric.Disconnect("a")
		time.Sleep(time.Minute + 2*testSweepInterval)
		for id, want := range map[int64]string{unpaid: stateExpired, paid: statePaid, recent: stateOpen} {
			if got := shop.readOrder(id).State; got != want {
				t.Errorf("order %d is %s, want %s", id, got, want)
			}
		}
		if a.ready() || !b.ready() {
			t.Errorf("ready: a %v, b %v; want only b, because a is cut off from NATS", a.ready(), b.ready())
		}
		shop.fabric.Reconnect("a")
		eventually(t, "a is ready again", a.ready)
	})
}

// SIGTERM arrives while a request, a payment and the sweep are each between their read and their write.
func TestShutdownFinishesWorkInFlight(t *testing.T) {
	runShopTest(t, func(t *testing.T, shop *testShop) {
		shop.db.writeDelay = 3 * testShutdownDelay
		r := shop.startReplica("a")
		overdue, nextOverdue := shop.createOrder(0), shop.createOrder(0)
		eventually(t, "the sweep is writing", func() bool { return shop.db.writing.Load() == 1 })
		growing, paid := shop.createOrder(time.Hour), shop.createOrder(time.Hour)
		check(t, publishPayment(t.Context(), shop.js, paid, payment{"all", itemPriceCents}))
		response := make(chan error, 1)
		go func() {
			_, err := r.addItem(growing)
			response <- err
		}()
		eventually(t, "all three parts are writing", func() bool { return shop.db.writing.Load() == 3 })

		r.stop()
		time.Sleep(testShutdownDelay / 2)
		if status, _, err := r.request("GET", "/readyz"); status != http.StatusServiceUnavailable {
			t.Errorf("/readyz during the shutdown delay: got %d, %v; want 503", status, err)
		}
		if err := r.wait(); !errors.Is(err, context.Canceled) {
			t.Errorf("run = %v, want the cause of its context", err)
		}
		check(t, <-response)
		for id, want := range map[int64]string{overdue: stateExpired, nextOverdue: stateOpen, paid: statePaid} {
			if got := shop.readOrder(id).State; got != want {
				t.Errorf("after the shutdown, order %d is %s, want %s", id, got, want)
			}
		}

		shop.startReplica("b")
		eventually(t, "b has resumed the sweep", func() bool { return shop.readOrder(nextOverdue).State == stateExpired })
	})
}

func TestFailedPartEndsTheService(t *testing.T) {
	runShopTest(t, func(t *testing.T, shop *testShop) {
		r := shop.startReplica("a")
		r.listener.Close()
		if err := r.wait(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("run = %v, want the listener's error", err)
		}
	})
}

// An apiClient calls the HTTP API of one replica.
type apiClient struct {
	client *http.Client
	url    string
}

func (c apiClient) request(method, path string) (status int, body string, err error) {
	req, err := http.NewRequest(method, c.url+path, nil)
	if err != nil {
		return 0, "", err
	}
	response, err := c.client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	return response.StatusCode, string(data), err
}

// order makes a request whose response is an order.
func (c apiClient) order(method, path string) (o order, err error) {
	status, body, err := c.request(method, path)
	if err != nil {
		return o, err
	}
	if status != http.StatusOK {
		return o, fmt.Errorf("%s %s: %d %s", method, path, status, body)
	}
	err = json.Unmarshal([]byte(body), &o)
	return o, err
}

func (c apiClient) addItem(id int64) (order, error) {
	return c.order("POST", fmt.Sprintf("/orders/%d/items", id))
}

func (c apiClient) ready() bool {
	status, _, _ := c.request("GET", "/readyz")
	return status == http.StatusOK
}

func publishPayment(ctx context.Context, js jetstream.JetStream, orderID int64, p payment) error {
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	_, err = js.Publish(ctx, fmt.Sprintf("payments.%d", orderID), data)
	return err
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually waits up to a minute for a condition.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting until", what)
		}
	}
}
