package login

import (
	"log/slog"
	"slices"
	"strings"
)

// warnOfIgnoredFields logs each field that is set but will not be sent. They are not errors,
// because the login may work without them. Sending them could change as which user it connects.
func (id identity) warnOfIgnoredFields(urls string, logger *slog.Logger) {
	warn := func(field reference, reason string) {
		if !field.isUnset() {
			logger.Warn("a setting of the login is ignored; remove it, or what takes precedence",
				"setting", field.origin, "reason", reason)
		}
	}

	users := id.users()
	for i := 1; i < len(users); i++ {
		warn(users[i], users[0].origin+" takes precedence")
	}
	warn(id.replacedToken, id.Token.origin+" has no password, and is sent as the token")
	if id.User.isUnset() {
		warn(id.Password, "no user is set")
	}

	// To a server whose URL has credentials, nats.go adds only a JWT.
	if strings.Contains(urls, "@") {
		const reason = "the credentials in the server's URL take precedence"
		warn(id.Token, reason)
		if len(users) > 0 && (users[0] == id.User || users[0] == id.NKey) {
			warn(users[0], reason)
		}
	}
}

// warnOfURLsWithoutLogin logs a list such as nats://user:password@a,b, whose password nats.go does
// not send to b. That would otherwise show only in an outage of a. Passing the password on could
// change as which user a program connects.
func (id identity) warnOfURLsWithoutLogin(urls string, logger *slog.Logger) {
	lacksLogin := func(url string) bool { return !strings.Contains(url, "@") }
	mixed := strings.Contains(urls, "@") && slices.ContainsFunc(strings.Split(urls, ","), lacksLogin)
	if mixed && id == (identity{}) {
		logger.Warn("only some of the servers' URLs have credentials, so the other servers may refuse a failover; " +
			"repeat the credentials in each URL")
	}
}
