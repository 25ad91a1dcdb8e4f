package names

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestCheck(t *testing.T) {
	legal := []string{"a", "Z", "0", "web-1", "a_b", strings.Repeat("x", 64)}
	for _, name := range legal {
		if err := Check("pid", name); err != nil {
			t.Errorf("Check(%q) = %v, want nil", name, err)
		}
	}
	illegal := []string{"", "_a", "-a", "a.b", "*", ">", "a b", "é", "a\x00", "a\n", strings.Repeat("x", 65)}
	for _, name := range illegal {
		err := Check("pid", name)
		if e, ok := errors.AsType[*Error](err); !ok || e.Field != "pid" || e.Name != name {
			t.Errorf("Check(%q) = %v, want an *Error that names it", name, err)
		}
	}
}

func TestCheckSpaceAndPID(t *testing.T) {
	for name, want := range map[string]string{
		"a.b":                         `illegal cluster "a.b": byte 2 is '.'; allowed are ASCII letters, digits and, after the first byte, '_' and '-'`,
		"_a":                          `illegal cluster "_a": byte 1 is '_'; allowed are ASCII letters, digits and, after the first byte, '_' and '-'`,
		"":                            `illegal cluster "": it is empty`,
		"a" + strings.Repeat("_", 63): `illegal cluster "a` + strings.Repeat("_", 63) + `": it has too many underscores: each counts twice, and at most 120 bytes are allowed`,
		"a_b":                         "", "a-b": "", "a__b": "", "a_": "",
	} {
		if err := CheckSpace("cluster", name); err == nil && want != "" || err != nil && err.Error() != want {
			t.Errorf("CheckSpace(%q) = %v\nwant %s", name, err, want)
		}
	}
	for name, want := range map[string]string{
		"web-1.example.com": "", "10.0.0.1": "", "a_b": "",
		External: `illegal pid "ext": it is reserved for senders outside the fabric`,
		"a..b":   `illegal pid "a..b": a dot must stand between two other characters`,
		"a.":     `illegal pid "a.": a dot must stand between two other characters`,
		".a":     `illegal pid ".a": byte 1 is '.'; allowed are ASCII letters, digits and, after the first byte, '_', '-' and '.'`,
		"Zoë":    `illegal pid "Zoë": byte 3 is 'ë'; allowed are ASCII letters, digits and, after the first byte, '_', '-' and '.'`,
		"a=b":    `illegal pid "a=b": byte 2 is '='; allowed are ASCII letters, digits and, after the first byte, '_', '-' and '.'`,
	} {
		if err := CheckPID(name); err == nil && want != "" || err != nil && err.Error() != want {
			t.Errorf("CheckPID(%q) = %v\nwant %s", name, err, want)
		}
	}
}

func TestEscapingRoundTrips(t *testing.T) {
	for _, tt := range []struct{ cluster, env, want string }{
		{"shop", "production", "shop_production"}, {"a_b", "c", "a__b_c"}, {"a", "b_c", "a_b__c"}, {"a_", "b_", "a___b__"},
	} {
		if got := WriteSpace(tt.cluster, tt.env); got != tt.want {
			t.Errorf("WriteSpace(%q, %q) = %s, want %s", tt.cluster, tt.env, got, tt.want)
		}
	}
	for _, s := range []string{"", "a", "_", "a_", "_a", "a__b", "a_b_c", "a_b_mail", "a____b"} {
		if cluster, env, ok := ReadSpace(s); ok {
			t.Errorf("ReadSpace(%q) = %q, %q", s, cluster, env)
		}
	}
	for pid, want := range map[string]string{"web-1.example.com": "web-1=example=com", "a": "a", "_": "_", "*": "*", External: External} {
		if got := WritePID(pid); got != want {
			t.Errorf("WritePID(%q) = %s, want %s", pid, got, want)
		}
	}
}

// FuzzWritten: a name that was written is read unchanged, and each name is written in its own way. Only
// what WritePID and WriteSpace can write is read.
func FuzzWritten(f *testing.F) {
	f.Add("a_b", "c")
	f.Add("a_", "b__c")
	f.Add("web-1.example.com", "a=b")
	f.Add("a___b__c", "a=b=c")
	f.Fuzz(func(t *testing.T, a, b string) {
		if CheckPID(a) == nil {
			if got, ok := ReadPID(WritePID(a)); !ok || got != a || Check("x", strings.ReplaceAll(WritePID(a), "=", "-")) != nil {
				t.Errorf("%q is written %q and read %q", a, WritePID(a), got)
			}
		}
		if pid, ok := ReadPID(a); ok && WritePID(pid) != a {
			t.Errorf("%q is read %q, which is written %q", a, pid, WritePID(pid))
		}
		if CheckSpace("cluster", a) == nil && CheckSpace("environment", b) == nil {
			if cluster, env, ok := ReadSpace(WriteSpace(a, b)); !ok || cluster != a || env != b {
				t.Errorf("%q and %q are written %q and read %q and %q", a, b, WriteSpace(a, b), cluster, env)
			}
		}
		if cluster, env, ok := ReadSpace(a); ok && WriteSpace(cluster, env) != a {
			t.Errorf("%q is read %q and %q", a, cluster, env)
		}
	})
}

func TestOrder(t *testing.T) {
	tests := []struct{ in, want []string }{
		{[]string{"10", "9", "100", "0"}, []string{"0", "9", "10", "100"}},
		{[]string{"10", "9", "a"}, []string{"10", "9", "a"}}, // one name: bytewise for all
		{[]string{"10", "9", "07"}, []string{"07", "10", "9"}},
		{[]string{"b", "a"}, []string{"a", "b"}},
	}
	for _, tt := range tests {
		got := slices.Clone(tt.in)
		slices.SortFunc(got, Order(slices.Values(tt.in)))
		if !slices.Equal(got, tt.want) {
			t.Errorf("%q sorted = %q, want %q", tt.in, got, tt.want)
		}
	}
}

// FuzzCheck states what every caller relies on: a legal name is one subject
// token, one key token, and survives a round trip through both.
func FuzzCheck(f *testing.F) {
	for _, s := range []string{"", "a", "a.b", "*", ">", "web-1", "_x", "\xff"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if Check("x", s) != nil {
			return
		}
		if s == "" || len(s) > MaxLen || strings.ContainsAny(s, ".*> \t\r\n\x00$") {
			t.Errorf("Check(%q) accepted a name that is not one token", s)
		}
	})
}
