package status

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/wire"
)

const (
	// promptReplyTime is how soon members answer that are near and well.
	promptReplyTime = 20 * time.Millisecond
	// maxProbedMembers is about how many processes a read finds out, one by one, why they are not heard.
	maxProbedMembers = 16
	// diagnoseTimeout is how long processes that have failed, and are still connected, have to say why.
	diagnoseTimeout = 500 * time.Millisecond
)

// addVitals adds what the members say of themselves.
func (r *reader) addVitals(ctx context.Context, f *Fabric) error {
	var pids []fabric.PID
	for _, m := range f.Members {
		if !m.NoInbox {
			pids = append(pids, m.PID)
		}
	}
	if r.cfg.Ask <= 0 || len(pids) == 0 {
		return nil
	}
	answers, err := r.requestVitals(ctx, pids, r.cfg.Ask)
	// If the server has refused something on this connection, that may have been the question.
	heard := err == nil && !errors.Is(r.messages.LastError(), nats.ErrPermissionViolation)
	for i := range f.Members {
		m := &f.Members[i]
		if v, ok := answers[m.PID]; ok {
			m.Vitals, m.Version = vitalsOf(v), v.Version
		}
		m.Silent = heard && !m.NoInbox && m.Vitals == nil
	}
	return err
}

// diagnoseFailed finds out which of the members that failed lately are still connected, and asks those why they do not
// renew their leases. A server with a full disk tells only its log. But its members notice that it takes no writes.
func (r *reader) diagnoseFailed(ctx context.Context, f *Fabric) error {
	var pids []fabric.PID
	for _, d := range f.Gone {
		if d.Failed && f.Time.Sub(d.Time) < failureWarningTTL && len(pids) < maxProbedMembers {
			pids = append(pids, d.PID)
		}
	}
	here, err := r.probeConnected(ctx, pids)
	if err != nil {
		return nil // nothing is said of connections then
	}
	pids = nil
	for i := range f.Gone {
		d := &f.Gone[i]
		if d.Connected = slices.Contains(here, d.PID); d.Connected && !d.noInbox {
			pids = append(pids, d.PID)
		}
	}
	if len(pids) == 0 {
		return nil
	}
	answers, err := r.requestVitals(ctx, pids, diagnoseTimeout)
	for i := range f.Gone {
		f.Gone[i].trouble = kv.Trouble(answers[f.Gone[i].PID].Trouble)
	}
	return err
}

// requestVitals asks all processes with one broadcast, and returns the answers of pids. It waits for limit, and for the
// round trips that lie between. It does not wait for processes that are not connected.
func (r *reader) requestVitals(ctx context.Context, pids []fabric.PID, limit time.Duration) (map[fabric.PID]wire.Vitals, error) {
	secret := nuid.Next()
	t := wire.Tag{Kind: wire.KindVitals, Nonce: secret[len(secret)-wire.NonceLen:], ID: 1, Secret: secret[:wire.SecretLen]}
	sub, err := r.messages.SubscribeSync(string(t.Append([]byte(r.subjects.Reply(r.subjects.Me, "*")))))
	if err != nil {
		return nil, err
	}
	defer sub.Unsubscribe()
	if err := r.messages.PublishRequest(r.subjects.Everyone(), string(t.Append([]byte(r.subjects.Reply(r.subjects.Me, wire.Nobody)))), nil); err != nil {
		return nil, err
	}
	sent, answers, waits := time.Now().Add(2*time.Duration(r.roundTrip.Load())), map[fabric.PID]wire.Vitals{}, map[fabric.PID]bool{}
	for _, pid := range pids {
		waits[pid] = true
	}
	collect := func(limit time.Duration) {
		ctx, cancel := context.WithDeadline(ctx, sent.Add(limit))
		defer cancel()
		for len(waits) > 0 {
			m, err := sub.NextMsgWithContext(ctx)
			if err != nil {
				return
			}
			from, _, ok := r.subjects.ParseReply(m.Subject)
			if v, legal := wire.ParseVitals(m.Data); ok && legal && waits[fabric.PID(from)] {
				answers[fabric.PID(from)] = v
				delete(waits, fabric.PID(from))
			}
		}
	}
	if collect(min(promptReplyTime, limit)); len(waits) > maxProbedMembers {
		collect(limit)
	}
	if len(waits) > 0 {
		late := slices.Collect(maps.Keys(waits))
		if here, err := r.probeConnected(ctx, late); err == nil {
			maps.DeleteFunc(waits, func(pid fabric.PID, _ bool) bool { return !slices.Contains(here, pid) })
			late = here
		}
		collect(limit + 2*r.longestRoundTrip(ctx, late[:min(len(late), maxProbedMembers)]))
	}
	return answers, context.Cause(ctx)
}

// longestRoundTrip returns the longest round trip between one of these processes and the server, as their sessions state it.
func (r *reader) longestRoundTrip(ctx context.Context, pids []fabric.PID) (trip time.Duration) {
	var keys []string
	for _, pid := range pids {
		keys = append(keys, lease.KeySession(string(pid)))
	}
	entries, _ := r.bucket.GetAll(ctx, keys) // without them, the limit stays as it is
	for _, e := range entries {
		if s, err := lease.ParseSession(e); err == nil {
			trip = max(trip, time.Duration(min(s.TripMS, maxTripMS))*time.Millisecond)
		}
	}
	return trip
}

// maxTripMS bounds the round trip that a member may state, in milliseconds.
const maxTripMS = 1000

// probeConnected returns those of pids under which a process is connected. For each of the others, the server's 503
// comes before the answer to a flush.
func (r *reader) probeConnected(ctx context.Context, pids []fabric.PID) ([]fabric.PID, error) {
	var subs []*nats.Subscription
	for _, pid := range pids {
		sub, err := r.messages.SubscribeSync(r.messages.NewInbox())
		if err != nil {
			return nil, err
		}
		defer sub.Unsubscribe()
		if err := r.messages.PublishRequest(r.subjects.Reply(string(pid), string(r.cfg.PID))+wire.Presence, sub.Subject, nil); err != nil {
			return nil, err
		}
		subs = append(subs, sub)
	}
	if len(subs) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()
	err := conn.Flush(ctx, r.messages)
	if refused := r.messages.LastError(); err != nil || errors.Is(refused, nats.ErrPermissionViolation) {
		return nil, cmp.Or(err, refused)
	}
	var here []fabric.PID
	for i, sub := range subs {
		if _, err := sub.NextMsg(time.Nanosecond); !errors.Is(err, nats.ErrNoResponders) {
			here = append(here, pids[i])
		}
	}
	return here, nil
}

func vitalsOf(v wire.Vitals) *Vitals {
	return &Vitals{
		Waiting: int(v.Waiting), Limit: int(v.Limit), Bytes: int64(v.Bytes), LimitBytes: int64(v.LimitBytes),
		Sent: v.Sent, Received: v.Received, Rejected: v.Rejected, Dropped: v.Dropped, Expired: v.Expired, Undeliverable: v.Undeliverable,
		Links: int(v.Links), Lease: int64(v.Lease), Left: int64(v.Left),
	}
}
