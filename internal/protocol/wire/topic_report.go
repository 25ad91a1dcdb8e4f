package wire

import (
	"encoding/binary"
	"hash/fnv"
	"math"
	"strings"
	"time"
)

// topicReportSuffix ends the subject of a [TopicReport], which is in the class x. Release 0.23.0
// prints permissions for that class, and does not subscribe to this subject.
const topicReportSuffix = ".g"

// TopicReports is where this node reports what it has published to topics.
func (s Subjects) TopicReports() string {
	return s.Prefix + classLater + Nobody + "." + s.me + topicReportSuffix
}

// TopicReportsAll matches the reports of all publishers.
func (s Subjects) TopicReportsAll() string { return s.Prefix + TopicReportsPattern }

// TopicReportsPattern is [Subjects.TopicReportsAll] without the fabric's prefix.
const TopicReportsPattern = classLater + Nobody + ".*" + topicReportSuffix

// ParseTopicReports returns who published to subject, which TopicReportsAll matched.
func (s Subjects) ParseTopicReports(subject string) (from string, ok bool) {
	rest, ok := strings.CutPrefix(subject, s.Prefix+classLater+Nobody+".")
	if !ok {
		return "", false
	}
	return tokenPID(strings.CutSuffix(rest, topicReportSuffix))
}

// A TopicHash stands for a topic in a [TopicReport], which members get even if their permissions
// exclude that topic.
type TopicHash uint64

// HashTopic returns the 64-bit FNV-1a hash of a topic's name.
func HashTopic(name string) TopicHash {
	h := fnv.New64a()
	_, _ = h.Write([]byte(name)) // a hash never fails
	return TopicHash(h.Sum64())
}

// A ShortID is the ID of a message, folded to 32 bits.
type ShortID uint32

// ShortenID returns the exclusive or of the two halves of id.
func ShortenID(id uint64) ShortID { return ShortID(id ^ id>>32) }

// A PublisherState says what follows a [TopicReport].
type PublisherState uint8

const (
	PublisherActive  PublisherState = iota // another report follows within seconds
	PublisherResting                       // no report need follow before the next publish
	PublisherGone                          // no report follows
)

// A TopicReport says what a process has published to topics since its previous report. Its times
// are readings of the publisher's own clock, and are sent in whole milliseconds.
type TopicReport struct {
	Nonce string
	State PublisherState
	// Earlier counts the reports with runs that came before this report.
	Earlier uint64
	// EarlierAt is when the last of those reports was sent, or 0.
	EarlierAt time.Duration
	SentAt    time.Duration
	Runs      []TopicRun
}

// A TopicRun describes consecutive publishes of one process to one topic.
type TopicRun struct {
	Topic       TopicHash
	First, Last ShortID
	Count       uint32 // at least 1
	BeganAt     time.Duration
}

const (
	// MaxTopicReportHead is the longest that a report without runs can be.
	MaxTopicReportHead = NonceLen + 1 + 4*binary.MaxVarintLen64
	// MaxTopicRunLen is the most bytes that a run adds to a report.
	MaxTopicRunLen = topicHashLen + 3*binary.MaxVarintLen32 + binary.MaxVarintLen64

	topicHashLen = 8
	// maxReportTime keeps differences of times far from an overflow.
	maxReportTime = 100 * 365 * 24 * time.Hour
)

// Append appends the encoded report to b. No run may begin after SentAt.
func (r *TopicReport) Append(b []byte) []byte {
	sentAt := uint64(r.SentAt.Milliseconds())
	b = append(b, r.Nonce...)
	b = binary.AppendUvarint(b, uint64(r.State))
	b = binary.AppendUvarint(b, r.Earlier)
	b = binary.AppendUvarint(b, sentAt)
	b = binary.AppendUvarint(b, sentAt-uint64(r.EarlierAt.Milliseconds()))
	b = binary.AppendUvarint(b, uint64(len(r.Runs)))

	for _, run := range r.Runs {
		b = binary.BigEndian.AppendUint64(b, uint64(run.Topic))
		b = binary.AppendUvarint(b, uint64(run.First))
		b = binary.AppendUvarint(b, uint64(run.Last-run.First))
		b = binary.AppendUvarint(b, uint64(run.Count))
		b = binary.AppendUvarint(b, sentAt-uint64(run.BeganAt.Milliseconds()))
	}
	return b
}

// ParseTopicReport decodes a report. It ignores the bytes after the last run, which a later release
// may add.
func ParseTopicReport(b []byte) (_ TopicReport, ok bool) {
	if len(b) < NonceLen {
		return TopicReport{}, false
	}
	in := reportReader{rest: b[NonceLen:]}
	r := TopicReport{Nonce: string(b[:NonceLen])}
	r.State = PublisherState(in.number(uint64(PublisherGone)))
	r.Earlier = in.number(math.MaxInt64)
	r.SentAt = in.duration(maxReportTime)
	r.EarlierAt = r.SentAt - in.duration(r.SentAt)

	for range in.number(uint64(len(in.rest) / topicHashLen)) {
		run := TopicRun{Topic: in.topicHash()}
		run.First = ShortID(in.number(math.MaxUint32))
		run.Last = run.First + ShortID(in.number(math.MaxUint32))
		run.Count = uint32(in.number(math.MaxUint32))
		run.BeganAt = r.SentAt - in.duration(r.SentAt)
		if in.bad || run.Count == 0 {
			return TopicReport{}, false
		}
		r.Runs = append(r.Runs, run)
	}
	if in.bad {
		return TopicReport{}, false
	}
	return r, true
}

// A reportReader reads the fields of a report. A field that is missing or above its limit reads as
// 0, and sets bad.
type reportReader struct {
	rest []byte
	bad  bool
}

func (in *reportReader) number(limit uint64) uint64 {
	n, size := binary.Uvarint(in.rest)
	if size <= 0 || n > limit {
		in.bad = true
		return 0
	}
	in.rest = in.rest[size:]
	return n
}

func (in *reportReader) duration(limit time.Duration) time.Duration {
	return time.Duration(in.number(uint64(limit.Milliseconds()))) * time.Millisecond
}

func (in *reportReader) topicHash() TopicHash {
	if len(in.rest) < topicHashLen {
		in.bad = true
		return 0
	}
	hash := binary.BigEndian.Uint64(in.rest)
	in.rest = in.rest[topicHashLen:]
	return TopicHash(hash)
}
