package gap

import (
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A scene is a Watcher with a new subscription to the topic news, and the publisher web, whose
// clock shows an hour.
type scene struct {
	Watcher
	reader Reader
	stop   func()
	origin time.Time // of the publisher's clock
	alarms []string
}

func (s *scene) clock() time.Duration { return time.Since(s.origin) }

// wait lets the Watcher tick for that many seconds.
func (s *scene) wait(seconds int) {
	for range seconds {
		time.Sleep(interval)
		if topics, missed := s.tick(); missed {
			s.alarms = append(s.alarms, fmt.Sprint(topics))
		}
	}
}

// run returns a run of one message to news, which began that long ago.
func (s *scene) run(id uint64, age time.Duration) []wire.TopicRun {
	run := runOf(id)
	run.Topic, run.BeganAt = wire.HashTopic("news"), s.clock()-age
	return []wire.TopicRun{run}
}

// report passes on a report that was sent now, unless it has a time.
func (s *scene) report(r wire.TopicReport) {
	r.Nonce = web.Nonce
	if r.SentAt == 0 {
		r.SentAt = s.clock()
	}
	s.Check(web.PID, &r)
}

func TestWatcher(t *testing.T) {
	news, anyTopic := []string{"[news]"}, []string{"[]"}
	for _, row := range []struct {
		name string
		play func(s *scene)
		want []string
	}{
		{"a run has arrived", func(s *scene) {
			s.wait(1)
			s.reader.Add(new(NewSource("news", web)), 1)
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, nil},
		{"a run is missing", func(s *scene) {
			s.wait(1)
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, news},
		{"a run began before the subscription had spread", func(s *scene) {
			s.wait(1)
			s.report(wire.TopicReport{Runs: s.run(1, 600*time.Millisecond)})
		}, nil},
		{"a run from before the subscription has the ID of the next run", func(s *scene) {
			s.wait(1)
			s.reader.Add(new(NewSource("news", web)), 7)
			s.report(wire.TopicReport{Runs: s.run(7, 1001*time.Millisecond)})
			s.report(wire.TopicReport{Runs: s.run(7, 0), Earlier: 1})
		}, nil},
		{"the report overtakes its run", func(s *scene) {
			s.wait(1)
			s.reader.CatchUp = func() bool {
				s.reader.Add(new(NewSource("news", web)), 1)
				return true
			}
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, nil},
		{"the reader is ending", func(s *scene) {
			s.wait(1)
			s.reader.CatchUp = func() bool { return false }
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, nil},
		{"the subscription ends during the check", func(s *scene) {
			s.wait(1)
			s.reader.CatchUp = func() bool {
				s.stop()
				return true
			}
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, nil},
		{"a slow report does not move an early run into the subscription", func(s *scene) {
			s.report(wire.TopicReport{})
			slow := wire.TopicReport{Runs: s.run(1, 0), SentAt: s.clock()}
			s.wait(4)
			s.report(slow)
		}, nil},
		{"the publisher's clock has stood still", func(s *scene) {
			s.report(wire.TopicReport{State: wire.PublisherResting})
			s.wait(60)
			s.origin = s.origin.Add(time.Minute)
			s.report(wire.TopicReport{Runs: s.run(1, 0)})
		}, news},
		{"a report is lost", func(s *scene) {
			s.wait(2)
			for range 2 {
				s.report(wire.TopicReport{Earlier: 1, EarlierAt: time.Hour + time.Second})
				s.wait(1)
			}
		}, anyTopic},
		{"a report was sent before the subscription", func(s *scene) {
			s.wait(2)
			s.report(wire.TopicReport{Earlier: 1, EarlierAt: time.Hour})
		}, nil},
		{"a forgotten publisher returns", func(s *scene) {
			s.wait(1)
			s.reader.Add(new(NewSource("news", web)), 1)
			s.report(wire.TopicReport{Runs: s.run(1, 0), State: wire.PublisherResting})
			s.wait(forgetTicks + 1)
			s.report(wire.TopicReport{Earlier: 1, EarlierAt: time.Hour + time.Second})
		}, nil},
		{"an active publisher falls silent", func(s *scene) {
			s.wait(1)
			s.report(wire.TopicReport{})
			s.wait(3 * silenceTicks)
		}, anyTopic},
		{"a resting publisher falls silent", func(s *scene) {
			s.wait(1)
			s.report(wire.TopicReport{State: wire.PublisherResting})
			s.wait(silenceTicks)
		}, nil},
		{"the goodbye may have come between two subscriptions", func(s *scene) {
			s.report(wire.TopicReport{})
			s.wait(silenceTicks)
		}, nil},
		{"the node has had no topic for a moment", func(s *scene) {
			s.wait(1)
			s.report(wire.TopicReport{})
			s.stop()
			s.MissAny()
			s.Watch("news", &s.reader)
			s.wait(silenceTicks)
		}, nil},
		{"one alarm has the losses of a second", func(s *scene) {
			for _, topic := range []string{"b", "a", "b"} {
				s.Miss(topic)
			}
		}, []string{"[a b]"}},
		{"too many topics are affected", func(s *scene) {
			for i := range maxNamedTopics + 1 {
				s.Miss(fmt.Sprint(i))
			}
		}, anyTopic},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &scene{origin: time.Now().Add(-time.Hour)}
				s.reader.CatchUp = func() bool { return true }
				s.stop = s.Watch("news", &s.reader)

				row.play(s)
				s.wait(2)

				if !reflect.DeepEqual(s.alarms, row.want) {
					t.Errorf("got the alarms %v, want %v", s.alarms, row.want)
				}
			})
		})
	}
}

func TestWatcherForgetsShortLivedPublishers(t *testing.T) {
	var w Watcher
	w.Watch("news", new(Reader))

	w.Check(web.PID, &wire.TopicReport{Nonce: web.Nonce})
	w.Check(web.PID, &wire.TopicReport{Nonce: web.Nonce, State: wire.PublisherGone})

	if got := len(w.publishers.publishers); got != 0 {
		t.Errorf("%d publishers are left, want none", got)
	}
}
