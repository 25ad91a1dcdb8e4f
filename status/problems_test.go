package status

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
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
