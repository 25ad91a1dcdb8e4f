package server

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	healthPollInterval = 100 * time.Millisecond
	healthLogInterval  = 10 * time.Second
)

// health returns nil while all servers can serve.
func (set *serverSet) health() error { return set.checkAll((*embedded.Server).Health) }

// ready returns nil once every server has been healthy.
func (set *serverSet) ready() error { return set.checkAll((*embedded.Server).Ready) }

func (set *serverSet) checkAll(check func(*embedded.Server) error) error {
	if set.noHealthCheck {
		return nil
	}
	var errs []error
	for _, srv := range set.servers {
		errs = append(errs, check(srv))
	}
	return errors.Join(errs...)
}

// awaitCaughtUp waits until cluster members have their data, so that a rolling restart does not
// stop the next one too early. It returns false if ctx is canceled first. A standalone server has
// nothing to wait for.
func (set *serverSet) awaitCaughtUp(ctx context.Context) bool {
	if !set.clustered {
		return true
	}

	logged := time.Now()
	for {
		err := set.ready()
		if err == nil {
			return true
		}
		if time.Since(logged) > healthLogInterval {
			logged = time.Now()
			set.app.Log.Warn("not ready until the server is healthy; if a stream is permanently broken, start with --no-health-check", "err", err)
		}
		if pause.For(ctx, healthPollInterval) != nil {
			return false
		}
	}
}
