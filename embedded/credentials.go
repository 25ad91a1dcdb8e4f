package embedded

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/smallfile"
)

const (
	credentialsName = "credentials.json"
	clientUser      = "fabric"
	systemUser      = "system"
	// maxCredentialsFileSize limits the size of the file, because the path may name the wrong file.
	maxCredentialsFileSize = 64 << 10
)

// credentials are the passwords that a server requires from clients and other servers. Printing them shows
// no secrets.
type credentials struct {
	User     string `json:"user"`
	Password string `json:"password"`
	System   string `json:"system_password"`
	Cluster  string `json:"cluster_password"`
}

func (credentials) String() string   { return "credentials" }
func (credentials) GoString() string { return "credentials" }

// userInfo returns the user and password for a client's URL, or nil if a client needs none.
func (c *credentials) userInfo() *url.Userinfo {
	if c == nil {
		return nil
	}
	return url.UserPassword(c.User, c.Password)
}

// openCredentials reads the file at path, and creates it first if it does not exist.
func openCredentials(path string) (*credentials, error) {
	c, err := readCredentials(path)
	if errors.Is(err, fs.ErrNotExist) {
		if err = createCredentials(path); err == nil || errors.Is(err, fs.ErrExist) {
			c, err = readCredentials(path)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%w: credentials: %w", ErrConfig, err)
	}
	return c, nil
}

func readCredentials(path string) (*credentials, error) {
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	switch {
	case !st.Mode().IsRegular() || st.Size() > maxCredentialsFileSize:
		return nil, fmt.Errorf("%s is not a file of credentials", path)
	case st.Mode().Perm()&0o077 != 0 && runtime.GOOS != "windows":
		return nil, fmt.Errorf("%s has mode %04o: others may read it; set 0600", path, st.Mode().Perm())
	}
	text, err := smallfile.ReadText(path)
	if err != nil {
		return nil, err
	}
	c := &credentials{}
	// The decoder's message is dropped, because it could quote part of a password.
	err = json.Unmarshal(text, c)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return nil, fmt.Errorf("%s is not valid JSON (line %d)", path, 1+bytes.Count(text[:syntax.Offset], []byte("\n")))
	}
	if err != nil || c.User == "" || c.User == systemUser || c.Password == "" || c.System == "" || c.Cluster == "" {
		return nil, fmt.Errorf("%s lacks user, password, system_password or cluster_password", path)
	}
	return c, nil
}

// createCredentials writes a file with random passwords. The write is atomic, even across a power failure.
func createCredentials(path string) error {
	text, err := json.MarshalIndent(credentials{clientUser, rand.Text(), rand.Text(), rand.Text()}, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".credentials-*") // mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(append(text, '\n'))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Link(f.Name(), path); err != nil { // Link fails if the file exists, so only one of two starting servers creates it
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	if err := dir.Sync(); err != nil && runtime.GOOS != "windows" { // Windows cannot sync a directory
		return errors.Join(err, dir.Close())
	}
	return dir.Close()
}

// requireCredentials turns on authentication, unless Options has set up its own. It returns nil if the
// server does not use this package's credentials.
func (cfg Config) requireCredentials(o *server.Options, dir string) (*credentials, error) {
	if hasAuthentication(o) || cfg.Insecure && cfg.Credentials == "" {
		return nil, nil
	}
	c, err := openCredentials(cmp.Or(cfg.Credentials, filepath.Join(dir, credentialsName)))
	if err != nil {
		return nil, err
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
	want   *credentials
	system atomic.Pointer[server.Server] // the running server, for its system account
}

var _ server.Authentication = (*authenticator)(nil)

// Check implements [server.Authentication].
func (a *authenticator) Check(c server.ClientAuthentication) bool {
	opts := c.GetOpts()
	addr := c.RemoteAddress()
	inside := addr != nil && addr.Network() == "pipe"
	switch {
	case opts.Username == systemUser && (inside && opts.Password == "" || equalSecret(opts.Password, a.want.System)):
		c.RegisterUser(&server.User{Username: systemUser, Account: a.system.Load().SystemAccount()})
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
