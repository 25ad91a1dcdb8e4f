package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// start runs a replica of the release that has one more migration, or of this one without next.
func start(t *testing.T, f *fabrictest.Fabric, pid fabric.PID, next ...migration) (s *service, stop func()) {
	s = newService(slices.Concat(migrations, next), 1)
	node, js := f.Join(pid), f.JetStream()
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- s.run(ctx, node, js) }()
	t.Cleanup(func() {
		if err := <-result; !errors.Is(err, context.Canceled) {
			t.Errorf("run of %s = %v, want the context's error", pid, err)
		}
	})
	return s, cancel
}

func wantStatus(t *testing.T, s *service, method, target string, want int) {
	t.Helper()
	res := httptest.NewRecorder()
	s.mux.ServeHTTP(res, httptest.NewRequestWithContext(t.Context(), method, target, strings.NewReader("milk")))
	if res.Code != want {
		t.Errorf("%s %s = %d %s, want %d", method, target, res.Code, res.Body, want)
	}
}

// Three replicas start together. The one that migrates is stopped, and still finishes its step.
func TestMigrationRunsOnce(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		var runs atomic.Int64
		slow := func(ctx context.Context, _ jetstream.JetStream, _ int) error {
			runs.Add(1)
			time.Sleep(10 * time.Second)
			return ctx.Err()
		}
		_, stop := start(t, f, "a", slow)
		time.Sleep(time.Second)
		b, _ := start(t, f, "b", slow)
		c, _ := start(t, f, "c", slow)
		stop()
		wantStatus(t, b, http.MethodGet, "/readyz", http.StatusServiceUnavailable)

		time.Sleep(15 * time.Second)
		if got := runs.Load(); got != 1 {
			t.Errorf("the migration ran %d times, want once", got)
		}
		wantStatus(t, b, http.MethodGet, "/readyz", http.StatusOK)
		wantStatus(t, c, http.MethodGet, "/readyz", http.StatusOK)
	})
}

func TestFailingMigrationStopsNoCleanup(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		broken, _ := start(t, f, "new", func(context.Context, jetstream.JetStream, int) error {
			return errors.New("a mistake")
		})
		time.Sleep(time.Second)
		old, _ := start(t, f, "old")
		time.Sleep(time.Second)
		wantStatus(t, old, http.MethodPut, "/notes/brief?for=1s", http.StatusOK)
		wantStatus(t, old, http.MethodPut, "/notes/lasting?for=1h", http.StatusOK)
		wantStatus(t, old, http.MethodGet, "/notes/brief", http.StatusOK)

		time.Sleep(cleanupInterval + time.Second)
		wantStatus(t, old, http.MethodGet, "/notes/brief", http.StatusNotFound)
		wantStatus(t, old, http.MethodGet, "/notes/lasting", http.StatusOK)
		wantStatus(t, broken, http.MethodGet, "/livez", http.StatusOK)
		wantStatus(t, broken, http.MethodGet, "/readyz", http.StatusServiceUnavailable)
		wantStatus(t, broken, http.MethodGet, "/notes/lasting", http.StatusServiceUnavailable)
	})
}
