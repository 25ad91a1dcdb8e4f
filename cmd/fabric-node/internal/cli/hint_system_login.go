package cli

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
)

// SystemLoginHint returns the advice for a connection of the system user that its server has put
// into the clients' account, and otherwise "". A server with --tls-verify does that instead of
// refusing a wrong password, so later requests fail as if the cluster were down.
func (a *App) SystemLoginHint(ctx context.Context, nc *nats.Conn) string {
	if nc.AuthRequired() || !nc.TLSRequired() {
		return ""
	}

	// Every server answers this, but only in the system account.
	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	_, err := nc.RequestWithContext(ctx, "$SYS.REQ.SERVER.PING.IDZ", nil)
	if !errors.Is(err, nats.ErrNoResponders) {
		return ""
	}
	return "give --credentials the file that the servers use; with --tls-verify, " +
		"only a cluster member that was started with that file has a system user"
}
