package address

import (
	"errors"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for in, want := range map[string]string{
		"":                         "",
		"nats://a":                 "nats://a",
		"a":                        "a",
		"a:4222":                   "a:4222",
		"127.0.0.1:4222":           "127.0.0.1:4222",
		"nats://u:p@a:4222":        "nats://u:p@a:4222",
		"tls://a":                  "tls://a",
		"ws://a:80,wss://b":        "ws://a:80,wss://b",
		"a,b,nats://c":             "a,b,nats://c",
		"nats://a, nats://b":       "nats://a,nats://b",
		"u:p@a:4222":               "u:p@a:4222",
		"[::1]:4222":               "[::1]:4222",
		"nats://a:1,":              "nats://a:1",
		",a,,b ,":                  "a,b",
		`"nats://a:1"`:             "nats://a:1",
		"'nats://a:1,nats://b:1' ": "nats://a:1,nats://b:1",
		`"nats://a","nats://b"`:    "nats://a,nats://b",
		"tcp://a:4222":             "nats://a:4222",
		"nats://a:4222\r\n":        "nats://a:4222",
		"nats://u:a%2Fb@c@a":       "nats://u:a%2Fb@c@a",
		"wss://a/b@c":              "wss://a/b@c",
		"nats://a:4222/":           "nats://a:4222/",
	} {
		if got, err := Parse(in); got != want || err != nil {
			t.Errorf("Parse(%q) = %q, %v, want %q", in, got, err, want)
		}
	}
}

func TestParseRefuses(t *testing.T) {
	const plain = " is not of the form nats://host:4222 (or tls, ws, wss)"
	for in, want := range map[string]string{
		",":                      `server list "," has no element of the form nats://host:4222 (or tls, ws, wss)`,
		"nats://":                `server "nats://"` + plain,
		"nats://a:1,nats://b:x":  `server "nats://b:***"` + plain,
		"nats://a:99999":         `server "nats://a:***"` + plain,
		"::1":                    `server "::1" is an IPv6 address, which stands in brackets: write nats://[::1]:4222`,
		"nats://fe80::1":         `server "nats://fe80::1" is an IPv6 address, which stands in brackets: write nats://[::1]:4222`,
		"http://a:80":            `server "http://a:80"` + plain,
		"nats://a,ws://b":        "servers with ws:// or wss:// cannot be in one list with others",
		"nats://u:secret@":       `server "nats://***@"` + plain,
		"nats://u:secret@a:port": `server "nats://***@a:port"` + plain,
		"nats://u:secret@a b":    `server "nats://***@a b"` + plain,
		"http://u:secret@a":      `server "http://***@a"` + plain,
		"nats://u:secret":        `server "nats://u:***"` + plain,
		"u:secret":               `server "u:***"` + plain,
		"u:secret@a:x,nats://b":  `server "***@a:x,nats://b"` + plain,
		"a:x,nats://u:secret@b":  `server "***@b"` + plain,
		"nats://u:secret@a\x7f":  `server "nats://***@a\x7f"` + plain,
	} {
		got, err := Parse(in)
		if err == nil {
			t.Errorf("Parse(%q) = %q, want the error %s", in, got, want)
			continue
		}
		if err.Error() != want {
			t.Errorf("Parse(%q): %v\nwant %s", in, err, want)
		}
		if again := HideIn(err.Error()); again != err.Error() {
			t.Errorf("Parse(%q): the error %q is shown as %q", in, err, again)
		}
	}
}

func TestParseNamesUnescapedSecret(t *testing.T) {
	secrets := []string{"u:12/hunter", "u:/hunter", "u:12#hunter", "u:12?hunter", "hunter/token", "u:a@hunter/b", "u:a,hunter,b"}
	for _, special := range "/#?%^, \"<>[]{}|\\`é" {
		secrets = append(secrets, "u:hunter"+string(special)+"hunter")
	}

	for _, secret := range secrets {
		for _, list := range []string{secret + "@h", "nats://" + secret + "@h:4222", "tls://g,tls://" + secret + "@h,tls://i"} {
			_, err := Parse(list)
			if !errors.Is(err, errUnescapedSecret) || strings.Contains(err.Error(), "hunter") || HideIn(err.Error()) != err.Error() {
				t.Errorf("Parse(%q) = %v, want an error that names the password without showing it", list, err)
			}
		}
	}
}

func TestParseNamesWrongSeparator(t *testing.T) {
	for _, server := range []string{"nats://u:hunter@a:4222", "tls://hunter@a"} {
		for _, separator := range []string{" ", ";", "; ", "\n"} {
			list := server + separator + server
			_, err := Parse(list)
			if err == nil || !strings.Contains(err.Error(), "commas") || strings.Contains(err.Error(), "hunter") {
				t.Errorf("Parse(%q) = %v, want an error that asks for commas, without the password", list, err)
			}
		}
	}
}

func TestHide(t *testing.T) {
	for in, want := range map[string]string{
		"":                               "",
		"a:4222":                         "a:4222",
		"nats://a,b":                     "nats://a,b",
		"nats://a:1,":                    "nats://a:1,",
		"nats://a:1, nats://u:p@b:2":     "nats://a:1,nats://***@b:2",
		"nats://u:p@a,nats://v:q@b":      "nats://***@a,nats://***@b",
		"nats://token@a":                 "nats://***@a",
		"u:p@a":                          "***@a",
		"nats://a,u:p@b":                 "nats://***@b",
		"nats://u:1,secret,2@b":          "nats://***@b",
		"://u:secret@b":                  "***@b",
		"nats://u:a://secret@b":          "nats://***@b",
		"nats://u:secret":                "nats://u:***",
		"nats://u:sec ret":               "nats://u:***",
		"nats://u:sec,ret:more":          "nats://u:***",
		"nats://[::1]:4222":              "nats://[::1]:4222",
		"http://a":                       "http://a",
		"nats://u:secret@a:port,nats://": "nats://***@a:port,nats://",
		"ws://a:1/x?secret#secret":       "ws://a:1",
		"nats://u:secret@b@c":            "nats://***@c",
	} {
		if got := Hide(in); got != want {
			t.Errorf("Hide(%q) = %q, want %q", in, got, want)
		}
	}
}

// No piece of a password stays, whatever stands before and after it.
func FuzzHide(f *testing.F) {
	for _, s := range []string{"", "@", ",", "/", " ", ":", "%", "1,", "]", "\x00", "#", "?", "'", `"`, "::", ":,"} {
		f.Add(s, s)
		f.Add(s, "")
		f.Add("", s)
	}
	f.Fuzz(func(t *testing.T, before, after string) {
		if strings.Contains(before+after, "://") {
			t.Skip("nats.go, too, reads this input as a list of other servers")
		}
		password := before + "hunter" + after
		for _, form := range []string{"nats://u:%s@h", "u:%s@h", "nats://a,nats://u:%s@h:4222", "nats://%s@h,tls://i"} {
			list := strings.Replace(form, "%s", password, 1)
			if got := Hide(list); strings.Contains(got, "hunter") {
				t.Errorf("Hide(%q) = %q", list, got)
			}
			if _, err := Parse(list); err != nil && strings.Contains(err.Error(), "hunter") {
				t.Errorf("Parse(%q) = %v", list, err)
			}
			if got := HideIn("dial " + list + ": refused"); strings.HasPrefix(form, "nats") && strings.Contains(got, "hunter") {
				t.Errorf("HideIn(%q) = %q", list, got)
			}
		}
	})
}
