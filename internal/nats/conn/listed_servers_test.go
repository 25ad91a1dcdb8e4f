package conn

import "testing"

func TestListedTargets(t *testing.T) {
	for url, want := range map[string]string{
		"a":                       "a:4222",
		"a:":                      "a:4222",
		"user:password@Host:1":    "Host:1",
		"tls://token@127.0.0.1:1": "127.0.0.1:1",
		"nats://[::1]":            "[::1]:4222",
		"ws://a/path":             "a:80",
		"WSS://a":                 "a:443",
	} {
		if got := parseListedServers([]string{"%invalid", url}); !got.hasAddress(want) {
			t.Errorf("%s lists %v, want %s", url, got, want)
		}
	}
}
