package status

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Stream is a group of package consume, and how far it has come in its stream. Its members report that every second.
// Members of release 0.2.0 report nothing.
type Stream struct {
	Name  string `json:"name"` // of the JetStream stream; do not trust it as markup
	Group string `json:"group"`
	// Members counts the members that report. If it is 0, the other fields have what the last member said.
	Members int `json:"members"`
	// Behind is about how many messages are not handled yet. Oldest is when the stream stored the oldest of them.
	Behind uint64    `json:"behind"`
	Oldest time.Time `json:"oldest,omitzero"`
	// StuckKeys counts the stuck keys. Stuck has up to 20 of them, the oldest message first.
	StuckKeys int     `json:"stuck_keys"`
	Stuck     []Stuck `json:"stuck"`
	// Blocked counts the partitions whose other keys wait, too.
	Blocked int `json:"blocked,omitempty"`
	// Skipped counts the messages that were given up. LastSkip is the last one, and its Since is when that happened.
	Skipped    uint64 `json:"skipped"`
	LastSkip   *Stuck `json:"last_skip,omitempty"`
	DeadLetter string `json:"dead_letter,omitempty"` // the stream that gets them; do not trust it as markup

	inOrder bool // partitions are blocked because of the fabric's level
}

// A Stuck is a key whose first message fails, has been at its handler for more than 10 s, or was there when a process crashed.
type Stuck struct {
	Key      string    `json:"key"` // do not trust it as markup
	Sequence uint64    `json:"seq"`
	Attempts int       `json:"attempts"`
	Crashes  int       `json:"crashes,omitempty"` // how many of the attempts ended with their process
	Since    time.Time `json:"since,omitzero"`    // the first attempt
	// Failure is the text of the last error. It is empty if the handler still runs. Do not trust it as markup.
	Failure string `json:"failure,omitempty"`
	Waiting uint64 `json:"waiting,omitempty"` // how many messages of the key are not handled
}

const (
	// maxStuckKeys bounds Stream.Stuck.
	maxStuckKeys = 20
	// A key is a problem after stuckAttempts attempts, a crash, or stuckFor at its handler.
	stuckAttempts    = 5
	stuckHandlerTime = time.Minute
	// maxBacklogAge is how old the oldest message that waits may be.
	maxBacklogAge = 5 * time.Minute
)

// readReports reads what the members of the groups of package consume say. It takes one request if there are none.
func readReports(ctx context.Context, bucket *kv.Bucket) ([]kv.Entry, error) {
	return bucket.List(ctx, wire.KeyReport("*", "*"))
}

// streamsOf adds up the reports of each group. It needs the groups of f.
func (f *Fabric) streamsOf(reports []kv.Entry) []Stream {
	alive, last := map[string][]wire.Report{}, map[string]wire.Report{}
	slices.SortFunc(reports, func(a, b kv.Entry) int { return cmp.Compare(a.Rev, b.Rev) })
	for _, e := range reports {
		var r wire.Report
		if json.Unmarshal(e.Value, &r) != nil || e.Key != wire.KeyReport(r.PID, r.Group) || token.Check("group", r.Group) != nil {
			continue
		}
		last[r.Group] = r
		if f.reporterIsMember(r) {
			alive[r.Group] = append(alive[r.Group], r)
		}
	}
	streams := []Stream{}
	for group, r := range last {
		s := Stream{Group: group, Members: len(alive[group]), Stuck: []Stuck{}}
		if s.Members == 0 {
			s.addReport(r)
		}
		for _, r := range alive[group] {
			s.addReport(r)
		}
		slices.SortFunc(s.Stuck, func(a, b Stuck) int { return cmp.Compare(a.Sequence, b.Sequence) })
		s.Stuck = s.Stuck[:min(len(s.Stuck), maxStuckKeys)]
		streams = append(streams, s)
	}
	slices.SortFunc(streams, func(a, b Stream) int { return strings.Compare(a.Group, b.Group) })
	return streams
}

// reporterIsMember reports whether the writer of a report is still in its group.
func (f *Fabric) reporterIsMember(r wire.Report) bool {
	m := f.Member(fabric.PID(r.PID))
	return m != nil && m.Incarnation == r.Inc && slices.ContainsFunc(f.Groups, func(g Group) bool {
		return g.Name == r.Group && slices.ContainsFunc(g.Members, func(h Holder) bool { return h.PID == m.PID })
	})
}

func (s *Stream) addReport(r wire.Report) {
	s.Name, s.DeadLetter, s.inOrder = r.Stream, cmp.Or(r.DeadLetter, s.DeadLetter), s.inOrder || r.InOrder
	s.Behind, s.StuckKeys, s.Blocked, s.Skipped = s.Behind+r.Behind, s.StuckKeys+r.Keys, s.Blocked+r.Blocked, s.Skipped+r.Skips
	if !r.Oldest.IsZero() && (s.Oldest.IsZero() || r.Oldest.Before(s.Oldest)) {
		s.Oldest = r.Oldest
	}
	for _, k := range r.Stuck {
		s.Stuck = append(s.Stuck, Stuck(k))
	}
	if r.Skip != nil && (s.LastSkip == nil || r.Skip.Since.After(s.LastSkip.Since)) {
		s.LastSkip = (*Stuck)(r.Skip)
	}
}

// checkStreams looks at how the groups of package consume get on.
func (f *Fabric) checkStreams(streams []Stream) {
	for _, s := range streams {
		name := advice.Quote(s.Name)
		p, look := Problem{Severity: Warning, Group: s.Group}, f.command("consume %s --group %s", s.Name, s.Group)
		i := slices.IndexFunc(s.Stuck, func(k Stuck) bool {
			return k.Attempts >= stuckAttempts || k.Crashes > 0 || f.Time.Sub(k.Since) > stuckHandlerTime
		})
		switch {
		case i >= 0:
			p.Fix = "mend the cause, or give the message up: " + f.command("consume %s --group %s --skip %d", s.Name, s.Group, s.Stuck[i].Sequence)
			f.addProblem(CodeConsumerStuck, p, look, "group %s is stuck at message %d of %s: %s", s.Group, s.Stuck[i].Sequence, name, s.describeStuck(s.Stuck[i], f.Time))
		case s.Members > 0 && !s.Oldest.IsZero() && f.Time.Sub(s.Oldest) > maxBacklogAge:
			p.Fix = "start more members, or give them more workers"
			f.addProblem(CodeConsumerLagging, p, look, "group %s is %s behind in %s, with %d messages", s.Group, ago(f.Time.Sub(s.Oldest)), name, s.Behind)
		}
		if i >= 0 && s.Blocked > 0 && s.inOrder {
			p.Fix = "when no process of that release is left, raise the level: " + f.command("repair --level 3")
			f.addProblem(CodeConsumerBlocked, p, look, "other keys of group %s wait behind the stuck ones, because the fabric still admits release 0.2.0", s.Group)
		}
		if k := s.LastSkip; k != nil && f.Time.Sub(k.Since) < discardWarningTTL {
			p.Fix = "this ends a day after the last skip; to bring that message back, mend the cause, and type: " + f.command("consume %s --group %s --retry %d", s.Name, s.Group, k.Sequence)
			f.addProblem(CodeConsumerSkipped, p, look, "group %s has skipped messages of %s: %d, the last one %s ago (message %d)", s.Group, name, s.Skipped, ago(f.Time.Sub(k.Since)), k.Sequence)
		}
	}
}

// describeStuck says what is the matter with a key. It leaves out texts that are not safe to print.
func (s *Stream) describeStuck(k Stuck, now time.Time) string {
	text := fmt.Sprintf("%d attempts in %s", k.Attempts, ago(now.Sub(k.Since)))
	switch {
	case k.Crashes > 0:
		text += fmt.Sprintf(", %d ended with their process", k.Crashes)
	case k.Failure == "":
		text = "its handler has been running for " + ago(now.Sub(k.Since))
	case exitCodeFailure.MatchString(k.Failure):
		text += ", the last with " + k.Failure
	}
	if token.Check("key", k.Key) == nil {
		text = "key " + k.Key + ", " + text
	}
	if s.StuckKeys > 1 {
		text += fmt.Sprintf("; %d keys are stuck", s.StuckKeys)
	}
	return text
}
