package gap

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// maxReportLen limits a report, so that a large one does not delay the messages behind it for long.
const maxReportLen = 64 << 10

// A ReporterConfig configures a [Reporter].
type ReporterConfig struct {
	Nonce string
	// Send publishes a report on the connection of the messages. It must not call the Reporter,
	// except for [Reporter.Disable].
	Send func(report []byte) error
	// MaxPayload returns the server's limit for a report.
	MaxPayload func() int64
}

// A Reporter counts what one process publishes to topics, and reports that once a second. It has no
// timer unless the process has published lately. It is safe for concurrent use.
type Reporter struct {
	cfg      ReporterConfig
	start    time.Time // the origin of the times in reports
	disabled atomic.Bool

	// mu guards the fields below. It is held while a message or a report is published, so a run has
	// the order of the connection, and a report follows the messages that it names.
	mu        sync.Mutex
	runs      []wire.TopicRun        // not reported yet; at most one for each topic
	runIndex  map[wire.TopicHash]int // the position of each topic in runs
	earlier   uint64                 // counts the reports with runs
	earlierAt time.Duration          // when the last of those was sent
	quiet     int                    // ticks since then
	timer     *time.Timer            // nil while no report is due
}

// A Topic is a topic that one [Reporter] counts messages for. The caller keeps it between the
// messages, which saves a lookup for each. Several Topics may have the same Hash.
type Topic struct {
	Hash wire.TopicHash
	// position is where Reporter.runs had the topic's run at the last message. It is only a hint,
	// because each report removes the runs. Reporter.mu guards it.
	position int
}

// NewReporter returns a Reporter. The caller must end it with [Reporter.Close].
func NewReporter(cfg ReporterConfig) *Reporter {
	return &Reporter{cfg: cfg, start: time.Now()}
}

// Publish calls publish, and counts the message if that succeeds.
func (r *Reporter) Publish(topic *Topic, id uint64, publish func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := publish(); err != nil {
		return err
	}
	r.count(topic, wire.ShortenID(id))
	return nil
}

// CountLost counts a message that was accepted from the program, but will never be published.
func (r *Reporter) CountLost(topic *Topic, id uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.count(topic, wire.ShortenID(id))
}

// count adds a message to the run of its topic. The caller holds r.mu.
func (r *Reporter) count(topic *Topic, id wire.ShortID) {
	if topic.position >= len(r.runs) || r.runs[topic.position].Topic != topic.Hash {
		position, ok := r.runIndex[topic.Hash]
		if !ok {
			r.beginRun(topic.Hash, id)
			return
		}
		topic.position = position
	}

	run := &r.runs[topic.position]
	run.Last = id
	run.Count++
}

// beginRun counts a topic's first message since the last report. The caller holds r.mu.
func (r *Reporter) beginRun(topic wire.TopicHash, id wire.ShortID) {
	if r.disabled.Load() {
		return
	}

	r.addRun(wire.TopicRun{Topic: topic, First: id, Last: id, Count: 1, BeganAt: time.Since(r.start)})
	if r.timer != nil && r.quiet < activeTicks {
		return
	}

	// No subscriber awaits a report, so none would notice a crash or a break before the next tick.
	// Whoever gets this message must therefore get a report with it.
	r.quiet = 0
	_ = r.report(wire.PublisherActive) // after a failure, the next tick sends the run
	if r.timer == nil {
		r.timer = time.AfterFunc(interval, r.tick)
	}
}

// addRun adds the run of a topic that has none. The caller holds r.mu.
func (r *Reporter) addRun(run wire.TopicRun) {
	if r.runIndex == nil {
		r.runIndex = map[wire.TopicHash]int{}
	}
	r.runIndex[run.Topic] = len(r.runs)
	r.runs = append(r.runs, run)
}

// tick sends a report if one is due. A report that fails is due again at the next tick, so the time
// without a connection does not shorten the schedule.
func (r *Reporter) tick() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.disabled.Load() {
		r.stop()
		return
	}

	quiet := r.quiet + 1
	if len(r.runs) > 0 {
		quiet = 0
	}
	state, period := wire.PublisherActive, activeReportTicks
	if quiet >= activeTicks {
		state, period = wire.PublisherResting, restingReportTicks
	}
	if quiet%period != 0 || r.report(state) == nil {
		r.quiet = quiet
	}

	if r.quiet >= reportingTicks {
		r.stop()
		return
	}
	r.timer.Reset(interval)
}

// report sends the runs, in as many reports as they need and at least one. The last report has the
// given state. After an error, the unsent runs stay. The caller holds r.mu.
func (r *Reporter) report(last wire.PublisherState) error {
	room := min(r.cfg.MaxPayload(), maxReportLen) - wire.MaxTopicReportHead
	maxRuns := max(1, int(room/wire.MaxTopicRunLen))
	unsent := r.runs
	r.runs, r.runIndex = nil, nil

	for {
		count := min(len(unsent), maxRuns)
		report := wire.TopicReport{
			Nonce: r.cfg.Nonce, State: wire.PublisherActive, Runs: unsent[:count],
			Earlier: r.earlier, EarlierAt: r.earlierAt, SentAt: time.Since(r.start),
		}
		if count == len(unsent) {
			report.State = last
		}
		if err := r.cfg.Send(report.Append(nil)); err != nil {
			for _, run := range unsent {
				r.addRun(run)
			}
			return err
		}

		if count > 0 {
			r.earlier++
			r.earlierAt = report.SentAt
		}
		unsent = unsent[count:]
		if len(unsent) == 0 {
			return nil
		}
	}
}

// stop ends the timer, and drops the unsent runs. The caller holds r.mu.
func (r *Reporter) stop() {
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
	r.runs, r.runIndex = nil, nil
}

// Disable ends the reports without a goodbye, so the subscribers that await one raise an alarm. It
// does not block.
func (r *Reporter) Disable() { r.disabled.Store(true) }

// Close ends the reports with a goodbye, unless they have ended already. It waits for no answer.
// Later messages are published, but not counted.
func (r *Reporter) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	wasDisabled := r.disabled.Swap(true)
	if r.timer != nil && !wasDisabled {
		_ = r.report(wire.PublisherGone) // after a failure, the subscribers notice the silence
	}
	r.stop()
}
