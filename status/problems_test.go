package status

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// Members that failed are told of one by one, with their host, or as one problem if they are many. A host
// whose name would act on a terminal is left out.
func TestProblemsOfFailedMembers(t *testing.T) {
	now := time.Now()
	for _, tt := range []struct {
		gone  string // PID@host
		left  int    // members that are there
		texts string
	}{
		{"a@ams-2", 1, "a failed on ams-2 1m ago and has not rejoined"},
		{"a@", 1, "a failed 1m ago and has not rejoined"},
		{"a@\x1b[31m", 1, "a failed 1m ago and has not rejoined"},
		{"a@x b@x", 0, "the fabric has no members left; a failed on x 1m ago and has not rejoined; b failed on x 1m ago and has not rejoined"},
		{"b@left a@x", 0, "a failed on x 1m ago and has not rejoined"}, // the last one went in good order
		{"a@x b@x c@x d@x", 1, "a failed on x 1m ago and has not rejoined; 3 others have the same problem"},
		{"gz_call_0123456789ab@x gz_call_0123456789cd@y", 0, "a command holding a slot of gz was interrupted on x 1m ago; a command holding a slot of gz was interrupted on y 1m ago"},
		{"", 0, ""},
	} {
		f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv, Time: now, Coordinator: Coordinator{Current: true}, Members: make([]Member, tt.left)}
		for one := range strings.FieldsSeq(tt.gone) {
			pid, host, _ := strings.Cut(one, "@")
			f.Gone = append(f.Gone, Departure{PID: fabric.PID(pid), Host: host, Failed: host != "left", Time: now.Add(-time.Minute)})
		}
		f.findProblems()
		var texts []string
		for _, p := range f.Problems {
			texts = append(texts, p.Text)
			if p.Also != nil && strings.Join(p.Also, " ") != "b c d" {
				t.Errorf("%q: the others are %q", tt.gone, p.Also)
			}
		}
		if got := strings.Join(texts, "; "); got != tt.texts {
			t.Errorf("%q: %q, want %q", tt.gone, got, tt.texts)
		}
	}
}

func TestProblemOfALateLeaseNamesAFullLink(t *testing.T) {
	late := Member{Vitals: &Vitals{}}
	late.Vitals.Lease = 5000
	late.Vitals.Left = 1000
	f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv}

	f.checkMember(&late)

	if len(f.Problems) != 1 {
		t.Fatalf("got the problems %v, want one", f.Problems)
	}
	if got, want := f.Problems[0].Fix, "link is full"; !strings.Contains(got, want) {
		t.Errorf("got the advice %q, want it to contain %q", got, want)
	}
}

// TestProblemOfFullDeadLetters: when the room for dead letters is nearly full, a person must look.
func TestProblemOfFullDeadLetters(t *testing.T) {
	for _, full := range []float64{0, 0.89, 0.91, 1} {
		f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv, Coordinator: Coordinator{Current: true}, Members: make([]Member, 1), deadLetterFill: full}
		if f.findProblems(); len(f.Problems) == 1 != (full > deadLetterWarningFill) {
			t.Errorf("%v of the room is taken: %v", full, f.Problems)
		}
	}
}

// A member that is short of CPU cannot be told from one with a slow server, a full link or a
// message that crashes it. So each problem that it can cause must name the CPU.
func TestProblemsOfABusyMemberNameTheCPU(t *testing.T) {
	now := time.Now()
	withoutLease := func(trouble kv.Trouble) []Departure {
		return []Departure{{PID: "a", Failed: true, Time: now, Connected: true, listed: true, trouble: trouble}}
	}
	member := func(left int64, trouble kv.Trouble) Member {
		m := Member{PID: "a", Vitals: &Vitals{trouble: trouble}}
		m.Vitals.Lease, m.Vitals.Left = 5000, left
		return m
	}
	for name, tt := range map[string]struct {
		find func(f *Fabric)
		code Code
	}{
		"it renews late": {
			func(f *Fabric) { f.checkMember(new(member(1000, kv.NoTrouble))) }, CodeLeaseRenewLate,
		},
		"it does not reply": {
			func(f *Fabric) { f.Gone = withoutLease(kv.NoTrouble); f.checkDepartures(false) }, CodeMemberHung,
		},
		"its renewals get no reply, and it is the coordinator": {
			func(f *Fabric) { f.Gone = withoutLease(kv.Unanswered); f.checkStall() }, CodeNATSWritesHang,
		},
		"no member replies": {
			func(f *Fabric) {
				f.Gone = slices.Repeat(withoutLease(kv.NoTrouble), 2)
				f.checkDepartures(false)
			}, CodeLeasesExpired,
		},
		"the renewals of many members get no reply": {
			func(f *Fabric) {
				f.Members = slices.Repeat([]Member{member(0, kv.Unanswered)}, minOverloadedMembers)
				f.checkOverload(&jetstream.StreamInfo{})
			}, CodeLeasesExpired,
		},
		"its losses count as crashes": {
			func(f *Fabric) {
				f.checkStuckKeys(&Stream{Name: "S", Group: "g", Stuck: []Stuck{{Crashes: 2}}}, func(Stuck) bool { return true })
			}, CodeConsumerStuck,
		},
		"its group falls behind": {
			func(f *Fabric) {
				f.checkActiveStream(&Stream{Name: "S", Group: "g", Members: 1, Behind: 1, Oldest: now.Add(-time.Hour)})
			}, CodeConsumerLagging,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := &Fabric{Cluster: "c", Env: fabric.DefaultEnv, Time: now}
			tt.find(f)

			i := slices.IndexFunc(f.Problems, func(p Problem) bool { return p.Code == tt.code })
			if i < 0 {
				t.Fatalf("got the problems %+v, want %s", f.Problems, tt.code)
			}
			if got, want := f.Problems[i].Fix, "short of CPU"; !strings.Contains(got, want) {
				t.Errorf("got the advice %q, want it to contain %q", got, want)
			}
		})
	}
}
