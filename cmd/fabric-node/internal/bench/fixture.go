package bench

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/server"
	"github.com/natsfabric/natsfabric/fabric"
)

// benchEnv is the environment of a benchmark's fabric.
const benchEnv = "bench"

// A Stage has the nodes and connections of the benchmark that runs. Each benchmark has a fabric of its
// own.
type Stage struct {
	App    *cli.App
	Ep     cli.Endpoint
	Name   string // a part of the names of all fabrics, subjects and streams
	Fabric string // the cluster of the benchmark's fabric
	Size   int    // of a message, in bytes
	Lease  time.Duration
	Length time.Duration // of a round, at least

	readers  sync.WaitGroup
	cleanups []func(context.Context) // see onClose
}

// onClose registers a function for Close to call.
func (s *Stage) onClose(end func(context.Context)) { s.cleanups = append(s.cleanups, end) }

// Close calls the functions registered with onClose in reverse order, and waits for the readers. It does so
// even if ctx has ended.
func (s *Stage) Close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.App.Opts.Timeout)
	defer cancel()
	for _, v := range slices.Backward(s.cleanups) {
		v(ctx)
	}
	s.cleanups = nil
	s.readers.Wait()
}

// connect makes a plain connection as programs that use nats.go do.
func (s *Stage) connect(more ...nats.Option) (*nats.Conn, error) {
	return s.Ep.With(more...).Connect("bench", s.App.Opts.Timeout, nats.SkipSubjectValidation(),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})) // the sinks detect lost messages
}

// open is connect for a connection that is closed when the benchmark is over.
func (s *Stage) open(more ...nats.Option) (*nats.Conn, error) {
	nc, err := s.connect(more...)
	if err == nil {
		s.onClose(func(context.Context) { nc.Close() })
	}
	return nc, err
}

// openPair makes the connections of a sender and a receiver.
func (s *Stage) openPair() (tx, rx *nats.Conn, err error) {
	if tx, err = s.open(); err == nil {
		rx, err = s.open()
	}
	return tx, rx, err
}

// subscribe calls take for each message to subject. Any number of messages may wait for take.
func subscribe(nc *nats.Conn, subject string, take nats.MsgHandler) error {
	sub, err := nc.Subscribe(subject, take)
	if err != nil {
		return err
	}
	return errors.Join(sub.SetPendingLimits(-1, -1), nc.Flush())
}

// openJetStream makes a connection for JetStream, which may be in another account than the messages.
func (s *Stage) openJetStream(opts ...jetstream.JetStreamOpt) (jetstream.JetStream, error) {
	nc, err := s.open(s.Ep.Control...)
	if err != nil {
		return nil, err
	}
	return cli.JetStream(nc, s.Ep.Domain, opts...)
}

// config returns the Config of a node in the benchmark's fabric.
func (s *Stage) config(pid string) fabric.Config {
	cfg := s.App.Config(s.Ep, false)
	cfg.Cluster, cfg.Env, cfg.PID = s.Fabric, benchEnv, fabric.PID(pid)
	cfg.Lease, cfg.System = s.Lease, nil // no System, as with a server that runs elsewhere
	cfg.Logger = benchLog(s.App)
	return cfg
}

// benchLog returns a logger that prints nothing, unless --verbose is set: a benchmark does on purpose what
// nodes and servers warn about.
func benchLog(a *cli.App) *slog.Logger {
	if a.Opts.Verbose {
		return a.Log
	}
	return slog.New(slog.DiscardHandler)
}

// join makes a node, which leaves when the benchmark is over.
func (s *Stage) join(ctx context.Context, cfg fabric.Config) (*fabric.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, s.App.Opts.Timeout+3*s.Lease)
	defer cancel()
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return nil, err
	}
	s.onClose(func(ctx context.Context) { node.Leave(ctx) }) // if it fails: its streams are deleted next anyway
	return node, nil
}

// receiveAll calls take for each message that node receives, until the node leaves.
func (s *Stage) receiveAll(node *fabric.Node, take func(data []byte)) {
	s.readers.Go(func() {
		for m, err := range node.Messages(node.Context()) {
			if err != nil {
				return
			}
			take(m.Data)
		}
	})
}

// serve has node reply to each request with the result of f, until the node leaves.
func (s *Stage) serve(node *fabric.Node, f func(data []byte) ([]byte, error)) {
	s.readers.Go(func() {
		_ = node.Handle(node.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { return f(m.Data) })
	})
}

// Remove deletes all streams whose names contain the stage's name.
func (s *Stage) Remove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), max(s.App.Opts.Timeout, server.StopTimeout))
	defer cancel()
	nc, err := s.connect(s.Ep.Control...)
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := cli.JetStream(nc, s.Ep.Domain)
	if err != nil {
		return err
	}
	names := js.StreamNames(ctx)
	var errs []error
	for name := range names.Name() {
		if strings.Contains(name, s.Name) {
			errs = append(errs, js.DeleteStream(ctx, name))
		}
	}
	return errors.Join(append(errs, names.Err())...)
}
