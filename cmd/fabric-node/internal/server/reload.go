package server

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
)

// catchHangup keeps SIGHUP from killing the process. Service managers and certificate tools send it to ask
// for a reload. The channel holds one signal, because a single reload serves any number of them.
func catchHangup() (hangup <-chan os.Signal, stop func()) {
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGHUP)
	return c, func() { signal.Stop(c) }
}

// reloadOnHangup reloads the TLS certificate for each signal, until ctx ends.
func (set *serverSet) reloadOnHangup(ctx context.Context, hangup <-chan os.Signal) {
	for {
		select {
		case <-hangup:
		case <-ctx.Done():
			return
		}
		if set.fixedCertificate {
			set.app.Log.Warn("nothing was reloaded, because --tls-cert or --tls-key is a pipe; restart the server to change its certificate")
			continue
		}
		var err error
		for _, srv := range set.servers {
			err = errors.Join(err, srv.ReloadCertificate())
		}
		if err != nil {
			set.app.Log.Warn("reload failed, so the previous TLS certificate stays in use; check --tls-cert and --tls-key", "err", err)
			continue
		}
		set.app.Note("reloaded; only --tls-cert and --tls-key are read again, other changes need a restart")
	}
}
