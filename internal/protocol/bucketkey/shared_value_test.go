package bucketkey

import (
	"strings"
	"testing"
)

func TestStoredFormsOfSharedValues(t *testing.T) {
	for name, want := range map[string]struct{ key, freed string }{
		"db/host.name": {key: "u.s.db/host=name", freed: "u.s._.freed"},
		"b64.x":        {key: "u.s.b64=x", freed: "u.s._.freed"},
		"db:5432":      {key: "u.s.b64.ZGI6NTQzMg", freed: "u.s._.freed-b64"},
		"a=b":          {key: "u.s.b64.YT1i", freed: "u.s._.freed-b64"},
		"*":            {key: "u.s.b64.Kg", freed: "u.s._.freed-b64"},
	} {
		if got := SharedValue("s", name); got != want.key {
			t.Errorf("SharedValue(%q) = %q, want %q", name, got, want.key)
		}
		if got := FreedValuesFor(want.key); got != want.freed {
			t.Errorf("FreedValuesFor(%q) = %q, want %q", want.key, got, want.freed)
		}
	}

	// The last three would be second forms of the keys "a", "*" and "a:b".
	for _, key := range append(FreedValues("s"), ValueSweep("s"), "u.s", "u.s.b64.YQ", "u.s.b64.Kh", "u.s.a:b") {
		if _, name, ok := SplitSharedValue(key); ok {
			t.Errorf("SplitSharedValue(%q) = %q, want no value", key, name)
		}
	}
}

func FuzzSharedValue(f *testing.F) {
	for _, name := range []string{"a.b", "a b", "ä", "_.freed", `">`} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		key := SharedValue("s", name)
		if set, got, ok := SplitSharedValue(key); set != "s" || got != name || !ok {
			t.Errorf("SplitSharedValue(%q) = %q, %q, %v; want s and %q", key, set, got, ok, name)
		}
		if strings.ContainsAny(key, "*> \t\r\n\"\\") {
			t.Errorf("SharedValue(%q) = %q, which is not safe in a subject or in JSON", name, key)
		}
	})
}
