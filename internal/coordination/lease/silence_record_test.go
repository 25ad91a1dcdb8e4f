package lease

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestGoldenSilenceRecord(t *testing.T) {
	want := silenceRecord{Key: bucketkey.Silence("web.1"), Inc: 900, Rev: 1010, SilentMS: 2400}
	stored := natstest.OpenGolden(t, "level5/silence.txt").JSON("silence", encode(want))
	if got, err := parseSilence(kv.Entry{Key: want.Key, Rev: 1011, Value: stored}); err != nil || got != want {
		t.Errorf("%s is parsed as %+v, %v, want %+v", stored, got, err, want)
	}
}

func TestChallengerAdoptsOnlyTheSilenceOfItsRevision(t *testing.T) {
	key, now := bucketkey.Silence("a"), time.Now()
	for _, row := range []struct {
		name   string
		record silenceRecord
		want   time.Duration
	}{
		{"longer", silenceRecord{key, 7, 10, 3000}, 3 * time.Second},
		{"shorter", silenceRecord{key, 7, 10, 500}, time.Second},
		{"another revision", silenceRecord{key, 7, 9, 3000}, time.Second},
		{"another incarnation", silenceRecord{key, 6, 10, 3000}, time.Second},
		{"another key", silenceRecord{"x", 7, 10, 3000}, time.Second},
		{"overflow", silenceRecord{key, 7, 10, 1 << 62}, time.Second},
	} {
		c := Challenger{pid: "a", inc: 7, silence: Silence{rev: 10, since: now.Add(-time.Second), lease: 5 * time.Second}}
		c.adoptSilence(kv.Entry{Key: key, Rev: 11, Value: encode(row.record), Seen: now}, 0)
		if got := now.Sub(c.silence.since); got != row.want {
			t.Errorf("%s: the silence is %v, want %v", row.name, got, row.want)
		}
	}
}

func TestSilenceFromBeforeAnOutageIsNotAdopted(t *testing.T) {
	key, now := bucketkey.Silence("a"), time.Now()
	e := kv.Entry{Key: key, Rev: 11, Value: encode(silenceRecord{key, 7, 10, 4000}), Seen: now}
	c := Challenger{pid: "a", inc: 7, silence: Silence{rev: 10, since: now, lease: 5 * time.Second}}
	c.adoptSilence(e, time.Minute)
	if got := now.Sub(c.silence.since); got != 0 {
		t.Errorf("after a record that is a minute old, the silence is %v, want 0", got)
	}
	c.silence.Postpone(now.Add(-time.Second))
	c.adoptSilence(e, 0)
	if got := now.Sub(c.silence.since); got != time.Second {
		t.Errorf("a second after an outage, the silence is %v, want 1s", got)
	}
}
