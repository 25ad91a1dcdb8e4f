package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

const (
	maxNoteBytes = 64 << 10
	// listTimeout limits the listing of the notes, because servers that are electing a leader may
	// never reply.
	listTimeout = 15 * time.Second
)

// notes are the service's data. They are in a bucket of the embedded server.
type notes struct{ bucket jetstream.KeyValue }

type note struct {
	Text    string    `json:"text"`
	Expires time.Time `json:"expires"`
}

func (n notes) put(w http.ResponseWriter, r *http.Request) {
	text, readErr := io.ReadAll(http.MaxBytesReader(w, r.Body, maxNoteBytes))
	lifetime, parseErr := time.ParseDuration(r.URL.Query().Get("for"))
	if err := errors.Join(readErr, parseErr); err != nil {
		http.Error(w, "send a short text, and a time such as ?for=1h: "+err.Error(), http.StatusBadRequest)
		return
	}

	data, err := json.Marshal(note{Text: string(text), Expires: time.Now().Add(lifetime)})
	if err == nil {
		_, err = n.bucket.Put(r.Context(), r.PathValue("name"), data)
	}
	if err != nil {
		writeError(w, err)
	}
}

func (n notes) get(w http.ResponseWriter, r *http.Request) {
	entry, err := n.bucket.Get(r.Context(), r.PathValue("name"))
	if err != nil {
		writeError(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, "%s\n", entry.Value())
}

func writeError(w http.ResponseWriter, err error) {
	switch {
	case errors.Is(err, jetstream.ErrInvalidKey):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, jetstream.ErrKeyNotFound):
		http.Error(w, "there is no such note", http.StatusNotFound)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// deleteExpired is the periodic job. If it fails, Each records the error for "fabric-node status",
// and the next run finds the remaining notes.
func (n notes) deleteExpired(ctx context.Context, _ *election.Term, _ time.Time) error {
	limited, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	names, err := n.bucket.Keys(limited)
	switch {
	case limited.Err() != nil: // Keys does not report that its list is incomplete
		err = fmt.Errorf("list the notes: %w", context.Cause(limited))
	case errors.Is(err, jetstream.ErrNoKeysFound):
		return nil
	}

	for _, name := range names {
		if ctx.Err() != nil { // asked to finish: another replica resumes the run
			return context.Cause(ctx)
		}
		if failure := n.deleteIfExpired(fabric.Held(ctx), name); failure != nil {
			err = fmt.Errorf("note %s: %w", name, failure) // one bad note must not keep the others
		}
	}
	return err
}

// deleteIfExpired deletes only the revision that it has read, so it needs no fencing token: a
// replica that was paused cannot delete a newer note.
func (n notes) deleteIfExpired(ctx context.Context, name string) error {
	entry, err := n.bucket.Get(ctx, name)
	if err != nil {
		return err
	}
	var stored note
	if err := json.Unmarshal(entry.Value(), &stored); err != nil {
		return err
	}
	if time.Now().Before(stored.Expires) {
		return nil
	}

	err = n.bucket.Delete(ctx, name, jetstream.LastRevision(entry.Revision()))
	if errors.Is(err, jetstream.ErrKeyExists) { // the note was replaced just now
		return nil
	}
	return err
}
