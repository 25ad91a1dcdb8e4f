package cli

import "testing"

func TestRedact(t *testing.T) {
	a := &App{}
	for _, tt := range []struct{ in, want string }{
		{"", ""},
		{"plain text: 5 @ home", "plain text: 5 @ home"},
		{"nats://host:4222", "nats://host:4222"},
		{"nats://[::1]:4222", "nats://[::1]:4222"},
		{"nats://a:4222,nats://b:4222", "nats://a:4222,nats://b:4222"},
		{"dial nats://a:4222: connection refused", "dial nats://a:4222: connection refused"},
		{"nats://user:secret@host:4222", "nats://***@host:4222"},
		{"nats://TOKENsecret@host", "nats://***@host"},
		{"nats://u:secret@a,nats://v:secret@b", "nats://***@a,nats://***@b"},
		{"nats://u:secret@a,v:secret@b", "nats://***@b"},
		{"nats://u:sec,secret@a:4222", "nats://***@a:4222"},
		{"nats://u:secret@x@a", "nats://***@a"},
		{"nats://u:secret/x@a", "nats://***@a"},
		{"nats://u:secret x@a", "nats://***@a"},
		{`parse "nats://u:secret%zz@a": invalid URL escape`, `parse "nats://***@a": invalid URL escape`},
		{"nats://user:secret", "nats://user:***"},
		{"nats://user:1secret", "nats://user:***"},
		{"tls://u:secret@a wss://v:secret@b/x", "tls://***@a wss://***@b/x"},
		{"socks5://u:secret@a:1080", "socks5://***@a:1080"},
	} {
		if got := a.Redact(tt.in); got != tt.want {
			t.Errorf("redact(%q) = %q, want %q", tt.in, got, tt.want)
		}
	}
}

func TestRedactKnownSecrets(t *testing.T) {
	t.Setenv("NATS_PASSWORD", "hunter22\r\n")
	t.Setenv("NATS_URL", "nats://u:fromurl@h")
	t.Setenv("NATS_TOKEN", "abc") // too short to black out
	a := &App{Opts: Options{Server: "nats://tok3n@h, nats://u:p4ssword@h2"}}
	got := a.Redact("hunter22 fromurl abc tok3n p4ssword alphabet")
	if want := "*** *** abc *** *** alphabet"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
