package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"time"
)

const (
	replyTimeout      = 2 * time.Second  // for NATS and other replicas; a paused one does not reply
	clientTimeout     = 5 * time.Second  // for a client to send its header, or to take one event
	keepAliveInterval = 15 * time.Second // of an idle event stream
	maxTextBytes      = 4 << 10
)

// validUser matches the names that can be part of a subject, and the empty name of everyone.
var validUser = regexp.MustCompile(`^[\w-]{0,64}$`)

func (g *gateway) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /users/{user}", withUser(g.getEvents))
	mux.HandleFunc("GET /users", g.getOnline)
	mux.HandleFunc("POST /users/{user}", withUser(g.postMessage))
	mux.HandleFunc("POST /users", withUser(g.postMessage))
	return mux
}

func withUser(handle func(w http.ResponseWriter, r *http.Request, user string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		user := r.PathValue("user")
		if !validUser.MatchString(user) {
			http.Error(w, "a user's name has up to 64 letters, digits, '_' and '-'", http.StatusBadRequest)
			return
		}
		handle(w, r, user)
	}
}

// getEvents writes the user's messages that follow Last-Event-ID, each as a JSON string, until the
// client or the replica closes. Without that header, it begins with the next message.
func (g *gateway) getEvents(w http.ResponseWriter, r *http.Request, user string) {
	position := max(g.history.lastID(), g.lastIDAtStart)
	created, resumeAt := g.streamCreated, position
	if header := r.Header.Get("Last-Event-ID"); header != "" {
		if _, err := fmt.Sscanf(header, "%d-%d", &created, &resumeAt); err != nil {
			http.Error(w, "Last-Event-ID must be the id of an event", http.StatusBadRequest)
			return
		}
	}
	news, remove := g.clients.add(user) // before the history is read, so that no news goes unnoticed
	defer remove()

	w.Header().Set("Content-Type", "text/event-stream")
	response := http.NewResponseController(w)
	send := func(format string, args ...any) {
		_ = response.SetWriteDeadline(time.Now().Add(clientTimeout))
		fmt.Fprintf(w, format, args...) // Flush reports an error
	}
	if created == g.streamCreated {
		position = resumeAt
	} else {
		send("event: missed\ndata: the stream of messages has been replaced\n\n")
	}
	for {
		events, missed := g.history.after(position)
		if missed {
			send("event: missed\ndata: some messages are no longer stored\n\n")
		}
		for _, e := range events {
			if e.user == user || e.user == "" {
				data, _ := json.Marshal(e.text) // cannot fail
				send("id: %d-%d\ndata: %s\n\n", g.streamCreated, e.id, data)
			}
			position = e.id
		}

		// With an ID without data, even a client that has had no message resumes from here.
		send("id: %d-%d\n\n", g.streamCreated, position)
		if response.Flush() != nil {
			return
		}
		_ = response.SetWriteDeadline(time.Time{}) // an idle stream has no deadline

		select {
		case <-news:
		case <-time.After(keepAliveInterval):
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

func (g *gateway) postMessage(w http.ResponseWriter, r *http.Request, user string) {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxTextBytes))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), replyTimeout)
	defer cancel()
	if err := g.post(ctx, user, r.Header.Get("Idempotency-Key"), text); err != nil {
		http.Error(w, "retry with the same Idempotency-Key: "+err.Error(), http.StatusServiceUnavailable)
	}
}
