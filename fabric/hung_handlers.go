package fabric

import (
	"log/slog"
	"net/url"
	"strings"
	"time"
)

const (
	// staleRequestDelay is how long after its deadline a queued request becomes stale.
	staleRequestDelay = time.Minute
	// minStaleRequests keeps a stray request to a busy worker from being reported.
	minStaleRequests = 3
	// maxStaleScan limits how many messages of a queue are examined, because its lock is held.
	maxStaleScan = 64
)

// A hangReporter warns about handlers that hang. It looks for stale requests behind them, instead
// of timing each call. That costs nothing per message, and ignores long work for which nobody waits
// in vain. An overload leaves no stale requests, because a free worker drops the expired ones.
//
// It belongs to the goroutine of watchInboxes.
type hangReporter struct {
	tp       *transport
	log      *slog.Logger
	reported map[hangSite]bool // what the previous check has found
}

// A hangSite says where stale requests wait.
type hangSite struct {
	queue *handlerQueue // nil for the node's inbox
	key   string        // empty if they wait for a worker
}

// check logs each hang that has begun since the previous call.
func (r *hangReporter) check() {
	found := map[hangSite]bool{}
	find := func(queue *handlerQueue, box *inbox) {
		if box.workersHang() {
			found[hangSite{queue: queue}] = true
		}
		for _, k := range box.keyBacklogs() {
			for _, key := range k.hungKeys() {
				found[hangSite{queue: queue, key: key}] = true
			}
		}
	}
	find(nil, r.tp.inbound.inbox)
	for _, q := range r.tp.queues.all() {
		find(q, q.inbox)
	}

	for site := range found {
		if !r.reported[site] {
			r.warn(site)
		}
	}
	r.reported = found
}

func (r *hangReporter) warn(site hangSite) {
	attrs := []any{"pid", r.tp.cfg.pid}
	key := site.key
	if q := site.queue; q != nil {
		attrs = append(attrs, string(q.kind), q.name)
		// Only the queue of a group has keys. Show them as balance.KeyOf does.
		key, _ = url.PathUnescape(strings.TrimPrefix(key, q.name+"/"))
	} else {
		attrs = append(attrs, "queue", "inbox")
	}
	if site.key != "" {
		attrs = append(attrs, "key", key)
	}

	r.log.Warn("requests time out in the queue, because handlers hang or are too slow; "+
		"give their work a deadline, as middleware.Awaited does", attrs...)
}

// workersHang reports whether a handler is running, and stale requests wait for a worker.
func (box *inbox) workersHang() bool {
	if box.handling.Load() == 0 {
		return false
	}

	box.mu.Lock()
	defer box.mu.Unlock()
	stale := 0
	for i := range min(box.n, maxStaleScan) {
		if isStaleRequest(box.at(i)) {
			stale++
		}
	}
	return stale >= minStaleRequests
}

// hungKeys returns the keys for which stale requests wait, or would wait without the sweep.
func (k *keyQueues) hungKeys() (keys []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, queue := range k.waiting {
		stale := 0
		for _, deadline := range k.sweptDeadlines[key] {
			if time.Since(deadline) > staleRequestDelay {
				stale++
			}
		}
		for _, m := range queue[:min(len(queue), maxStaleScan)] {
			if isStaleRequest(m) {
				stale++
			}
		}

		if stale >= minStaleRequests {
			keys = append(keys, key)
		}
	}
	return keys
}

func isStaleRequest(m *Message) bool {
	deadline, ok := directRequestDeadline(m)
	return ok && time.Since(deadline) > staleRequestDelay
}

// directRequestDeadline is Message.Deadline for requests only. It excludes those of Gather, whose
// sender expects that busy members do not reply.
func directRequestDeadline(m *Message) (deadline time.Time, ok bool) {
	if !m.IsRequest() || m.To == Everyone {
		return time.Time{}, false
	}
	return m.Deadline()
}
