package fabric

import (
	"cmp"
	"testing"
	"time"
)

// An admissionHistory feeds an admission, with a clock of its own.
type admissionHistory struct {
	admission
	now time.Time
}

func (h *admissionHistory) request(waited, timeout time.Duration) senderDeadline {
	return senderDeadline{deadline: h.now.Add(timeout - waited), timeout: timeout}
}

func TestAdmissionRule(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	const usualTimeout = 5 * s
	type step = func(*admissionHistory)
	replies := func(count int, waited, took time.Duration) step {
		return func(h *admissionHistory) {
			for range count {
				h.recordHandling(took)
				h.recordReply(h.request(waited+took, usualTimeout), waited, took)
			}
		}
	}
	request := func(waited, timeout time.Duration) step {
		return func(h *admissionHistory) { h.admit(h.now, h.request(waited, timeout)) }
	}
	pass := func(d time.Duration) step { return func(h *admissionHistory) { h.now = h.now.Add(d) } }

	quick := replies(100, 0, 500*ms)
	slow := replies(100, 0, 4*s)
	late := func(count int) step { return replies(count, 2*s, 4*s) }
	overload := late(100)

	for _, tc := range []struct {
		name            string
		before          []step
		waited, timeout time.Duration
		rejected        bool
	}{
		{name: "the deadline has passed", waited: 5 * s, rejected: true},
		{name: "enough time is left", before: []step{quick}, waited: 4250 * ms},
		{name: "too little is left", before: []step{quick}, waited: 4750 * ms, rejected: true},
		{name: "one handler took an hour", before: []step{quick, replies(1, 0, time.Hour)}, waited: 3500 * ms},
		{name: "slow handlers, and half is left", before: []step{slow}, waited: 2500 * ms},
		{name: "slow handlers, and less is left", before: []step{slow}, waited: 2501 * ms, rejected: true},

		{name: "three late replies", before: []step{slow, late(3)}, waited: 2 * s},
		{name: "four late replies", before: []step{slow, late(4)}, waited: 2 * s, rejected: true},
		{name: "timely replies between them", before: []step{late(3), slow, late(3)}, waited: 2 * s},
		{name: "replies are late even after a brief wait", before: []step{replies(100, 2*s, 4400*ms)}, waited: 2 * s},
		{name: "an average handler still fits", before: []step{overload}, waited: 900 * ms},
		{name: "an eighth is used up", before: []step{overload}, waited: 500 * ms, timeout: 4 * s},
		{name: "more is used up", before: []step{overload}, waited: 501 * ms, timeout: 4 * s, rejected: true},

		{name: "timely replies follow", before: []step{overload, slow}, waited: 2 * s, rejected: true},
		{name: "handlers are quick again", before: []step{overload, quick}, waited: 2 * s},
		{name: "the queue was empty", before: []step{overload, request(ms, 5*s)}, waited: 2 * s},
		{name: "a patient caller was served", before: []step{overload, request(s, 11*s)}, waited: 2 * s},
		{name: "a similar caller was served", before: []step{overload, request(s, 10*s)}, waited: 2 * s, rejected: true},
		{name: "nine timeouts later", before: []step{overload, pass(45 * s)}, waited: 2 * s, rejected: true},
		{name: "ten of a shorter timeout later", before: []step{overload, pass(45 * s)}, waited: 2 * s, timeout: 4 * s},
		{
			name:   "ten timeouts later, with a rejection meanwhile",
			before: []step{overload, pass(45 * s), request(2*s, 5*s), pass(5 * s)}, waited: 2 * s,
		},
	} {
		h := &admissionHistory{now: time.Now()}
		for _, apply := range tc.before {
			apply(h)
		}

		timeout := cmp.Or(tc.timeout, usualTimeout)
		if got := h.admit(h.now, h.request(tc.waited, timeout)); got == tc.rejected {
			t.Errorf("%s: admit after %v of %v = %t, want %t", tc.name, tc.waited, timeout, got, !tc.rejected)
		}
	}
}
