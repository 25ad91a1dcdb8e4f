package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status/probe"
	"github.com/natsfabric/natsfabric/status/prom"
)

// routes returns the handler of all paths. /readyz fails as soon as ctx is canceled.
func (s *service) routes(ctx context.Context, node *fabric.Node) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", probe.Handler(ctx, node)) // probe /livez?hung=fail and /readyz
	mux.Handle("GET /metrics", prom.Handler(node))
	mux.Handle("POST /orders", orderHandler(s.postOrder))
	mux.Handle("GET /orders/{id}", orderHandler(s.getOrder))
	mux.Handle("POST /orders/{id}/items", orderHandler(s.postItem))
	return mux
}

// serveHTTP serves requests until ctx is canceled, and then finishes those in flight.
func serveHTTP(ctx context.Context, listener net.Listener, handler http.Handler, shutdownDelay time.Duration) error {
	server := &http.Server{Handler: handler, ReadTimeout: workTimeout}
	defer server.Close()
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	slog.Info("serving HTTP", "addr", listener.Addr().String())
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	time.Sleep(shutdownDelay) // keep serving until the load balancer has seen /readyz fail
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), workTimeout)
	defer cancel()
	if err := server.Shutdown(ctx); err != nil {
		slog.Warn("aborting the HTTP requests that have not finished", "err", err)
	}
	return nil
}

func (s *service) postOrder(r *http.Request) (o order, err error) {
	o = newOrder()
	o.ID, err = s.db.create(r.Context(), o)
	return o, err
}

func (s *service) getOrder(r *http.Request) (order, error) {
	id, err := strconv.ParseInt(r.PathValue("id"), 10, 64)
	if err != nil {
		return order{}, errNotFound
	}
	return s.db.read(r.Context(), id)
}

func (s *service) postItem(r *http.Request) (order, error) {
	id, err := strconv.ParseInt(r.PathValue("id"), 10, 64)
	if err != nil {
		return order{}, errNotFound
	}
	return s.change(r.Context(), id, (*order).addItem)
}

// An orderHandler handles a request whose response is an order.
type orderHandler func(*http.Request) (order, error)

func (h orderHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), workTimeout)
	defer cancel()
	o, err := h(r.WithContext(ctx))
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(o) // fails only if the client has disconnected
	case errors.Is(err, errNotFound):
		http.Error(w, errNotFound.Error(), http.StatusNotFound)
	case errors.Is(err, errNotOpen):
		http.Error(w, errNotOpen.Error(), http.StatusConflict)
	default:
		slog.Error("request has failed", "method", r.Method, "path", r.URL.Path, "err", err)
		http.Error(w, "the request may or may not have taken effect; read the order before you retry", http.StatusServiceUnavailable)
	}
}
