package wire

import (
	"strings"
	"testing"
)

func TestParseTag(t *testing.T) {
	for _, s := range []string{
		"s.1", "b.LygHa16AHYF", "qabcdef.10-klmnopqrst", "qabcdefT1.1-klmnopqrst", "sT1.zZ9", "y.zzzzzzzzzz",
		"+012345.7-0123456789-4gfFC4", "m.1-1:10_3", "f.1-0123456789", "n012345.1",
		"q012345.1-0123456789-2C", "h012345.1-0123456789-1",
	} {
		tg, ok := ParseTag(s)
		if got := string(tg.Append(nil)); !ok || got != s {
			t.Errorf("parseTag(%q) = %v, %v, written %q", s, tg, ok, got)
		}
	}
	for _, s := range []string{
		"", "s", ".", ".1", "s0", "s.", "s.0", "s.01", "s.-1", "s.+1",
		"s.LygHa16AHYG", "s.zzzzzzzzzzz", "s.100000000000", "s.1_000", "n01234.1", "n01-345.1", "s-.1", "s0123456789abcdefg.1", "2s.1",
		"x012345.1", "s.1-0123456789", "q.1-0123456789", "q012345.1", "q012345.1-", "q012345.1-012345678",
		"q012345.1-012345678.", "q012345.-0123456789", "s.1.1", "sx1",
		"m.1- ", "m.1-1.2", "m.1-1:*", "m.1",
		"+012345.7", "+012345.7-0123456789", "+012345.7-0123456789-0",
		"q012345.1-0123456789-", "q012345.1-0123456789-0", "q012345.1-0123456789-1-1", "a012345.1-0123456789-1", "c012345.1-0123456789-1",
	} {
		if tg, ok := ParseTag(s); ok {
			t.Errorf("parseTag(%q) = %v, want refused", s, tg)
		}
	}
}

// FuzzTag: a tag that is accepted is the only way to write what it says, and is
// two tokens.
func FuzzTag(f *testing.F) {
	for _, s := range []string{"s.1", "+012345.7-0123456789-9", "m.1-1:10_3", "qabcdef.10-klmnopqrst", "s.LygHa16AHYG", "", "s", "\xff"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		tg, ok := ParseTag(s)
		if !ok {
			return
		}
		if got := string(tg.Append(nil)); got != s {
			t.Errorf("parseTag(%q) is written %q", s, got)
		}
		if strings.Count(s, ".") != 1 || strings.ContainsAny(s, "*> \r\n\t") || tg.ID == 0 || tg.Kind.HasSecret() != (tg.Secret != "") {
			t.Errorf("parseTag(%q) accepted %+v", s, tg)
		}
	})
}
