package lease

import (
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestGoldenSessionsAndClaims checks that releases agree on the keys and records of sessions and claims.
func TestGoldenSessionsAndClaims(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/lease.txt")
	since := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	const inc, token, nonce = 1 << 50, 1<<50 + 7, "nOnCe0123456789abcdefg"
	text := EntryRecord{Key: bucketkey.ElectionValue("boss", "cursor"), PID: "a", Token: token, Nonce: nonce}
	bytes := text
	text.set([]byte("17"))
	bytes.set([]byte{0xff, 0})
	for _, row := range []struct {
		name   string
		record any
		read   func(kv.Entry) (any, error)
		key    string
	}{
		{"pid-held", PIDRecord{
			Key: bucketkey.PIDClaim("a"), State: stateHeld, PID: "a", Inc: inc, Host: "h1", Since: since,
			Process: "0/1/2", Prev: stateLeft, Proc: "p1", Nonce: nonce,
		}, as(ParsePID), bucketkey.PIDClaim("a")},
		{"pid-left", PIDRecord{Key: bucketkey.PIDClaim("a"), State: stateLeft, PID: "a", Inc: inc, Since: since, Nonce: nonce}, as(ParsePID), bucketkey.PIDClaim("a")},
		{"pid-dead", PIDRecord{Key: bucketkey.PIDClaim("a"), State: stateDead, PID: "a", Inc: inc, Since: since, Nonce: nonce}, as(ParsePID), bucketkey.PIDClaim("a")},
		{"session", SessionRecord{
			Key: bucketkey.Session("a"), PID: "a", Inc: inc, Host: "h1", Since: since, LeaseMS: 5000,
			Meta: map[string]string{"zone": "eu"}, NoInbox: true, N: 3,
		}, as(ParseSession), bucketkey.Session("a")},
		{"election-held", ClaimRecord{
			Key: bucketkey.Election("boss"), State: stateHeld, PID: "a", Inc: inc, Term: 4, Since: since, Token: token, Priority: 2, Nonce: nonce,
		}, as(ParseClaim), bucketkey.Election("boss")},
		{"election-released", ClaimRecord{Key: bucketkey.Election("boss"), State: stateReleased, PID: "a", Inc: inc, Term: 4, Since: since, Nonce: nonce}, as(ParseClaim), bucketkey.Election("boss")},
		{"election-handover", ClaimRecord{Key: bucketkey.Election("boss"), State: stateHandover, PID: "a", Inc: inc, Term: 4, Since: since, To: "b", Nonce: nonce}, as(ParseClaim), bucketkey.Election("boss")},
		{"roster-held", ClaimRecord{Key: bucketkey.RosterClaim(bucketkey.MembersRoster), State: stateHeld, PID: "a", Inc: inc, Term: 1, Since: since, Nonce: nonce}, as(ParseClaim), bucketkey.RosterClaim(bucketkey.MembersRoster)},
		{"entry-text", text, as(parseEntry), bucketkey.ElectionValue("boss", "cursor")},
		{"entry-bytes", bytes, as(parseEntry), bucketkey.ElectionValue("boss", "cursor")},
	} {
		old := g.JSON(row.name, encode(row.record))
		got, err := row.read(kv.Entry{Key: row.key, Rev: inc, Value: old})
		if err != nil || !reflect.DeepEqual(got, row.record) {
			t.Errorf("%s of level 1 is read as %+v, %v, want %+v", row.name, got, err, row.record)
		}
	}
	for name, key := range map[string]string{
		"key-view": bucketkey.View(bucketkey.MembersRoster), "key-view-of-group": bucketkey.View(bucketkey.GroupRoster("g1")), "key-wish": bucketkey.GroupMember("g1", "a"),
		"key-fence": bucketkey.Fence("g1", "3"), "key-value": bucketkey.GroupValue("g1", "cursor"),
	} {
		g.Bytes(name, []byte(key))
	}
}

// as returns the parser of one record as that of any.
func as[R any](parse func(kv.Entry) (R, error)) func(kv.Entry) (any, error) {
	return func(e kv.Entry) (any, error) { return parse(e) }
}

// TestGoldenLevel6Claims checks the fields that level 6 has added to claims.
func TestGoldenLevel6Claims(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/claims.txt")
	g.JSON("pid-lease", encode(PIDRecord{State: stateHeld, LeaseMS: 120_000}))
	g.JSON("waiting-priorities", encode(ClaimRecord{State: stateHeld, WaitingPriorities: []int{100, 0}}))
}

// TestGoldenSessionWithoutServices checks the field that release 0.7.0 has added to sessions.
func TestGoldenSessionWithoutServices(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/services.txt")
	if stored := g.JSON("no-services", encode(Report{NoServices: true})); !ParseReport(stored).NoServices {
		t.Errorf("NoServices of %s = false, want true", stored)
	}
}
