package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// The endpoint of ada refuses one event. The events of bob arrive meanwhile. When somebody skips that event, it becomes a dead
// letter, and ada gets the next one.
func TestWebhooks(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log.SetOutput(io.Discard)
	defer log.SetOutput(os.Stderr)
	f := fabrictest.New(t)          // in real time, because the endpoints use the network
	posted := make(chan string, 10) // more than there are events
	endpoints := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if event, _ := io.ReadAll(r.Body); string(event) == "bad" {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else {
			posted <- r.URL.Path + " " + string(event)
		}
	}))
	defer endpoints.Close()
	expect := func(want string) {
		t.Helper()
		select {
		case got := <-posted:
			if got != want {
				t.Fatalf("%q was posted, want %q", got, want)
			}
		case <-ctx.Done():
			t.Fatalf("%q was not posted", want)
		}
	}
	ended, cfg := make(chan error, 1), f.Config("webhooks")
	go func() { ended <- run(ctx, cfg, endpoints.URL+"/") }()
	defer func() { cancel(); <-ended }()

	node, js := f.Join("operator"), f.JetStream()
	var err error
	for _, e := range [][2]string{{"ada", "bad"}, {"ada", "next"}, {"bob", "fine"}} {
		for _, err = js.Publish(ctx, "hooks."+e[0], []byte(e[1])); err != nil && ctx.Err() == nil; { // until the stream is there
			_, err = js.Publish(ctx, "hooks."+e[0], []byte(e[1]))
		}
	}
	expect("/bob fine")
	group := consume.Config{Group: "HOOKS", JetStream: js}
	var lag consume.Lag
	for ; len(lag.Stuck) == 0 && ctx.Err() == nil; time.Sleep(300 * time.Millisecond) {
		lag, _ = consume.ReadLag(ctx, node, group)
	}
	if len(lag.Stuck) != 1 || lag.Stuck[0].Key != "ada" || lag.Stuck[0].Failure != "503 Service Unavailable" {
		t.Fatalf("stuck are %+v, want ada", lag.Stuck)
	}
	must(consume.SkipMessage(ctx, node, group, lag.Stuck[0].Sequence))
	expect("/ada next")
	dead, err := js.Stream(ctx, "DEAD")
	must(err)
	_, err = dead.GetLastMsgForSubject(ctx, "dead.hooks.ada")
	must(err)
}

// A redirected event counts as delivered only if it has arrived at the new address.
func TestRedirect(t *testing.T) {
	for status, delivers := range map[int]bool{301: false, 302: false, 303: false, 307: true, 308: true} {
		t.Run(strconv.Itoa(status), func(t *testing.T) {
			var arrived []byte
			mux := http.NewServeMux()
			mux.Handle("/old", http.RedirectHandler("/new", status))
			mux.HandleFunc("/new", func(_ http.ResponseWriter, r *http.Request) { arrived, _ = io.ReadAll(r.Body) })
			endpoint := httptest.NewServer(mux)

			err := post(t.Context(), endpoint.URL+"/old", &consume.Message{Data: []byte("paid")})
			endpoint.Close() // waits for the handler

			if got := string(arrived) == "paid"; got != delivers {
				t.Errorf("the event has arrived: %v, want %v", got, delivers)
			}
			if (err == nil) != delivers {
				t.Errorf("post = %v, want success: %v", err, delivers)
			}
		})
	}
}

func TestRetryAfter(t *testing.T) {
	const day = 24 * time.Hour
	date := func(d time.Duration) string { return time.Now().Add(d).UTC().Format(http.TimeFormat) }
	for _, tt := range []struct {
		name   string
		status int
		header string
		age    time.Duration // of the event
		want   error         // nil is a failure with the status
	}{
		{name: "seconds", status: 429, header: "90", want: consume.Postpone(90 * time.Second)},
		{name: "a date beyond the longest delay", status: 503, header: date(30 * day), want: consume.Postpone(day)},
		{name: "a past date", status: 429, header: date(-day), want: consume.Postpone(0)},
		{name: "no header", status: 429},
		{name: "an invalid header", status: 429, header: "soon"},
		{name: "another status", status: 500, header: "90"},
		{name: "an old event", status: 429, header: "90", age: 3 * day},
	} {
		t.Run(tt.name, func(t *testing.T) {
			endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", tt.header)
				w.WriteHeader(tt.status)
			}))
			defer endpoint.Close()

			got := post(t.Context(), endpoint.URL, &consume.Message{Time: time.Now().Add(-tt.age)})

			if tt.want != nil && !errors.Is(got, tt.want) {
				t.Errorf("post = %v, want %v", got, tt.want)
			}
			if status := strconv.Itoa(tt.status) + " " + http.StatusText(tt.status); tt.want == nil && (got == nil || got.Error() != status) {
				t.Errorf("post = %v, want the failure %s", got, status)
			}
		})
	}
}
