package bucketkey

import (
	"strconv"
	"strings"
	"testing"
)

// The parts of a key build the same key again.
func FuzzParse(f *testing.F) {
	for _, key := range []string{"c.e.x", "e.x.v", "v.g.x", "c.r.g.x", "d.x.cursor-1", "s.a=b", "n._.lock.h", "p.a.id.1.v.members", "p.a.id.-1.", "p.a.0"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if name, ok := ElectionOf(key); ok && Election(name) != key && !strings.HasPrefix(key, ElectionValue(name, "")) {
			t.Errorf("ElectionOf(%q) = %q, which has no such key", key, name)
		}
		if group, ok := GroupOf(key); ok && View(GroupRoster(group)) != key && RosterClaim(GroupRoster(group)) != key {
			t.Errorf("GroupOf(%q) = %q, which has no such key", key, group)
		}
		if group, name, ok := SplitGroupValue(key); ok && GroupValue(group, name) != key {
			t.Errorf("SplitGroupValue(%q) = %q, %q, which build another key", key, group, name)
		}
		if hash, ok := LockHashOf(key); ok && Lock(hash) != key {
			t.Errorf("LockHashOf(%q) = %q, which builds another key", key, hash)
		}
		if pid := PIDOf(key); IsSession(key) && strings.Count(key, ".") == 1 && Session(pid) != key {
			t.Errorf("PIDOf(%q) = %q, which builds another key", key, pid)
		}

		// A page's number may be written in another form, such as 01.
		set, page, ok := SplitPage(key)
		if ok && strings.Split(key, ".")[3] == strconv.Itoa(page) && set.Page(page) != key {
			t.Errorf("SplitPage(%q) = %+v, %d, which build another key", key, set, page)
		}
	})
}
