package roster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// largeView returns a view of n members that have all come within a day.
func largeView(members int, name func(i int) (pid, host string)) *View {
	r := rand.New(rand.NewPCG(1, 2))
	began := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	v := &View{Key: bucketkey.View("members"), Epoch: 100, Token: 1 << 50, PID: "0", Nonce: "0123456789012345678901"}
	inc := uint64(began.UnixMicro())
	for i := range members {
		inc += 3 + r.Uint64N(20)
		pid, host := name(i)
		v.Members = append(v.Members, &Member{PID: pid, Inc: inc, Host: host, Since: began.Add(time.Duration(r.Int64N(int64(24 * time.Hour)))), Level: 2})
	}
	return v
}

var namingSchemes = map[string]func(i int) (pid, host string){
	"numbers":    func(i int) (pid, host string) { return fmt.Sprint(i), fmt.Sprint("web-", i%40) },
	"host names": func(i int) (pid, host string) { return fmt.Sprintf("web-%d", i), fmt.Sprintf("web-%d", i) },
	"generated": func(i int) (pid, host string) {
		r := rand.New(rand.NewPCG(3, uint64(i)))
		host = fmt.Sprintf("shop-7d9f8b6c5-%05x", r.Uint32N(1<<20))
		return host, host
	},
}

// TestMembersPerRecord: how many members a record has room for, and how many it holds before it is larger than 4 KiB,
// which docs/internals/decisions/views.md states.
func TestMembersPerRecord(t *testing.T) {
	natstest.Long(t)
	for name, f := range namingSchemes {
		v := largeView(10_000, f)
		if got, _ := truncateToFit(v.Members); len(got) != len(v.Members) || v.Full() {
			t.Errorf("%s: %d of %d members fit, full %v", name, len(got), len(v.Members), v.Full())
		}
		if record, err := v.encodeRecord(); err != nil || len(record) > kv.MaxRecord {
			t.Errorf("%s: a record of %d bytes, %v", name, len(record), err)
		}
		if record, err := largeView(100, f).encodeRecord(); err != nil || len(record) > 4<<10 {
			t.Errorf("%s: 100 members take %d bytes, want at most 4 KiB; %v", name, len(record), err)
		}
	}
}

// TestOldestMembersFitIntoTheRecord: if there are too many members, the oldest fit into a record, in the form in which it is
// written.
func TestOldestMembersFitIntoTheRecord(t *testing.T) {
	natstest.Long(t)
	v := largeView(2000, func(i int) (pid, host string) { return fmt.Sprint(i), "h" })
	r := rand.New(rand.NewPCG(5, 6))
	for i, m := range v.Members {
		text := make([]byte, lease.MaxMeta)
		for j := range text {
			text[j] = byte(' ' + r.IntN(95)) // hardly compresses
		}
		m.Meta = map[string]string{"": string(text)}
		if i%2 == 0 {
			m.Meta[""] = strings.Repeat("\x01", lease.MaxMeta) // six bytes each in JSON
		}
	}
	v.Members, _ = truncateToFit(v.Members)
	record, err := v.encodeRecord()
	if err != nil || len(record) > kv.MaxRecord || len(record) < kv.MaxRecord*3/4 || !v.Full() {
		t.Errorf("%d members fit, in a record of %d bytes, %v; full %v", len(v.Members), len(record), err, v.Full())
	}
}

// TestUnpackIsBounded: a record that would need much memory is refused as foreign.
func TestUnpackIsBounded(t *testing.T) {
	const most = maxCompressionRatio * kv.MaxRecord
	zeros := make([]byte, most+100)
	large := compress(zeros)
	if data, err := decompress(compress(zeros[:most])); err != nil || len(data) != most {
		t.Errorf("of %d bytes %d were unpacked, %v", most, len(data), err)
	}
	if data, err := decompress(large); err == nil || len(data) > most+1 {
		t.Errorf("of %d bytes %d were unpacked, %v", len(zeros), len(data), err)
	}
	for name, packed := range map[string][]byte{"large": large, "garbage": bytes.Repeat([]byte{7}, 100)} {
		value := natstest.Must(json.Marshal(View{Key: "v.members", Epoch: 1, Packed: packed}))(t)
		_, err := ParseView(kv.Entry{Key: "v.members", Rev: 9, Value: value})
		if _, foreign := errors.AsType[*lease.ForeignError](err); !foreign {
			t.Errorf("a %s record is read: %v", name, err)
		}
	}
}

// Wherever a record is cut, its head either identifies the view correctly or not at all.
func TestParseViewHead(t *testing.T) {
	for _, record := range []string{
		string(natstest.Must((&View{Key: "v.x", Epoch: 12, Token: 345}).encodeRecord())(t)),
		`{"key":"v.x","epoch":12,"token":345,"pid":"a","members":[{"pid":"a"}]}`,
		`{"later":{"epoch":1},"token":345, "epoch":12,"key":"v.x","pid":"a","nonce":""}`,
	} {
		if _, ok := parseViewHead([]byte(record[:len(record)-3])); !ok {
			t.Errorf("the head of %s identifies no view", record)
		}
		for n := range len(record) {
			v, ok := parseViewHead([]byte(record[:n]))
			if !ok {
				continue
			}
			if got, want := fmt.Sprintln(v.Key, v.Epoch, v.Token), "v.x 12 345\n"; got != want {
				t.Errorf("parseViewHead(%s) = %q, want %q", record[:n], got, want)
			}
		}
	}
}
