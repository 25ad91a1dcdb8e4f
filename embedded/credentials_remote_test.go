package embedded

import (
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestRemoteKeepsItsOwnLogin(t *testing.T) {
	dir := t.TempDir()
	sign := func([]byte) (string, []byte, error) { return "", nil, nil }
	for _, tt := range []struct {
		what, urls   string
		remote       server.RemoteLeafOpts
		getsPassword bool
	}{
		{what: "no login", urls: "nats://a:1,nats://b:1", getsPassword: true},
		{what: "the hub's address", urls: "nats://u:p@hub:1", getsPassword: true},
		{what: "a password", urls: "nats://u:p@a:1"},
		{what: "a password in one URL", urls: "nats://a:1,nats://u:p@b:1,nats://c:1"},
		{what: "a token", urls: "nats://token@a:1"},
		{what: "a file", urls: "nats://a:1", remote: server.RemoteLeafOpts{Credentials: "user.creds"}},
		{what: "an NKey", urls: "nats://a:1", remote: server.RemoteLeafOpts{Nkey: "seed"}},
		{what: "a callback", urls: "nats://a:1", remote: server.RemoteLeafOpts{SignatureCB: sign}},
	} {
		cfg := Config{Hub: []string{"hub:1"}}
		o := natstest.Must(cfg.options())(t)
		tt.remote.URLs = server.RoutesFromStr(tt.urls)
		o.LeafNode.Remotes = append(o.LeafNode.Remotes, &tt.remote)

		creds := natstest.Must(cfg.requireCredentials(o, dir))(t)
		for _, u := range tt.remote.URLs {
			password, _ := u.User.Password()
			if got := password == creds.Cluster; got != tt.getsPassword {
				t.Errorf("a remote with %s: %s gets the hub's password: %t, want %t", tt.what, u.Host, got, tt.getsPassword)
			}
		}
	}
}
