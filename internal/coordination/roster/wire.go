package roster

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"time"
	"unsafe"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// An announcement goes to every follower, and may list a thousand members. JSON would cost each follower
// milliseconds and a copy of every string. So the encoding is a sequence of varints and length-prefixed
// strings, and decoded strings share the memory of the message.

// wireVersion is the first byte of every announcement. A follower that does not know the version reads the
// view instead.
const wireVersion = 5

var errWire = errors.New("not an announcement")

func (a announcement) encode() []byte {
	b := make([]byte, 0, 64+96*len(a.Set)+48*len(a.Gone))
	b = append(b, wireVersion)
	for _, n := range [...]uint64{a.Epoch, a.Prev, a.After, a.Token} {
		b = binary.AppendUvarint(b, n)
	}
	b = appendString(appendString(b, a.PID), a.Kind)
	b = binary.AppendUvarint(b, uint64(max(a.Units, 0)))
	b = binary.AppendUvarint(b, uint64(len(a.Set)))
	for _, m := range a.Set {
		b = appendString(b, m.PID)
		b = binary.AppendUvarint(b, m.Inc)
		b = appendString(b, m.Host)
		b = binary.AppendVarint(b, m.Since.UnixNano())
		b = binary.AppendUvarint(b, uint64(len(m.Meta)))
		for k, v := range m.Meta {
			b = appendString(appendString(b, k), v)
		}
		b = append(b, bitIf(m.NoInbox, 1)|byte(min(max(m.Level-1, 0), 63))<<1|bitIf(m.OwnOnly, 128))
		b = appendRequest(b, m.Request)
		b = appendAssignment(b, m.Assignment)
	}
	b = binary.AppendUvarint(b, uint64(len(a.Gone)))
	for _, d := range a.Gone {
		b = appendString(b, d.PID)
		b = binary.AppendUvarint(b, d.Inc)
		b = binary.AppendUvarint(append(b, bitIf(d.Failed, 1)|byte(d.By)<<1), uint64(max(d.Strikes, 0)))
	}
	b = binary.AppendUvarint(b, uint64(len(a.Suspects)))
	for pid, inc := range a.Suspects {
		b = binary.AppendUvarint(appendString(b, pid), inc)
	}
	if !a.hasReports() {
		return b
	}
	for _, m := range a.Set {
		b = appendString(b, string(m.More))
	}
	return b
}

// hasReports reports whether a member has the field More, as nearly every member of a fabric does.
// Otherwise the announcement ends after the suspects.
func (a announcement) hasReports() bool {
	return slices.ContainsFunc(a.Set, func(m *Member) bool { return len(m.More) > 0 })
}

// appendRequest and appendAssignment encode the zero value, which most members have, as one byte.
func appendRequest(b []byte, a Request) []byte {
	if a == (Request{}) {
		return append(b, 0)
	}
	b = append(b, 1|bitIf(a.Passive, 2)|bitIf(a.Idle, 4))
	b = binary.AppendUvarint(b, uint64(max(a.Workers, 0)))
	b = binary.AppendUvarint(b, uint64(max(a.Weight, 0)))
	b = binary.AppendUvarint(b, uint64(max(a.Parts, 0)))
	return binary.AppendUvarint(appendString(appendString(b, a.Zone), a.Kind), a.Membership)
}

func appendAssignment(b []byte, g Assignment) []byte {
	if g == (Assignment{}) {
		return append(b, 0)
	}
	b = append(b, 1|bitIf(g.Away, 2)|bitIf(g.Refused, 4)|bitIf(g.Evicted, 8)|bitIf(g.Probation, 16))
	b = binary.AppendUvarint(appendString(appendString(b, g.Slots), g.Revoking), g.RevokedAt)
	return binary.AppendUvarint(b, uint64(max(g.Strikes, 0)))
}

func bitIf(v bool, bit byte) byte {
	if v {
		return bit
	}
	return 0
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// decodeAnnouncement reads what encode has written. The strings share the memory of data, so the caller
// must not change data after this.
func decodeAnnouncement(data []byte) (a announcement, err error) {
	r := wireReader{data: data, text: unsafe.String(unsafe.SliceData(data), len(data))}
	if r.byte() != wireVersion {
		return a, errWire
	}
	a.Epoch = r.uint()
	a.Prev = r.uint()
	a.After = r.uint()
	a.Token = r.uint()
	a.PID = r.string()
	a.Kind, a.Units = r.string(), r.int32()
	if n := r.count(8); n > 0 {
		a.Set = make([]*Member, n)
	}
	var few []Member // allocate in chunks; one live member keeps its whole chunk alive
	for i := range a.Set {
		if len(few) == 0 {
			few = make([]Member, min(16, len(a.Set)-i))
		}
		m := &few[0]
		a.Set[i], few = m, few[1:]
		m.PID = r.string()
		m.Inc = r.uint()
		m.Host = r.string()
		m.Since = r.time()
		if n := r.count(2); n > 0 {
			m.Meta = make(map[string]string, n)
			for range n {
				k := r.string()
				m.Meta[k] = r.string()
			}
		}
		flags := r.byte()
		m.NoInbox, m.OwnOnly = flags&1 != 0, flags&128 != 0
		if lvl := flags >> 1 & 63; lvl > 0 {
			m.Level = 1 + int(lvl)
		}
		m.Request, m.Assignment = r.request(), r.assignment()
	}
	if n := r.count(4); n > 0 {
		a.Gone = make([]Departure, n)
	}
	for i := range a.Gone {
		d := &a.Gone[i]
		d.PID, d.Inc = r.string(), r.uint()
		how := r.byte()
		d.Failed = how&1 != 0
		d.By = Sign(how >> 1)
		d.Strikes = r.int32()
	}
	if n := r.count(2); n > 0 {
		a.Suspects = make(map[string]uint64, n)
		for range n {
			pid := r.string()
			a.Suspects[pid] = r.uint()
		}
	}
	if !r.bad && len(r.data) > 0 { // the reports are optional, and bytes after them are ignored
		r.readReports(a.Set)
	}
	if r.bad || a.PID == "" {
		return announcement{}, errWire
	}
	return a, nil
}

// readReports reads the field More of each member, and parses it. Most members report the same, so
// one that repeats the previous report shares its bytes and its result.
func (r *wireReader) readReports(members []*Member) {
	var more json.RawMessage
	var report lease.Report
	for _, m := range members {
		text := r.string()
		if text == "" {
			continue
		}
		if text != string(more) {
			more = json.RawMessage(text)
			report = lease.ParseReport(more)
			r.bad = r.bad || !json.Valid(more) // invalid JSON could not be written into a view
		}
		m.More = more
		m.Report = report
	}
}

func (r *wireReader) request() (a Request) {
	if flags := r.byte(); flags != 0 {
		a = Request{Passive: flags&2 != 0, Idle: flags&4 != 0}
		a.Workers = r.int32()
		a.Weight = r.int32()
		a.Parts = r.int32()
		a.Zone = r.string()
		a.Kind = r.string()
		a.Membership = r.uint()
	}
	return a
}

func (r *wireReader) assignment() (g Assignment) {
	if flags := r.byte(); flags != 0 {
		g.Away = flags&2 != 0
		g.Refused = flags&4 != 0
		g.Evicted = flags&8 != 0
		g.Probation = flags&16 != 0
		g.Slots = r.string()
		g.Revoking = r.string()
		g.RevokedAt = r.uint()
		g.Strikes = r.int32()
	}
	return g
}

// A wireReader decodes values from data. After the first malformed value, bad is set and all further values
// are zero.
type wireReader struct {
	data []byte
	text string // the original data as one string
	bad  bool
}

func (r *wireReader) skip(n int) {
	if n <= 0 {
		r.bad, r.data = true, nil
		return
	}
	r.data = r.data[n:]
}

func (r *wireReader) byte() byte {
	if len(r.data) == 0 {
		r.skip(0)
		return 0
	}
	b := r.data[0]
	r.skip(1)
	return b
}

func (r *wireReader) uint() uint64 {
	v, n := binary.Uvarint(r.data)
	r.skip(n)
	return v
}

// int32 returns a number that fits an int on every machine.
func (r *wireReader) int32() int { return int(min(r.uint(), math.MaxInt32)) }

func (r *wireReader) int() int64 {
	v, n := binary.Varint(r.data)
	r.skip(n)
	return v
}

// time returns a time. The zero time, which members without a time have, is also sent as a number.
func (r *wireReader) time() time.Time {
	n := r.int()
	if n == (time.Time{}).UnixNano() {
		return time.Time{}
	}
	return time.Unix(0, n).UTC()
}

// count reads the number of elements that follow, each of at least size bytes. It refuses a number that the
// remaining data cannot hold, which bounds allocations.
func (r *wireReader) count(size int) int {
	n := r.uint()
	if n > uint64(len(r.data)/size) {
		r.skip(0)
		return 0
	}
	return int(n)
}

func (r *wireReader) string() string {
	n := r.count(1)
	if n == 0 {
		return ""
	}
	at := len(r.text) - len(r.data)
	r.skip(n)
	return r.text[at : at+n]
}
