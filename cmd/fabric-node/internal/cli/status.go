package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/status"
)

// vitalsTimeout is how long members have to report their vitals.
const vitalsTimeout = 500 * time.Millisecond

// WithStatusConfig connects without joining the fabric, calls f, and closes the connections. In a large
// fabric this is many times faster than joining. If reconnect is true, a broken connection is restored.
func (a *App) WithStatusConfig(ctx context.Context, reconnect bool, f func(status.Config) error) error {
	return a.WithStatusConfigAs(ctx, fabric.PID(cmp.Or(a.Opts.PID, nuid.Next())), reconnect, f)
}

// WithStatusConfigAs is WithStatusConfig with the permissions of the process pid.
func (a *App) WithStatusConfigAs(ctx context.Context, pid fabric.PID, reconnect bool, f func(status.Config) error) error {
	ep, err := a.Endpoint()
	if err = cmp.Or(err, a.CheckFabricName(ctx)); err != nil {
		return err
	}
	cfg := status.Config{Cluster: a.Opts.Cluster, Env: a.Opts.Env, PID: pid, Domain: ep.Domain, Ask: vitalsTimeout}
	opts := []nats.Option{nats.ReconnectBufSize(-1),
		nats.CustomInboxPrefix(fabric.InboxPrefix(cfg.Cluster, cfg.Env, cfg.PID)),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { a.Log.Debug("connection", "err", err) })}
	if reconnect {
		opts = append(opts, nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort())
	} else {
		opts = append(opts, nats.NoReconnect())
	}
	nc, ctl, err := ep.Dial("status", a.Opts.Timeout, opts...)
	if err != nil {
		return err
	}
	defer nc.Close()
	defer ctl.Close()
	if err := conn.RefuseOld(ctl, ep.Domain); err != nil {
		return err
	}
	cfg.Conn = nc
	if ctl != nc {
		cfg.Control = ctl
	}
	return f(cfg)
}

// ReadStatus reads the fabric's status once, within --timeout.
func (a *App) ReadStatus(ctx context.Context, cfg status.Config) (*status.Fabric, error) {
	ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
	defer cancel()
	f, err := status.Read(kv.WithReadTimeout(ctx, a.Opts.Timeout), cfg)
	if err != nil {
		return nil, a.OrDoctor(err)
	}
	for i := range f.Problems {
		p := &f.Problems[i]
		p.Fix, p.Next = a.CompleteAdvice(p.Fix), a.CompleteAdvice(p.Next)
	}
	return f, nil
}

// ReadPart connects and reads one part of the fabric's status, without the members' vitals. If name
// is not empty, it reads only that object.
func (a *App) ReadPart(ctx context.Context, part status.Part, name string) (f *status.Fabric, err error) {
	err = a.WithStatusConfig(ctx, false, func(cfg status.Config) error {
		cfg.Ask = 0
		cfg.Only = status.Scope{Part: part, Name: name}
		f, err = a.ReadStatus(ctx, cfg)
		return err
	})
	return f, err
}
