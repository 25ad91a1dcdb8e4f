package embedded

import (
	"cmp"
	"crypto/subtle"
	"fmt"
	"net/url"
	"path/filepath"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/servercreds"
)

const credentialsName = "credentials.json"

// requireCredentials turns on authentication, unless Options has set up its own. It returns nil if the
// server does not use this package's credentials.
func (cfg Config) requireCredentials(o *server.Options, dir string) (*servercreds.File, error) {
	onlySystemUsers := hasOnlySystemUsers(o)
	ownAuthentication := hasAuthentication(o) && !onlySystemUsers
	if ownAuthentication || cfg.Insecure && cfg.Credentials == "" {
		return nil, nil
	}

	c, err := servercreds.ReadOrCreate(cmp.Or(cfg.Credentials, filepath.Join(dir, credentialsName)))
	if err != nil {
		return nil, fmt.Errorf("%w: credentials: %w", ErrConfig, err)
	}
	if onlySystemUsers {
		o.Users = append(o.Users, &server.User{Username: c.User, Password: c.Password})
		return c, nil
	}

	o.CustomClientAuthentication = &authenticator{want: c}
	if o.Cluster.Port != 0 && o.Cluster.Username == "" {
		o.Cluster.Username, o.Cluster.Password = clusterUser, c.Cluster
		for _, r := range o.Routes {
			r.User = url.UserPassword(clusterUser, c.Cluster)
		}
	}
	if o.LeafNode.Port != 0 && o.LeafNode.Username == "" && len(o.LeafNode.Users) == 0 {
		o.LeafNode.Username, o.LeafNode.Password = clusterUser, c.Cluster
	}
	if len(cfg.Hub) > 0 {
		for _, r := range o.LeafNode.Remotes {
			for _, u := range r.URLs {
				u.User = url.UserPassword(clusterUser, c.Cluster)
			}
		}
	}
	return c, nil
}

// An authenticator accepts in-process clients, and other clients that present the credentials.
type authenticator struct {
	want   *servercreds.File
	system atomic.Pointer[server.Server] // the running server, for its system account
}

var _ server.Authentication = (*authenticator)(nil)

// Check implements [server.Authentication].
func (a *authenticator) Check(c server.ClientAuthentication) bool {
	opts := c.GetOpts()
	addr := c.RemoteAddress()
	inside := addr != nil && addr.Network() == "pipe"
	switch {
	case opts.Username == servercreds.SystemUser && (inside && opts.Password == "" || equalSecret(opts.Password, a.want.System)):
		c.RegisterUser(&server.User{Username: servercreds.SystemUser, Account: a.system.Load().SystemAccount()})
		return true
	case inside:
		return true
	}
	return opts.Username == a.want.User && equalSecret(opts.Password, a.want.Password)
}

// equalSecret compares in constant time.
func equalSecret(got, want string) bool {
	return subtle.ConstantTimeCompare([]byte(got), []byte(want)) == 1
}
