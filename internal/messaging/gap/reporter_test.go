package gap

import (
	"errors"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const testNonce = "nonce1"

var errOffline = errors.New("offline")

// A reporterFixture is a Reporter whose reports are recorded.
type reporterFixture struct {
	*Reporter

	mu      sync.Mutex // guards the fields below
	offline bool
	reports []wire.TopicReport
}

func newReporterFixture(t *testing.T, maxPayload int) *reporterFixture {
	f := new(reporterFixture)
	send := func(data []byte) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.offline {
			return errOffline
		}
		report, ok := wire.ParseTopicReport(data)
		if !ok || len(data) > maxPayload {
			t.Errorf("got a report of %d bytes, valid: %v; want a valid one of at most %d", len(data), ok, maxPayload)
		}
		f.reports = append(f.reports, report)
		return nil
	}
	f.Reporter = NewReporter(ReporterConfig{Nonce: testNonce, Send: send, MaxPayload: func() int64 { return int64(maxPayload) }})
	t.Cleanup(f.Close)
	return f
}

func (f *reporterFixture) publish(topic wire.TopicHash, ids ...uint64) {
	for _, id := range ids {
		f.Publish(&Topic{Hash: topic}, id, func() error { return nil })
	}
}

func (f *reporterFixture) setOffline(offline bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.offline = offline
}

// after waits, and returns the reports since the previous call.
func (f *reporterFixture) after(d time.Duration) []wire.TopicReport {
	time.Sleep(d)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	reports := f.reports
	f.reports = nil
	return reports
}

func expectReports(t *testing.T, got []wire.TopicReport, want ...wire.TopicReport) {
	t.Helper()
	for i := range want {
		want[i].Nonce = testNonce
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got the reports\n%+v, want\n%+v", got, want)
	}
}

func TestReporterReportsRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		expectReports(t, f.after(time.Minute))

		// The first publish is reported at once.
		f.publish(1, 10)
		expectReports(t, f.after(0), wire.TopicReport{
			SentAt: time.Minute, Runs: []wire.TopicRun{{Topic: 1, First: 10, Last: 10, Count: 1, BeganAt: time.Minute}},
		})

		// A publish that fails does not count, but a message that is lost later does.
		f.publish(1, 11, 13)
		time.Sleep(interval / 2)
		if err := f.Publish(&Topic{Hash: 1}, 14, func() error { return errOffline }); err != errOffline {
			t.Errorf("Publish = %v, want %v", err, errOffline)
		}
		f.CountLost(&Topic{Hash: 2}, 15)
		expectReports(t, f.after(interval/2), wire.TopicReport{
			Earlier: 1, EarlierAt: time.Minute, SentAt: time.Minute + interval, Runs: []wire.TopicRun{
				{Topic: 1, First: 11, Last: 13, Count: 2, BeganAt: time.Minute},
				{Topic: 2, First: 15, Last: 15, Count: 1, BeganAt: time.Minute + interval/2},
			},
		})
	})
}

func TestTopicOutlastsItsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		kept := &Topic{Hash: 1}
		f.publish(2, 1, 2)
		f.CountLost(kept, 3)
		f.CountLost(kept, 4)
		f.after(interval)

		// Another topic now has the position of the kept one, which another Topic also stands for.
		f.publish(1, 5)
		f.publish(2, 6)
		f.CountLost(kept, 7)
		f.publish(1, 8)

		expectReports(t, f.after(interval), wire.TopicReport{
			Earlier: 2, EarlierAt: interval, SentAt: 2 * interval, Runs: []wire.TopicRun{
				{Topic: 1, First: 5, Last: 8, Count: 3, BeganAt: interval},
				{Topic: 2, First: 6, Last: 6, Count: 1, BeganAt: interval},
			},
		})
	})
}

func TestReporterRestsAndThenStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		f.publish(1, 1)

		reports := f.after(time.Hour)
		for i, r := range reports[1:] {
			if gap := r.SentAt - reports[i].SentAt; reports[i].State == wire.PublisherActive && gap > 3*time.Second {
				t.Errorf("the report at %v follows an active one after %v, want at most 3s", r.SentAt, gap)
			}
		}
		rest := slices.IndexFunc(reports, func(r wire.TopicReport) bool { return r.State == wire.PublisherResting })
		if got := reports[rest].SentAt; got != 2*time.Minute {
			t.Errorf("the reporter rests from %v, want 2m", got)
		}
		if got := reports[len(reports)-1].SentAt; got != 5*time.Minute {
			t.Errorf("the last report is at %v, want 5m", got)
		}

		f.Close()
		expectReports(t, f.after(0))
	})
}

func TestRestingReporterReportsAPublishAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		f.publish(1, 1)
		f.after(3 * time.Minute)

		f.publish(1, 2)

		if got := f.after(0); len(got) != 1 || got[0].State != wire.PublisherActive {
			t.Errorf("got the reports %+v, want an active one", got)
		}
	})
}

func TestReporterKeepsRunsWhileOffline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		f.setOffline(true)
		f.publish(1, 1, 2)
		f.after(time.Hour)

		f.setOffline(false)
		f.publish(1, 3)

		expectReports(t, f.after(interval), wire.TopicReport{
			SentAt: time.Hour + interval, Runs: []wire.TopicRun{{Topic: 1, First: 1, Last: 3, Count: 3}},
		})
	})
}

func TestReporterSplitsALongGoodbye(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const topics = 1000
		f := newReporterFixture(t, 4096)
		for topic := range wire.TopicHash(topics) {
			f.publish(topic, 1<<31)
		}

		f.Close()
		f.publish(1, 1)

		reports, runs := f.after(time.Minute), 0
		for i, r := range reports {
			runs += len(r.Runs)
			if isLast := i == len(reports)-1; r.Earlier != uint64(i) || (r.State == wire.PublisherGone) != isLast {
				t.Errorf("report %d of %d follows %d others, and has the state %d", i, len(reports), r.Earlier, r.State)
			}
		}
		if runs != topics {
			t.Errorf("got %d runs, want %d", runs, topics)
		}
	})
}

func TestDisabledReporterSendsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newReporterFixture(t, 1<<20)
		f.publish(1, 1, 2)
		f.after(0)

		f.Disable()
		f.publish(2, 3)
		expectReports(t, f.after(time.Minute))
		f.Close()
		expectReports(t, f.after(0))
	})
}
