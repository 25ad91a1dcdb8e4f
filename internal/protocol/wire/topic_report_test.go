package wire

import (
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var sampleTopicReport = TopicReport{
	Nonce: "abc123", State: PublisherResting, Earlier: 300, EarlierAt: 59 * time.Second, SentAt: time.Minute,
	Runs: []TopicRun{
		{Topic: HashTopic("orders.created"), First: 7, Last: 900, Count: 12, BeganAt: 59500 * time.Millisecond},
		{Topic: HashTopic("prices"), First: ShortenID(1<<40 + 9), Last: 3, Count: 2, BeganAt: time.Minute},
	},
}

func TestGoldenTopicReport(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/topic-reports.txt")
	s := NewSubjects("shop", "test", "web.1")

	g.Bytes("subscription", []byte(s.TopicReportsAll()))
	if from, ok := s.ParseTopicReports(string(g.Bytes("subject", []byte(s.TopicReports())))); !ok || from != "web.1" {
		t.Errorf("the sender is read as %q, %v, want web.1", from, ok)
	}
	got, ok := ParseTopicReport(g.Bytes("report", sampleTopicReport.Append(nil)))
	if !ok || !reflect.DeepEqual(got, sampleTopicReport) {
		t.Errorf("the report is read as %+v, %v, want %+v", got, ok, sampleTopicReport)
	}
}

func TestTopicReportMayGrowButNotShrink(t *testing.T) {
	whole := sampleTopicReport.Append(nil)
	for n := range whole {
		if got, ok := ParseTopicReport(whole[:n]); ok {
			t.Errorf("the first %d of %d bytes are read as %+v, want a refusal", n, len(whole), got)
		}
	}

	if got, ok := ParseTopicReport(append(whole, "later"...)); !ok || !reflect.DeepEqual(got, sampleTopicReport) {
		t.Errorf("a longer report is read as %+v, %v, want %+v", got, ok, sampleTopicReport)
	}
}

// Whatever is accepted survives a round trip, within the stated lengths.
func FuzzTopicReport(f *testing.F) {
	f.Add(sampleTopicReport.Append(nil))
	f.Fuzz(func(t *testing.T, data []byte) {
		want, ok := ParseTopicReport(data)
		if !ok {
			return
		}

		encoded := want.Append(nil)
		if got, ok := ParseTopicReport(encoded); !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("%x is read again as %+v, %v, want %+v", data, got, ok, want)
		}
		if limit := MaxTopicReportHead + len(want.Runs)*MaxTopicRunLen; len(encoded) > limit {
			t.Errorf("%+v has %d bytes, want at most %d", want, len(encoded), limit)
		}
	})
}
