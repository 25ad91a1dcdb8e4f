package roster

import (
	"runtime"
	"testing"
	"time"
)

func TestStoredViewsShareOnlyIdenticalMembers(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*Member)
		want   bool
	}{
		{"the member is unchanged", func(*Member) {}, true},
		{"it is a later incarnation", func(m *Member) { m.Inc++ }, false},
		{"it has other metadata", func(m *Member) { m.Meta = map[string]string{"zone": "b"} }, false},
		{"it has another report", func(m *Member) { m.More = []byte(`{"nonce":"y"}`) }, false},
		{"it has other indices", func(m *Member) { m.Slots = "1" }, false},
		{"another fabric has it on another host", func(m *Member) { m.Host = "other" }, false},
		{"another fabric has it since another time", func(m *Member) { m.Since = time.Unix(2, 0) }, false},
	} {
		newView := func() *View {
			m := &Member{PID: "a", Inc: 1, Host: "h", Since: time.Unix(1, 0), More: []byte(`{"nonce":"x"}`)}
			return &View{Key: "v.members", Epoch: 1, Token: 1, Members: []*Member{m}}
		}
		known, read := newView(), newView()
		tt.change(read.Members[0])

		var cache latestViews
		cache.add(known)
		cache.share(read)

		if got := read.Members[0] == known.Members[0]; got != tt.want {
			t.Errorf("%s: shared is %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestViewCacheKeepsNoViewAlive(t *testing.T) {
	var cache latestViews
	cache.add(&View{Key: "v.members", Epoch: 1, Token: 1})
	runtime.GC()

	if _, got := cache.find(&View{Key: "v.members", Token: 1}); got != nil {
		t.Errorf("got the view %+v after a garbage collection, want none", got)
	}
}
