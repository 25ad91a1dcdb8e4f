package cli

import (
	"net/url"
	"os"
	"strings"

	"github.com/natsfabric/natsfabric/internal/address"
)

// Redact removes everything from a text that may be a secret: the known secrets of this invocation, and the
// user part of whatever looks like a URL. It may remove a host too many, so that no piece of a password with
// '@' or ',' in it is left.
func (a *App) Redact(text string) string {
	for _, s := range a.secrets() {
		text = strings.ReplaceAll(text, s, address.Hidden)
	}
	return address.HideIn(text)
}

// AddSecrets makes redact hide the passwords in a list of URLs from now on.
func (a *App) AddSecrets(list string) {
	var found []string
	if old := a.own.Load(); old != nil {
		found = *old
	}
	for one := range strings.SplitSeq(list, ",") {
		if u, err := url.Parse(one); err == nil && u.User != nil {
			if p, has := u.User.Password(); has {
				found = append(found[:len(found):len(found)], p)
			}
		}
	}
	a.own.Store(&found)
}

// secrets are the passwords and tokens in this invocation's flags and environment.
func (a *App) secrets() []string {
	var found []string
	add := func(s string) {
		// Hiding a shorter one would black out half the text, and would show where the secret is.
		if s = strings.TrimRight(s, "\r\n"); len(s) > 3 {
			found = append(found, s)
		}
	}
	if own := a.own.Load(); own != nil {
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
