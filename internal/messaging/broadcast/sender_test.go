package broadcast

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	retention = 10 * time.Second
	timeout   = 5 * time.Second
)

var web = Member{PID: "web", Nonce: "first1", Inc: 1}

// A fixture is a Sender with a view that the test sets. It records what the Sender puts out.
type fixture struct {
	*Sender

	mu      sync.Mutex // guards the fields below
	view    View
	changed chan struct{}
	polls   []wire.Poll
	copied  []uint64
	reports []uint64
	lastID  uint64
}

// withSender runs test in fake time, with a view that lists web.
func withSender(t *testing.T, test func(t *testing.T, f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{changed: make(chan struct{})}
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		f.Sender = NewSender(Config{
			View: f.currentView, Publish: f.recordPublish, Report: f.recordReport, Done: t.Context().Done(), Timeout: timeout,
			OnBroadcast: func() {},
			Reconnects:  func() uint64 { return 0 },
			LastSend:    func(string) wire.LinkPosition { return wire.LinkPosition{} },
			Go:          func(run func()) bool { running.Go(run); return true },
		})
		f.list(web)
		test(t, f)
	})
}

func (f *fixture) currentView() View {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.view
}

func (f *fixture) recordPublish(_, typ string, data []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if typ == wire.TypePoll {
		poll, _ := wire.ParsePoll(data)
		f.polls = append(f.polls, poll)
	} else {
		c, _ := wire.ParseCopy(data)
		f.copied = append(f.copied, c.Number)
	}
}

func (f *fixture) recordReport(_ string, id uint64, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reports = append(f.reports, id)
}

// list changes the view.
func (f *fixture) list(members ...Member) {
	f.mu.Lock()
	close(f.changed)
	f.changed = make(chan struct{})
	f.view = View{Members: members, Retention: retention, Changed: f.changed}
	f.mu.Unlock()
	synctest.Wait()
}

// broadcast publishes count broadcasts of the given size, whose IDs equal their numbers.
func (f *fixture) broadcast(count, size int) {
	for range count {
		f.lastID++
		f.Append(wire.AppendItem(nil, &wire.Item{Kind: wire.KindBroadcast, ID: f.lastID, Data: make([]byte, size)}), 1)
	}
	synctest.Wait()
}

// answer passes in a position of web that answers the latest poll.
func (f *fixture) answer(p wire.Position) {
	synctest.Wait()
	p.Nonce = web.Nonce
	if len(f.polls) > 0 {
		p.Poll = f.polls[len(f.polls)-1].Serial
	}
	f.HandlePosition(web.PID, p)
	synctest.Wait()
}

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func wantNumbers(t *testing.T, what string, got []uint64, want ...uint64) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestMemberThatConfirmsCostsNothingMore(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		for next := uint64(2); next < 10; next++ {
			f.broadcast(1, 10)
			sleep(wire.AckDelay)
			f.answer(wire.Position{First: 1, Next: next})
		}
		sleep(time.Hour)

		if len(f.polls) > 0 {
			t.Errorf("got the polls %+v, want none", f.polls)
		}
		if f.log.bytes != 0 {
			t.Errorf("the log has %d bytes, want 0", f.log.bytes)
		}
	})
}

func TestRepairCopiesOnlyWhatIsLacking(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(8, 100<<10)

		f.answer(wire.Position{First: 1, Next: 2, Lacks: 5, NeedsPoll: true})
		wantNumbers(t, "the first copies", f.copied, 2, 3, 4)

		// This position has crossed the copies.
		f.HandlePosition(web.PID, wire.Position{Nonce: web.Nonce, First: 1, Next: 2, Lacks: 5, NeedsPoll: true})
		f.answer(wire.Position{First: 1, Next: 5, Lacks: 2})
		wantNumbers(t, "all copies", f.copied, 2, 3, 4, 5, 6)
		wantNumbers(t, "the reports", f.reports)
	})
}

func TestFullLogReportsOnlyWhatIsLacking(t *testing.T) {
	for name, lacks := range map[string]uint64{"the member is only slow": 0, "the member lacks them": 40} {
		t.Run(name, func(t *testing.T) {
			withSender(t, func(t *testing.T, f *fixture) {
				f.broadcast(40, 1<<20)
				if f.log.bytes > maxLogBytes {
					t.Errorf("the log has %d bytes, want at most %d", f.log.bytes, maxLogBytes)
				}
				dropped := f.log.oldest() - 1

				f.answer(wire.Position{First: 1, Next: 1, Lacks: lacks})
				wantNumbers(t, "the reports", f.reports, make([]uint64, min(lacks, dropped))...)
			})
		})
	}
}

func TestLateStartIsReported(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(4, 10)

		f.answer(wire.Position{First: 3, Next: 5})
		wantNumbers(t, "the reports", f.reports, 1, 2)
	})
}

func TestRejectionWithoutANackIsReported(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(4, 10)
		f.CountNacked(web.PID, 1)

		f.answer(wire.Position{First: 1, Next: 5, Rejected: 3})
		f.answer(wire.Position{First: 1, Next: 5, Rejected: 3})
		wantNumbers(t, "the reports", f.reports, 0, 0)
	})
}

func TestSuccessorIsOwedNothingOld(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(2, 10)
		f.list(Member{PID: web.PID, Nonce: "second"})
		f.broadcast(1, 10)
		sleep(2 * pollInterval)

		want := wire.Poll{Nonce: "second", Serial: 1, Start: 3, Last: 3}
		if len(f.polls) == 0 || f.polls[0] != want {
			t.Errorf("got the polls %+v, want first %+v", f.polls, want)
		}
		wantNumbers(t, "the reports", f.reports)
	})
}

func TestAbsentMember(t *testing.T) {
	tests := []struct {
		name                    string
		absence                 time.Duration
		wantCopies, wantReports []uint64
	}{
		{"it returns in time", retention / 2, []uint64{2, 3}, []uint64{77}},
		{"it returns after the log was freed", 2 * retention, nil, []uint64{77, 0, 0}},
		{"it was forgotten", 2 * maxSilence, nil, nil},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withSender(t, func(t *testing.T, f *fixture) {
				f.broadcast(1, 10)
				f.answer(wire.Position{First: 1, Next: 2})
				f.list()
				f.broadcast(2, 10)
				f.AddressLarge(77)
				sleep(test.absence)
				wantNumbers(t, "the reports during the absence", f.reports)

				f.list(web)
				f.answer(wire.Position{First: 1, Next: 2, Lacks: 2})
				wantNumbers(t, "the copies", f.copied, test.wantCopies...)
				wantNumbers(t, "the reports", f.reports, test.wantReports...)
			})
		})
	}
}

func TestMemberThatNeverReturnsCausesNoReport(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(1, 10)
		f.answer(wire.Position{First: 1, Next: 2})
		f.list()

		const interval = 7 * time.Second // so a broadcast finds the expired member before a tick does
		for range 2 * maxSilence / interval {
			sleep(interval)
			f.broadcast(1, 10)
		}
		wantNumbers(t, "the reports", f.reports)
	})
}

func TestMemberThatFailedBeforeTheFirstBroadcastIsOwedIt(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.list()
		f.AddFailed(web, retention)
		f.broadcast(1, 10)

		f.list(web)
		f.answer(wire.Position{First: 1, Next: 1, Lacks: 1})
		wantNumbers(t, "the copies", f.copied, 1)
	})
}

func TestMemberThatWasAbsentAtTheJoin(t *testing.T) {
	tests := []struct {
		name      string
		listed    Member
		wantStart uint64
	}{
		{"it returns", web, 1},
		{"a successor takes its PID", Member{PID: web.PID, Nonce: "second", Inc: 2}, 3},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withSender(t, func(t *testing.T, f *fixture) {
				f.list()
				f.AddAbsent(web.PID, web.Inc, retention)
				f.broadcast(2, 10)

				// The process is connected, and asks where to start before the view lists it.
				f.HandlePosition(web.PID, wire.Position{Nonce: test.listed.Nonce, NeedsPoll: true})
				f.list(test.listed)

				want := []wire.Poll{{Nonce: test.listed.Nonce, Serial: 1, Start: test.wantStart, Last: 2}}
				if !slices.Equal(f.polls, want) {
					t.Errorf("got the polls %+v, want %+v", f.polls, want)
				}
			})
		})
	}
}

func TestMissingMemberIsNotAbandonedWhileItsPollIsInFlight(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(1, 10)
		f.HandleBounce(web.PID)

		f.BeginFlush()
		f.Abandon(errdefs.ErrClosed)
		wantNumbers(t, "the reports", f.reports)
	})
}

func TestBroadcastAfterTheLastFlushIsUnsettledOnlyForAMissingMember(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.BeginFlush()
		f.broadcast(1, 10)
		if got := f.Unsettled(); len(got) > 0 {
			t.Errorf("Unsettled() = %v while the broadcast is on its way, want none", got)
		}

		f.HandleBounce(web.PID)
		if got := f.Unsettled(); len(got) != 1 {
			t.Errorf("Unsettled() = %v after a bounce, want %s", got, web.PID)
		}
	})
}

func TestSilentMemberIsGivenUp(t *testing.T) {
	withSender(t, func(t *testing.T, f *fixture) {
		f.broadcast(2, 10)
		sleep(maxSilence + 2*pollInterval)
		wantNumbers(t, "the reports", f.reports, 1, 2)

		// The member may have forgotten what it has, so it must get no copy.
		f.answer(wire.Position{First: 1, Next: 1, Lacks: 2})
		wantNumbers(t, "the copies", f.copied)
	})
}

func TestAwaitConfirmed(t *testing.T) {
	tests := []struct {
		name     string
		react    func(f *fixture)
		wantErr  error
		wantTook time.Duration
	}{
		{"the member confirms", func(f *fixture) { f.answer(wire.Position{First: 1, Next: 2}) }, nil, time.Second},
		{"the member is not connected", func(f *fixture) { f.HandleBounce(web.PID) }, nil, time.Second},
		{"the member leaves the view", func(f *fixture) { f.list() }, nil, time.Second},
		{"the member is silent", func(*fixture) {}, context.DeadlineExceeded, timeout},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withSender(t, func(t *testing.T, f *fixture) {
				f.broadcast(1, 10)
				began, result := time.Now(), make(chan error, 1)
				go func() { result <- f.AwaitConfirmed(t.Context(), f.BeginFlush()) }()
				sleep(time.Second)
				test.react(f)

				if err := <-result; !errors.Is(err, test.wantErr) {
					t.Errorf("got %v, want %v", err, test.wantErr)
				}
				if took := time.Since(began); took != test.wantTook {
					t.Errorf("took %v, want %v", took, test.wantTook)
				}

				f.Abandon(errdefs.ErrClosed)
				if reported := len(f.reports) > 0; reported != (test.wantErr != nil) {
					t.Errorf("Abandon has reported %v, want a report only for a silent member", f.reports)
				}
			})
		})
	}
}
