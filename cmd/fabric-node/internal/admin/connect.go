package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
	"github.com/natsfabric/natsfabric/status"
)

// withStreamClient calls f with a client of the bucket's JetStream, which does not reconnect.
func withStreamClient(ctx context.Context, a *cli.App, f func(streamcopy.Client) error) error {
	if err := a.CheckLogin(ctx); err != nil { // contradictory logins would reach the wrong account
		return err
	}
	return a.WithStatusConfig(ctx, false, func(cfg status.Config) error {
		return f(streamcopy.Client{Conn: cmp.Or(cfg.Control, cfg.Conn), Domain: cfg.Domain})
	})
}

// untilRefused cancels work when the server denies a subject or the connection closes. Neither
// gets a reply, so work would otherwise retry until it stalls.
func untilRefused(ctx context.Context, nc *nats.Conn, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	nc.SetClosedHandler(func(*nats.Conn) { cancel(nats.ErrConnectionClosed) })
	nc.SetErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if errors.Is(err, nats.ErrPermissionViolation) {
			cancel(fmt.Errorf("%w: %w", fabric.ErrPermission, err))
		}
	})

	err := work(ctx)
	switch cause := context.Cause(ctx); {
	case err == nil, cause == nil:
		return err
	case errors.Is(err, backup.ErrUnfinished):
		return fmt.Errorf("%w: %w", backup.ErrUnfinished, cause)
	default:
		return cause
	}
}
