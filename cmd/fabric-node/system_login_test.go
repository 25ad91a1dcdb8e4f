package main

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A server with --tls-verify admits a wrong password of the system user, into the clients' account.
// So does this server, which has TLS and no logins.
func TestAdviceForAnIgnoredSystemLogin(t *testing.T) {
	natstest.Medium(t)
	url := serverWithCertificate(t, "127.0.0.1", 1000*time.Hour, 1000*time.Hour)
	credentials := tempFile(t, "server.json", `{"user":"u","password":"p","system_password":"wrong","cluster_password":"c"}`)
	const want = "give --credentials the file that the servers use"

	_, wrong := examine(t, "-s", url, "--credentials", credentials)
	if got := wrong["voters"].Fix; !strings.Contains(got, want) {
		t.Errorf("doctor advises %q, want %q in it", got, want)
	}

	for _, force := range []string{"--force=false", "--force=true"} {
		_, _, got := runCLI(t, "server", "remove", "a", force, "-s", url, "--credentials", credentials, "--timeout", "1s")
		if !strings.Contains(got, want) {
			t.Errorf("server remove %s prints %q, want %q in it", force, got, want)
		}
	}
}
