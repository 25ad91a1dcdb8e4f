package roster

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"testing"
	"time"
)

var announcements = []announcement{
	beaconOf(7, 1795220590763, "a", nil),
	beaconOf(7, 1795220590763, "a", map[string]uint64{"b": 1 << 50}),
	{Epoch: 1, Token: 5, PID: "a", Kind: "sticky", Units: 12, Set: []*Member{
		{PID: "a", Inc: 5, Host: "h", Since: time.Unix(1, 2).UTC(), Meta: map[string]string{"zone": "1", "": "x"}},
		{PID: "10", Inc: 1 << 60, Since: time.Unix(0, 0).UTC(), Workers: 65536, Passive: true},
		{PID: "next", Inc: 1, Since: time.Unix(0, 0).UTC(), NoInbox: true, Level: 2},
		{PID: "last", Inc: 1, Since: time.Unix(0, 0).UTC(), OwnOnly: true, Level: 64},
		{PID: "z", Inc: 1, Since: time.Unix(0, 0).UTC(), Workers: 2, Idle: true, Weight: 3, Zone: "eu", Kind: "sticky", Parts: 9, Membership: 1 << 62, Slots: "0-3,7", Revoking: "9", RevokedAt: 12, Away: true, Refused: true, Evicted: true, Strikes: 300, Probation: true},
	}},
	{Epoch: 9, Prev: 8, After: 5, Token: 6, PID: "b", Gone: []Departure{{"a", 5, true, 0, 4}, {"c", 6, false, 0, 0}, {"d", 7, true, Unheard, 0}}},
}

func TestAnnouncementsOnTheWire(t *testing.T) {
	for _, want := range announcements {
		data := want.encode()
		got, err := decodeAnnouncement(data)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("decode(encode(%+v)) = %+v, %v", want, got, err)
		}
		for i := range data {
			if a, err := decodeAnnouncement(data[:i]); err == nil {
				t.Errorf("%d of %d bytes decode to %+v", i, len(data), a)
			}
		}
	}
}

// The encoder lists the fields of a member one by one. TestAnnouncementsOnTheWire notices that it
// drops one only if a sample sets that field.
func TestSampleAnnouncementsSetEveryMemberField(t *testing.T) {
	var members []*Member
	for _, a := range announcements {
		members = append(members, a.Set...)
	}

	for _, field := range reflect.VisibleFields(reflect.TypeFor[Member]()) {
		if field.Name == "More" || field.Name == "Report" {
			continue // they are passed on as JSON
		}
		setsField := func(m *Member) bool { return !reflect.ValueOf(*m).FieldByIndex(field.Index).IsZero() }
		if !slices.ContainsFunc(members, setsField) {
			t.Errorf("no sample sets Member.%s: add one, or move the field to lease.Report, which earlier releases pass on", field.Name)
		}
	}
}

// The nodes of a process share the announcement that they have all heard, and no other.
func TestAnnouncementIsDecodedOnce(t *testing.T) {
	var first []*announcement
	for _, a := range announcements[:2] {
		got, _ := decodeOnce(a.encode())
		first = append(first, got)
	}
	for i, a := range announcements[:2] {
		if got, err := decodeOnce(a.encode()); err != nil || got != first[i] || !reflect.DeepEqual(*got, a) {
			t.Errorf("decodeOnce(%+v) = %+v at %[2]p, %v; want the one at %p", a, got, err, first[i])
		}
	}
}

// A later release may add fields after those that this release knows.
func TestAnnouncementsOfALaterLevel(t *testing.T) {
	a := announcement{Epoch: 2, Prev: 1, After: 5, Token: 5, PID: "a", Set: []*Member{
		{PID: "b", Inc: 6, Since: time.Unix(0, 0).UTC(), Level: 3, More: json.RawMessage(`{"load":3}`)},
		{PID: "c", Inc: 7, Since: time.Unix(0, 0).UTC(), Level: 2},
	}}
	got, err := decodeAnnouncement(append(a.encode(), "later"...))
	if err != nil || !reflect.DeepEqual(got, a) {
		t.Errorf("decode(encode(%+v) and more) = %+v, %v", a, got, err)
	}
	a.Set[0].More = json.RawMessage(`{"load"`)
	if got, err := decodeAnnouncement(a.encode()); err == nil {
		t.Errorf("what no view can hold was accepted: %+v", got)
	}
	beacon := beaconOf(7, 9, "a", nil)
	if got, err := decodeAnnouncement(append(beacon.encode(), 1, 2, 3)); err != nil || !reflect.DeepEqual(got, beacon) {
		t.Errorf("a beacon and more became %+v, %v", got, err)
	}
}

// FuzzAnnouncement: a decoded announcement is the same after it was encoded again, and garbage does not
// allocate much memory.
func FuzzAnnouncement(f *testing.F) {
	for _, a := range announcements {
		f.Add(a.encode())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		a, err := decodeAnnouncement(bytes.Clone(data))
		if err != nil {
			return
		}
		again, err := decodeAnnouncement(a.encode())
		if err != nil || !reflect.DeepEqual(again, a) {
			t.Errorf("%+v became %+v, %v", a, again, err)
		}
	})
}
