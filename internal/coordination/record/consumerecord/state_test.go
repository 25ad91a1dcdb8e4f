package consumerecord

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/names"
)

// Every key has a literal subject among those of the states, from which it can be read again.
func FuzzStateSubject(f *testing.F) {
	for _, key := range []string{"ada", "", "a.b", "a%2Eb", "*", ">", "a b", "#", "\xff", strings.Repeat("é", 100)} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		subject := StateSubject("p", key)
		if !names.Literal(subject) || !names.Matches(subject, AllStates("p")) {
			t.Errorf("the subject of %q is %q, want a literal one of the states", key, subject)
		}
		if got, ok := KeyOfState("p", subject, StateHeader(key, StateStamp{})); !ok || got != key {
			t.Errorf("KeyOfState(%q) = %q, %t, want %q", subject, got, ok, key)
		}
	})
}

// Later releases read these states, so their form is fixed.
func TestStoredFormOfAState(t *testing.T) {
	stamp := StateStamp{Stream: "ORDERS", Seq: 112, Nanos: 1798135200000000000, Redelivered: []uint64{5, 9}}
	header := nats.Header{"Fabric-Record": {"state"}, "Fabric-Up-To": {"ORDERS 112 1798135200000000000 5 9"}}

	if got := StateHeader("a.b c", stamp); !reflect.DeepEqual(got, header) {
		t.Errorf("StateHeader = %v, want %v", got, header)
	}
	if got := ParseStateStamp(header); !reflect.DeepEqual(got, stamp) {
		t.Errorf("ParseStateStamp = %+v, want %+v", got, stamp)
	}
	for key, want := range map[string]string{
		"a.b c": "p.state.a%2Eb+c",
		"":      "p.state.#e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
	} {
		if got := StateSubject("p", key); got != want {
			t.Errorf("StateSubject(%q) = %s, want %s", key, got, want)
		}
	}
}

func TestStateStamp(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	stamp := StateStamp{}.With("ORDERS", 10, at(10), false).With("ORDERS", 4, at(4), true)

	for name, tt := range map[string]struct {
		stream string
		seq    uint64
		at     time.Time
		want   bool
	}{
		"the newest message":                {"ORDERS", 10, at(10), true},
		"an earlier one":                    {"ORDERS", 7, at(7), true},
		"a later one, after a clock's step": {"ORDERS", 11, at(2), false},
		"one of a recreated stream":         {"ORDERS", 1, at(20), false},
		"one of another stream":             {"CARTS", 7, at(7), false},
	} {
		if got := stamp.Passed(tt.stream, tt.seq, tt.at); got != tt.want {
			t.Errorf("%s: Passed = %t, want %t", name, got, tt.want)
		}
	}

	if got := stamp.With("ORDERS", 11, at(11), false).Redelivered; !reflect.DeepEqual(got, []uint64{4}) {
		t.Errorf("after the next message, Redelivered = %v, want [4]", got)
	}
	if got := stamp.With("ORDERS", 1, at(20), false).Redelivered; got != nil {
		t.Errorf("in a recreated stream, Redelivered = %v, want none", got)
	}
}
