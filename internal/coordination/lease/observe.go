package lease

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A Holder names the process that holds a claim. If no process holds it, all fields but To are zero.
type Holder struct {
	PID      string
	Inc      uint64
	Term     uint64
	Token    uint64
	Since    time.Time
	Priority int
	// Suspected is true if the holder has missed two renewals. Its lease may expire, but the holder may
	// also still renew it in time.
	Suspected bool
	// To is the process that the last holder handed the claim to. It is empty once the claim is taken.
	To string
}

// Holder reads which process holds the claim key, without waiting. It returns no holder if the bucket does
// not exist, if this session knows that it has lost the claim, or if the last holder has not renewed its
// session within its lease, even if nobody has ended that incarnation yet.
func (s *Session) Holder(ctx context.Context, key string) (Holder, error) {
	e, err := s.b.Get(ctx, key)
	if errors.Is(err, kv.ErrNoBucket) {
		return Holder{}, nil
	}
	if err != nil || e.Value == nil {
		return Holder{}, err
	}
	r, err := ParseClaim(e)
	if err != nil {
		return Holder{}, err
	}
	h := r.Holder(e.Rev)
	alive, err := s.seemsAlive(ctx, h)
	if err != nil || !alive || s.Claim(key).isLostGrant(h) {
		return Holder{To: h.To}, err
	}
	return h, nil
}

// A Claimed is a claim that has a record, and its holder.
type Claimed struct {
	Key    string
	Holder Holder // the zero Holder if no process seems to hold the claim
	Term   uint64 // the number of the last term
	// Foreign is true if the fabric did not write the record.
	Foreign bool
}

// Claims reads all claims that match pattern, in no order. It judges each holder as [Session.Holder] does. The
// claims are read one after the other, so the list may show a state that never existed at one moment.
func (s *Session) Claims(ctx context.Context, pattern string) ([]Claimed, error) {
	entries, err := s.b.Bulk().List(ctx, pattern)
	if errors.Is(err, kv.ErrNoBucket) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	type life struct {
		pid string
		inc uint64
	}
	alive := map[life]bool{}
	all := make([]Claimed, 0, len(entries))
	for _, e := range entries {
		r, err := ParseClaim(e)
		if err != nil {
			all = append(all, Claimed{Key: e.Key, Foreign: true})
			continue
		}
		if r.Deleted {
			continue
		}
		h := r.Holder(e.Rev)
		l := life{h.PID, h.Inc}
		if _, known := alive[l]; !known {
			if alive[l], err = s.seemsAlive(ctx, h); err != nil {
				return nil, err
			}
		}
		if !alive[l] {
			h = Holder{To: h.To}
		}
		all = append(all, Claimed{Key: e.Key, Holder: h, Term: r.Term})
	}
	return all, nil
}

// seemsAlive reads whether the incarnation of h is [Alive].
func (s *Session) seemsAlive(ctx context.Context, h Holder) (bool, error) {
	if h.PID == "" {
		return false, nil
	}
	r, alive, err := AliveAs(ctx, s.b, h.PID)
	return alive && r.Inc == h.Inc, err
}

// Holder returns the holder that r names. r was stored at rev. The holder may have ended since.
func (r ClaimRecord) Holder(rev uint64) Holder {
	switch {
	case r.State == stateHandover:
		return Holder{To: r.To}
	case !r.Held():
		return Holder{}
	case r.Token != 0:
		rev = r.Token
	}
	return Holder{PID: r.PID, Inc: r.Inc, Term: r.Term, Token: rev, Since: r.Since, Priority: r.Priority}
}

// IsOver reads whether incarnation inc of pid is over.
func (s *Session) IsOver(ctx context.Context, pid string, inc uint64) (bool, error) {
	e, err := s.b.Get(ctx, bucketkey.PIDClaim(pid))
	return isOver(e, inc), err
}

// isOver reports whether e, the claim of a PID, proves that incarnation inc is over. A deleted or
// overwritten record proves nothing: the holder can no longer renew its lease, but trusts the lease until
// it expires. A challenger has to end such an incarnation.
func isOver(e kv.Entry, inc uint64) bool { return e.Rev > inc && isPID(e) }

// isPID reports whether e is a valid claim of a PID, and has not been deleted or overwritten.
func isPID(e kv.Entry) bool {
	_, err := ParsePID(e)
	return err == nil
}

// Observe calls report with the holder of the claim key, at once and after each change. A change is a new
// holder, no holder, or a change of Suspected. A holder whose lease has expired counts as none. Observe
// runs until ctx ends or report returns false. If holders change quickly, it may skip some of them, but
// never the last.
func (s *Session) Observe(ctx context.Context, key string, report func(Holder) bool) error {
	o := &observer{s: s, localClaim: s.Claim(key)}
	var err error
	o.claim, err = s.b.WatchRecord(ctx, key)
	if err != nil {
		return err
	}
	defer o.claim.Close()
	defer func() { _ = o.setHolder(ctx, Holder{}) }() // only closes the watches
	var reported Holder
	for first := true; ; {
		synced, err := o.handleNextEvent(ctx)
		if err != nil {
			return err
		}
		if synced && first && o.holder().PID != "" { // its lease may have expired long ago
			o.checkSilence(ctx)
		}
		if h := o.holder(); synced && (first || h != reported) {
			if !report(h) {
				return nil
			}
			first, reported = false, h
		}
	}
}

// An observer tracks the holder of one claim. It is not safe for concurrent use.
type observer struct {
	s          *Session
	localClaim *Claim
	claim      *kv.Watch
	current    Holder
	// expired is set if the holder's lease has expired or its PID has no claim, and no renewal has been
	// seen since. The holder has then probably crashed while no process was there to record it.
	expired bool

	pid, session *kv.Watch   // of the holder; nil if there is no holder
	timer        *time.Timer // fires when the holder has been silent for too long
	checkedRev   uint64      // the revision of the holder's session that checkSilence read last
}

// holder returns the holder to report.
func (o *observer) holder() Holder {
	if o.expired || o.localClaim.isLostGrant(o.current) {
		return Holder{}
	}
	return o.current
}

// setHolder makes h the holder, and watches the records of its process.
func (o *observer) setHolder(ctx context.Context, h Holder) (err error) {
	same := h.PID != "" && h.PID == o.current.PID && h.Inc == o.current.Inc
	h.Suspected = same && o.current.Suspected
	o.current = h
	if same {
		return nil
	}
	if o.pid != nil {
		o.pid.Close()
		o.session.Close()
		o.timer.Stop()
		o.pid = nil
		o.session = nil
		o.timer = nil
	}
	if h.PID == "" {
		return nil
	}
	pid, err := o.s.b.WatchRecord(ctx, bucketkey.PIDClaim(h.PID))
	if err != nil {
		return err
	}
	session, err := o.s.b.Watch(ctx, bucketkey.Session(h.PID))
	if err != nil {
		pid.Close()
		return err
	}
	o.pid, o.session = pid, session
	o.timer, o.checkedRev = time.NewTimer(suspectAfter(o.s.b.MaxLease())), 0
	return nil
}

// handleNextEvent waits for one event and handles it. synced is true once the claim has been read.
func (o *observer) handleNextEvent(ctx context.Context) (synced bool, err error) {
	var pid, session <-chan struct{}
	var silence <-chan time.Time
	if o.pid != nil {
		pid = o.pid.Changed()
		session = o.session.Changed()
		silence = o.timer.C
	}
	select {
	case <-ctx.Done():
		return false, context.Cause(ctx)
	case <-o.claim.Changed():
		entries, synced := o.claim.Take()
		h := o.current
		for _, e := range entries {
			h = holderOf(e, h)
		}
		if h.PID != o.current.PID || h.Inc != o.current.Inc {
			o.expired = false
			if h.PID != "" {
				h = o.checkNewHolder(ctx, h)
			}
		}
		return synced, o.setHolder(ctx, h)
	case <-pid:
		entries, _ := o.pid.Take()
		for _, e := range entries {
			if isOver(e, o.current.Inc) {
				return true, o.setHolder(ctx, Holder{})
			}
		}
	case <-session:
		entries, _ := o.session.Take()
		for _, e := range entries {
			o.onSessionRecord(e)
		}
	case <-silence:
		o.checkSilence(ctx)
	}
	return true, nil
}

// checkNewHolder reads the claim of a new holder's PID, and returns no holder if its incarnation is over.
func (o *observer) checkNewHolder(ctx context.Context, h Holder) Holder {
	e, err := o.s.b.Get(ctx, bucketkey.PIDClaim(h.PID))
	switch {
	case err != nil:
	case isOver(e, h.Inc):
		return Holder{}
	case !isPID(e):
		o.expired = true
	}
	return h
}

// onSessionRecord handles an entry of the holder's session.
func (o *observer) onSessionRecord(e kv.Entry) {
	r, err := ParseSession(e)
	if err == nil && r.Inc == o.current.Inc && e.Rev != o.checkedRev {
		o.current.Suspected, o.expired = false, false
		o.timer.Reset(suspectAfter(r.Lease()) - time.Since(e.Seen))
	}
}

// checkSilence reads the age of the holder's session, because the notification of a renewal may have been
// lost. A silent holder is first suspected, and marked as expired when its lease has run out.
func (o *observer) checkSilence(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	now, err := o.s.b.Clock(ctx)
	var e kv.Entry
	if err == nil {
		e, err = o.s.b.Get(ctx, bucketkey.Session(o.current.PID))
	}
	if err != nil {
		o.current.Suspected = true
		o.timer.Reset(time.Second)
		return
	}
	lease, silent := o.s.leaseOf(e), now.Sub(e.Stored)
	o.checkedRev, o.current.Suspected = e.Rev, silent >= suspectAfter(lease)
	o.expired = !isSession(e, o.current.Inc) || silent >= lease
	switch {
	case o.expired:
	case o.current.Suspected:
		o.timer.Reset(lease - silent)
	default:
		o.timer.Reset(suspectAfter(lease) - silent)
	}
}

// holderOf returns the holder that e names, or before if the fabric did not write the record.
func holderOf(e kv.Entry, before Holder) Holder {
	if e.Value == nil {
		return Holder{}
	}
	r, err := ParseClaim(e)
	if err != nil {
		return before
	}
	return r.Holder(e.Rev)
}
