package advice

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"unicode"
)

func TestCommand(t *testing.T) {
	shop := For("shop", "production")
	remote := Target{Cluster: "shop", Env: "production", Server: "nats://a:1,nats://b:1", Context: "my prod", PID: "ops"}
	for _, c := range []struct{ got, want string }{
		{shop.Command("job run %s", "backup"), "fabric-node job run backup -k shop -e production"},
		{shop.Command("consume %s --group %s --skip %d", "EU$(date)", "default", 7), "fabric-node consume " + Quote("EU$(date)") + " --group default --skip 7 -k shop -e production"},
		{shop.Command("lead %s -- COMMAND", "billing"), "fabric-node lead billing -k shop -e production -- COMMAND"},
		{shop.Command("group drain %s %s --timeout %v", "-x", "web-1", "-1s"), "fabric-node group drain --timeout -1s -k shop -e production -- -x web-1"},
		{remote.Command("status"), "fabric-node status -k shop -e production -s nats://a:1,nats://b:1 --context 'my prod' -i ops"},
		{remote.Command("permissions -i %s", "web-1"), "fabric-node permissions -i web-1 -k shop -e production -s nats://a:1,nats://b:1 --context 'my prod'"},
		{remote.NATS("stream purge S --subject %s", "a.*.>"), "nats stream purge S --subject 'a.*.>' -s nats://a:1,nats://b:1 --context 'my prod'"},
		{Target{}.Command("lead --help"), "fabric-node lead --help"},
	} {
		if runtime.GOOS == "windows" {
			c.want = strings.NewReplacer("'", `"`, remote.Server, `"`+remote.Server+`"`).Replace(c.want)
		}
		if c.got != c.want {
			t.Errorf("got  %s\nwant %s", c.got, c.want)
		}
	}
}

func TestComplete(t *testing.T) {
	library, other := For("shop", "prod"), For("shop", "production")
	full := Target{Cluster: "shop", Env: "prod", Server: "nats://a:1", PID: "ops"}
	text := func(t Target) string {
		return "start one: " + t.Command("lead x -- COMMAND") + "; or: " + t.Command("permissions -i web-1") +
			", not " + other.Command("status") + " in -k shop -e prod; see: " + t.Command("doctor")
	}
	got, want := full.Complete(text(library)), text(full)
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if again := full.Complete(want); again != want {
		t.Errorf("a second Complete changed the text to %s", again)
	}
}

// The shell gets back exactly the word that was quoted, and a terminal gets no control characters.
func TestQuote(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil || runtime.GOOS == "windows" {
		t.Skip("needs bash as a shell of this system")
	}
	for _, word := range []string{"", "web-1", "*", "~", "=ls", "a b", "it's", `a\b`, "$(echo x)", "`echo x`", "a;b", "{a,b}", "café", "caf\xe9", "a\nb", "\x1b[2J'", "a\u202eb"} {
		quoted := Quote(word)
		got, err := exec.Command(bash, "-c", `printf '<%s>' `+quoted).Output()
		if err != nil || string(got) != "<"+word+">" {
			t.Errorf("Quote(%q) = %s: the shell read %q, %v", word, quoted, got, err)
		}
		if strings.ContainsFunc(quoted, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("Quote(%q) = %q is not printable", word, quoted)
		}
	}
}

func TestQuoteWindows(t *testing.T) {
	for word, want := range map[string]string{
		`C:\Users\ADMINI~1\x.json`: `C:\Users\ADMINI~1\x.json`,
		`C:\My Files\`:             `"C:\My Files\\"`,
		"":                         `""`,
		"@daily":                   `"@daily"`,
		"a,b":                      `"a,b"`,
		"a.*.>":                    `"a.*.>"`,
		"it's":                     `"it's"`,
		`a"&b`:                     `"a""&b"`,
		"a”;b":                     "\"a`”;b\"",
		"EU$(date)":                "\"EU`$(date)\"",
		"a\nb":                     "\"a`u{a}b\"",
	} {
		if got := quoteWindows(word); got != want {
			t.Errorf("quoteWindows(%q) = %s, want %s", word, got, want)
		}
	}
}
