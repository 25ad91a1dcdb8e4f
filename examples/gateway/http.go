package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	replyTimeout  = 2 * time.Second // for other replicas; a paused one does not reply
	clientTimeout = 5 * time.Second // for a client to send its header, or to take one event
	maxTextBytes  = 16 << 10
)

func (g *gateway) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /users/{user}", g.getEvents)
	mux.HandleFunc("GET /users", g.getOnline)
	mux.HandleFunc("POST /users/{user}", g.postMessage)
	mux.HandleFunc("POST /users", g.postMessage)
	return mux
}

// getEvents writes each message as a JSON string, until the client or the replica closes.
func (g *gateway) getEvents(w http.ResponseWriter, r *http.Request) {
	stream, disconnect, err := g.connect(r.Context(), r.PathValue("user"))
	if err != nil {
		writeError(w, err)
		return
	}
	defer disconnect()

	w.Header().Set("Content-Type", "text/event-stream")
	response := http.NewResponseController(w)
	for response.Flush() == nil {
		_ = response.SetWriteDeadline(time.Time{}) // an idle stream has no deadline
		select {
		case text := <-stream:
			data, _ := json.Marshal(string(text)) // cannot fail
			_ = response.SetWriteDeadline(time.Now().Add(clientTimeout))
			fmt.Fprintf(w, "data: %s\n\n", data)
		case <-r.Context().Done():
			return
		case <-g.closing:
			return
		}
	}
}

func (g *gateway) getOnline(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), replyTimeout)
	defer cancel()
	users, err := g.online(ctx)
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(map[string]any{"online": users, "complete": err == nil})
}

func (g *gateway) postMessage(w http.ResponseWriter, r *http.Request) {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxTextBytes))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), replyTimeout)
	defer cancel()
	if user := r.PathValue("user"); user != "" {
		err = g.send(ctx, user, text)
	} else {
		err = g.broadcast(ctx, text)
	}
	if err != nil {
		writeError(w, err)
	}
}

func writeError(w http.ResponseWriter, err error) {
	switch _, badName := errors.AsType[*fabric.NameError](err); {
	case badName:
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, fabric.ErrNoReceiver):
		http.Error(w, "the user is offline", http.StatusNotFound)
	default: // a message may have arrived anyway
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
