package cli

import (
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/nats/address"
)

// Redact hides everything in a text that may be a secret: the known secrets of this invocation, and the
// user part of anything that looks like a URL. It may also hide a host name, so that no part of a password
// with '@' or ',' remains.
func (a *App) Redact(text string) string {
	for _, s := range a.secrets() {
		text = strings.ReplaceAll(text, s, address.Hidden)
	}
	return address.HideIn(text)
}

// AddSecrets makes Redact hide the passwords in a list of URLs.
func (a *App) AddSecrets(list string) {
	var found []string
	if old := a.embeddedSecrets.Load(); old != nil {
		found = *old
	}
	for one := range strings.SplitSeq(list, ",") {
		if u, err := url.Parse(one); err == nil && u.User != nil {
			if p, has := u.User.Password(); has {
				found = append(slices.Clip(found), p)
			}
		}
	}
	a.embeddedSecrets.Store(&found)
}

// secrets are the passwords and tokens in this invocation's flags and environment.
func (a *App) secrets() []string {
	var found []string
	add := func(s string) {
		// Hiding a shorter secret would black out much of the text, and so reveal the secret.
		if s = strings.TrimRight(s, "\r\n"); len(s) > 3 {
			found = append(found, s)
		}
	}
	if own := a.embeddedSecrets.Load(); own != nil {
		found = append(found, *own...)
	}
	for _, name := range []string{"PASSWORD", "TOKEN", "SEED", "JWT"} {
		add(os.Getenv("NATS_" + name))
		add(os.Getenv("FABRIC_CONTROL_" + name))
	}
	for _, list := range []string{a.Opts.Server, os.Getenv("FABRIC_SERVER"), os.Getenv("NATS_URL")} {
		for one := range strings.SplitSeq(list, ",") {
			if u, err := url.Parse(strings.TrimSpace(one)); err == nil && u.User != nil {
				password, has := u.User.Password()
				add(password)
				if !has {
					add(u.User.Username()) // nats://TOKEN@host
				}
			}
		}
	}
	return found
}
