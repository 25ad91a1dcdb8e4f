package status

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestOneOutageIsOneEvent(t *testing.T) {
	type lapse struct {
		why     kv.Trouble
		resumed bool
	}
	away, unanswered, unserved := lapse{kv.Away, true}, lapse{kv.Unanswered, true}, lapse{kv.Unserved, true}
	const three = "3 members had no lease for 7 s: "
	for _, tt := range []struct {
		name   string
		lapses []lapse
		want   []string
		code   Code // of the first problem at that moment; empty if the lapses are not one outage
	}{
		{"a frozen server", []lapse{unanswered, away, away}, []string{three + "NATS was unreachable"}, CodeNATSUnreachable},
		{"a full disk, and a member that is cut off", []lapse{away, unanswered, unanswered}, []string{three + lapseReasons[kv.Unanswered]}, CodeNATSWritesHang},
		{"a lost majority", []lapse{unanswered, away, unserved}, []string{three + lapseReasons[kv.Unserved]}, CodeNATSNoQuorum},
		{
			"a member that the others have declared failed", []lapse{{kv.Away, false}, unanswered, unanswered},
			[]string{"2 members had no lease for 7 s: " + lapseReasons[kv.Unanswered], "m0 had no lease for 7 s: no connection to NATS"}, "",
		},
	} {
		// The members store their records in any order.
		for first := range tt.lapses {
			from := time.Unix(1e9, 0).UTC()
			to := from.Add(7 * time.Second)
			b, past := newHistoryBuilder(), Fabric{Time: to}
			for i := range tt.lapses {
				i = (first + i) % len(tt.lapses)
				pid, l := fmt.Sprint("m", i), tt.lapses[i]
				r := lease.LapseRecord{Key: bucketkey.Lapse(pid), PID: pid, Inc: uint64(i + 1), From: from, To: to, Why: l.why, Resumed: l.resumed}
				data, _ := json.Marshal(r)
				b.apply(kv.Past{Key: r.Key, Value: data, Stored: to})
				past.Gone = append(past.Gone, Departure{Failed: true, Time: from, trouble: l.why})
			}

			var got []string
			for _, e := range b.events {
				got = append(got, e.Text)
			}
			slices.Sort(got)
			if !slices.Equal(got, tt.want) {
				t.Errorf("%s, from record %d: the history is %q, want %q", tt.name, first, got, tt.want)
			}
			past.findPastProblems()
			if got := past.Problems[0].Code; tt.code != "" && got != tt.code {
				t.Errorf("%s, from record %d: the past problem is %s, want %s", tt.name, first, got, tt.code)
			}
		}
	}
}
