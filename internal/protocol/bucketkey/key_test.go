package bucketkey

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/names"
)

var pages = PageSet{Writer: "w", ID: "id", Head: View(MembersRoster)}

// releasedKeys has each kind of key with the text that releases store. A PID may contain dots, which are escaped.
var releasedKeys = []struct{ got, want string }{
	{Open, "b"},
	{PIDClaim("a.b"), "c.p.a=b"},
	{Session("a.b"), "s.a=b"},
	{Election("billing"), "c.e.billing"},
	{ElectionValue("billing", "cursor"), "e.billing.cursor"},
	{RosterClaim(MembersRoster), "c.r.members"},
	{RosterClaim(GroupRoster("crawl")), "c.r.g.crawl"},
	{View(MembersRoster), "v.members"},
	{View(GroupRoster("crawl")), "v.g.crawl"},
	{GroupMember("crawl", "a.b"), "g.crawl.a=b"},
	{Fence("crawl", "7"), "o.crawl.7"},
	{GroupValue("crawl", "start"), "d.crawl.start"},
	{Eviction("crawl", "a.b"), "x.crawl.a=b"},
	{MailAttempts("a.b"), "n.a=b.mail"},
	{Lapse("a.b"), "n.a=b.lapse"},
	{ConsumerReport("a.b", "crawl"), "n.a=b.consume.crawl"},
	{JobFollower("a.b", "backup"), "n.a=b.job.backup"},
	{Action, "n._.lapse"},
	{Lock("ff"), "n._.lock.ff"},
	{LockRevocation("ff"), "n._.lock-revoke.ff"},
	{LockSweep, "n._.lock-sweep"},
	{Silence("a.b"), "n._.silence.a=b"},
	{Trial("a.b"), "p.a=b.0"},
	{pages.Page(3), "p.w.id.3.v.members"},
}

func TestKeysAreThoseOfTheReleases(t *testing.T) {
	for _, k := range releasedKeys {
		if k.got != k.want {
			t.Errorf("key %q, want %q", k.got, k.want)
		}
	}
}

// TestKindsOfKeys checks that each predicate and each pattern accepts its own kind of key, and no other.
func TestKindsOfKeys(t *testing.T) {
	matches := func(pattern string) func(string) bool {
		return func(key string) bool { return names.Matches(key, pattern) }
	}
	for _, tt := range []struct {
		want    string
		accepts []func(string) bool
	}{
		{"c.p.a=b c.e.billing c.r.members c.r.g.crawl", []func(string) bool{IsClaim, matches(AllClaims)}},
		{"c.p.a=b", []func(string) bool{IsPIDClaim, matches(AllPIDClaims)}},
		{"c.e.billing", []func(string) bool{IsElection, matches(AllElections)}},
		{"c.r.members c.r.g.crawl", []func(string) bool{IsRosterClaim}},
		{"c.r.g.crawl", []func(string) bool{matches(AllGroupClaims)}},
		{"s.a=b", []func(string) bool{IsSession, matches(AllSessions)}},
		{"v.members v.g.crawl", []func(string) bool{IsView, matches(AllViews)}},
		{"v.g.crawl", []func(string) bool{IsGroupView}},
		{"d.crawl.start", []func(string) bool{IsGroupValue}},
		{"x.crawl.a=b", []func(string) bool{matches(AllEvictions)}},
		{"n.a=b.lapse n._.lapse", []func(string) bool{IsLapse, matches(AllLapses)}},
		{"n._.lock.ff", []func(string) bool{matches(AllLocks)}},
		{"p.a=b.0 p.w.id.3.v.members", []func(string) bool{IsPage, matches(Pages("*"))}},
		{"p.w.id.3.v.members", []func(string) bool{matches(AllViewPages), matches(pages.All())}},
	} {
		for i, accepts := range tt.accepts {
			var got []string
			for _, k := range releasedKeys {
				if accepts(k.got) {
					got = append(got, k.got)
				}
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("function %d accepts %q, want %q", i, got, tt.want)
			}
		}
	}
}

func TestNamesInKeys(t *testing.T) {
	for _, tt := range []struct {
		parse     func(string) (string, bool)
		key, want string // want is empty if the key is of another kind
	}{
		{ElectionOf, Election("billing"), "billing"},
		{ElectionOf, ElectionValue("billing", "cursor"), "billing"},
		{ElectionOf, PIDClaim("billing"), ""},
		{GroupOf, View(GroupRoster("crawl")), "crawl"},
		{GroupOf, RosterClaim(GroupRoster("crawl")), "crawl"},
		{GroupOf, View(MembersRoster), ""},
		{GroupOfRoster, GroupRoster("crawl"), "crawl"},
		{GroupOfRoster, MembersRoster, ""},
		{LockHashOf, Lock("ff"), "ff"},
		{LockHashOf, LockRevocation("ff"), ""},
	} {
		if got, ok := tt.parse(tt.key); ok != (tt.want != "") || ok && got != tt.want {
			t.Errorf("the name in %q is %q, %v, want %q", tt.key, got, ok, tt.want)
		}
	}
	if got := PIDOf(GroupMember("crawl", "a.b")); got != "a.b" {
		t.Errorf("PIDOf = %q, want a.b", got)
	}
	if group, name, ok := SplitGroupValue(GroupValue("crawl", "start")); group != "crawl" || name != "start" || !ok {
		t.Errorf("SplitGroupValue = %q, %q, %v, want crawl and start", group, name, ok)
	}
	if set, page, ok := SplitPage(pages.Page(3)); set != pages || page != 3 || !ok {
		t.Errorf("SplitPage = %+v, %d, %v, want %+v and 3", set, page, ok, pages)
	}
	if _, _, ok := SplitPage(Trial("a")); ok {
		t.Error("SplitPage accepts a trial key")
	}
}
