package election

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The size of a progress and its changes is never less than that of the encoding, and at most a
// constant more. The first step is one that 0.21.0 has stored.
func FuzzProgressSize(f *testing.F) {
	f.Add("dump", "db.sql", "v1.2.0")
	f.Add("<\xff\"\n", "a&b", "")
	f.Fuzz(func(t *testing.T, name, text, build string) {
		value := natstest.Must(json.Marshal(text))(t)
		p := electionrecord.Progress{Job: time.Now()}.Clone()
		p.Steps["first"] = electionrecord.FinishedStep{Result: value, Build: build}
		size := newSizedProgress(p, build).size
		for i := range 100 {
			change := progressChange{step: fmt.Sprint(name, i), value: value, isResult: i%2 == 0}
			change.applyTo(&p, build)
			size += change.size()
		}

		encoded := len(natstest.Must(json.Marshal(p))(t))
		if size < encoded || size > encoded+50 {
			t.Errorf("the size is %d, want a little more than %d", size, encoded)
		}
		if measured := newSizedProgress(p, build).size; measured != size {
			t.Errorf("the progress measures %d, want the %d of its changes", measured, size)
		}
	})
}

func TestBuildIsStoredOnce(t *testing.T) {
	p := electionrecord.Progress{}.Clone()
	for i, build := range []string{"v1.0.0", "v1.0.0", "v2.0.0", "v2.0.0"} {
		change := progressChange{step: fmt.Sprint(i), value: json.RawMessage("1"), isResult: true}
		change.applyTo(&p, build)
	}

	stored := string(natstest.Must(json.Marshal(p))(t))
	if got := strings.Count(stored, ".0.0"); got != 2 {
		t.Errorf("%s has %d versions, want 2", stored, got)
	}
	if got, want := p.BuildOf("0"), "v1.0.0 or v2.0.0"; got != want {
		t.Errorf("BuildOf = %q, want %q", got, want)
	}
}
