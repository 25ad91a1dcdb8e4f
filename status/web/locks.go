package web

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/status"
)

// lockListTTL is how long a list of all locks is reused, because reading it may take one request for each lock.
const lockListTTL = 2 * time.Second

// A lockList reads all locks on demand. A snapshot has only the busiest, but the search must find any of them.
type lockList struct {
	mu     sync.Mutex // guards the fields below, and allows one read at a time
	json   []byte
	readAt time.Time
}

func (l *lockList) read(ctx context.Context, cfg status.Config) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.readAt) < lockListTTL {
		return l.json, nil
	}
	cfg.AllLocks, cfg.Ask = true, 0
	cfg.Only = status.Scope{Part: status.PartLocks}
	f, err := status.Read(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(f.Unread, func(u status.Unread) bool { return u.Part == "locks" }); i >= 0 {
		return nil, errors.New(f.Unread[i].Reason) // an empty list would deny the locks that are held
	}
	l.json, l.readAt = marshal(f.Locks), time.Now()
	return l.json, nil
}

// serveLocks responds with all locks in JSON.
func (p *Page) serveLocks(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), readTimeout)
	defer cancel()
	data, err := p.locks.read(ctx, p.cfg.Fabric)
	if err != nil {
		http.Error(w, outageReason(err), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Write(data) // fails only if the client has disconnected
}
