package probe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/registry"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// Handler serves /livez, /readyz and /leader for node. The process stops being ready when ctx is canceled,
// so pass a context that the first SIGTERM cancels, such as that of signal.NotifyContext.
func Handler(ctx context.Context, node *fabric.Node) http.Handler {
	mux := http.NewServeMux()
	handle := func(path string, f http.HandlerFunc) {
		mux.Handle("GET "+path, f)
		mux.Handle("OPTIONS "+path, f) // the default method of HAProxy's health checks
	}
	handle("/livez", func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		if query.Has("hung") && query.Get("hung") != "fail" {
			http.Error(w, "to fail while work hangs, request /livez?hung=fail", http.StatusBadRequest)
			return
		}
		writeResult(w, notAliveReasons(node, query.Has("hung")))
	})
	handle("/readyz", func(w http.ResponseWriter, _ *http.Request) { writeResult(w, notReadyReasons(ctx, node)) })
	handle("/leader", func(w http.ResponseWriter, r *http.Request) {
		name := r.URL.Query().Get("election")
		leads, known := inside.Host(node).Session.Elections()[name]
		switch {
		case name == "":
			http.Error(w, "name the election: /leader?election=NAME", http.StatusBadRequest)
		case leads:
			writeResult(w, nil)
		case !known:
			writeResult(w, []string{fmt.Sprintf("election %q: this process is not a candidate", name)})
		default:
			writeResult(w, []string{fmt.Sprintf("election %q: this process is not the leader", name)})
		}
	})
	return mux
}

// writeResult responds with 200 and "ok", or with 503 and the reasons if there are any.
func writeResult(w http.ResponseWriter, wrong []string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if len(wrong) > 0 {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprintln(w, cmp.Or(strings.Join(wrong, "\n"), "ok"))
}

// notAliveReasons returns the reasons why the process should be restarted.
func notAliveReasons(node *fabric.Node, failIfHung bool) (why []string) {
	if err := context.Cause(node.Context()); err != nil {
		why = append(why, "node: "+err.Error())
	}
	for _, work := range inside.Host(node).Watchdog.Overdue() {
		if failIfHung && work.Hung {
			why = append(why, work.String())
		}
	}
	return why
}

// embeddedServer is what this package needs of embedded.Server. Importing that would link nats-server.
type embeddedServer interface{ Ready() error }

// notReadyReasons returns the reasons why the process cannot do its work.
func notReadyReasons(ctx context.Context, node *fabric.Node) (why []string) {
	s := inside.Host(node).Session
	if err := context.Cause(node.Context()); err != nil {
		return []string{"node: " + err.Error()}
	}
	if ctx.Err() != nil || s.Leaving().Err() != nil {
		return []string{"node: shutting down"}
	}

	if srv, ok := conn.InProcessServer(inside.Host(node).Control).(embeddedServer); ok {
		if err := srv.Ready(); err != nil {
			why = append(why, err.Error())
		}
	}

	if st, _ := s.State(); errors.Is(st.Err, lease.ErrPassive) {
		return append(why, s.FailedChecks()...) // a passive node needs no lease
	}
	if node.LeaseLeft() == 0 {
		why = append(why, fmt.Sprintf("lease: not renewed for %v", s.Unrenewed().Round(100*time.Millisecond)))
	}
	duties := s.GroupStatuses()
	slices.SortFunc(duties, func(a, b registry.GroupStatus) int { return strings.Compare(a.Group, b.Group) })
	for _, d := range duties {
		if d.Lacks != "" {
			why = append(why, "group "+d.Group+": "+d.Lacks)
		}
	}
	return append(why, s.FailedChecks()...)
}
