package embedded

// If the system account is the only configured account, nats-server adds a user as which anonymous
// clients connect. This file keeps that from opening the server.

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"slices"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/servercreds"
)

// inProcessUser takes the place of the anonymous user, and accepts only in-process connections.
const inProcessUser = "natsfabric-in-process"

// hasOnlySystemUsers reports whether the options have users of the system account, and say nothing
// about other clients.
func hasOnlySystemUsers(o *server.Options) bool {
	system := cmp.Or(o.SystemAccount, server.DEFAULT_SYSTEM_ACCOUNT)
	isOther := func(a *server.Account) bool { return a == nil || a.Name != system }

	rest := o.Clone()
	rest.Users = slices.DeleteFunc(rest.Users, func(u *server.User) bool { return !isOther(u.Account) })
	rest.Nkeys = slices.DeleteFunc(rest.Nkeys, func(u *server.NkeyUser) bool { return !isOther(u.Account) })
	return hasAuthentication(o) && !hasAuthentication(rest) && !slices.ContainsFunc(o.Accounts, isOther)
}

// addClientUsers admits the same clients as an authenticator does, beside the configured users.
func addClientUsers(o *server.Options, creds *servercreds.File) {
	o.Users = append(o.Users,
		&server.User{Username: creds.User, Password: creds.Password},
		&server.User{
			Username:               inProcessUser,
			Password:               rand.Text(),
			AllowedConnectionTypes: map[string]struct{}{jwt.ConnectionTypeInProcess: {}},
		},
	)
	o.NoAuthUser = inProcessUser
}

// checkNoAnonymousUser compares the options before and after server.NewServer, and so does not
// depend on predicting when nats-server adds its user.
func (cfg Config) checkNoAnonymousUser(before, after *server.Options) error {
	added := after.NoAuthUser != before.NoAuthUser
	checkedOtherwise := after.CustomClientAuthentication != nil || requiresClientCert(after.TLSConfig) && !after.AllowNonTLS
	if !added || checkedOtherwise || cfg.Insecure {
		return nil
	}
	return fmt.Errorf("%w: nats-server would accept anonymous clients, because the system account is the only account; "+
		"declare the other users in the authorization block of a configuration file, or set Insecure", ErrConfig)
}
