package lease

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestGoldenFailures checks that releases agree on the three records that can have a failure.
func TestGoldenFailures(t *testing.T) {
	g := natstest.OpenGolden(t, "level5/failure.txt")
	since := time.Date(2026, 12, 27, 10, 30, 0, 0, time.UTC)
	check := func(name string, got *Failure, err error, want Failure) {
		if err != nil || got == nil || *got != want {
			t.Errorf("%s is read as %+v, %v, want %+v", name, got, err, want)
		}
	}

	f, key := Failure{Text: "exit code 1", Count: 3, PID: "a"}, bucketkey.Election("boss")
	stored := g.JSON("term", encode(ClaimRecord{Key: key, State: stateReleased, PID: "a", Inc: 7, Term: 4, Since: since, Failure: &f, Nonce: "n"}))
	claim, err := ParseClaim(kv.Entry{Key: key, Value: stored})
	check("term", claim.Failure, err, f)

	f, key = Failure{Text: "exit code 1", Count: 3}, bucketkey.PIDClaim("a")
	stored = g.JSON("program", encode(PIDRecord{Key: key, State: stateLeft, PID: "a", Inc: 7, Since: since, Failure: &f, Proc: "p", Nonce: "n"}))
	pid, err := ParsePID(kv.Entry{Key: key, Value: stored})
	check("program", pid.Failure, err, f)

	f, key = Failure{Text: "exit code 1", Group: "crawl"}, bucketkey.Session("a")
	stored = g.JSON("worker", encode(SessionRecord{Key: key, PID: "a", Inc: 7, Since: since, LeaseMS: 5000, N: 3, More: encodeMore(Report{Failure: &f})}))
	session, err := ParseSession(kv.Entry{Key: key, Value: stored})
	check("worker", ParseReport(session.More).Failure, err, f)
}

// Whatever the text of an error, the session stays within the limits that readers check.
func FuzzEncodeMore(f *testing.F) {
	f.Add("exit code 1")
	f.Add(strings.Repeat("\x00<é\xff", 200))
	f.Fuzz(func(t *testing.T, text string) {
		text = truncateText(text, maxFailureText)
		more := encodeMore(Report{Failure: &Failure{Text: text, Group: strings.Repeat("g", 64)}, AbandonedConns: 1000, NoServices: true, Cluster: clusterIDOf(text)})
		if got := ParseReport(more).Failure; len(more) > maxMore || got == nil || !strings.HasPrefix(text, got.Text) {
			t.Errorf("%q is stored in %d bytes and read as %+v, want a prefix in at most %d", text, len(more), got, maxMore)
		}
	})
}
