package embedded

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/progress"
)

const (
	// diskCheckInterval is how often a server checks its free disk space.
	diskCheckInterval = 2 * time.Second
	// growCheckInterval is how often it checks whether the storage limit can be raised. That check stats
	// every file, so it runs less often.
	growCheckInterval = time.Minute
	// holdCheckInterval is how often a server with a nearly full disk checks that all streams are on hold.
	// A stream may be new, or another server may have released it.
	holdCheckInterval = 10 * time.Second
	// minRestartInterval limits how often a server restarts itself. A disk can refuse writes although it
	// reports free space, and then restarting does not help.
	minRestartInterval = 5 * time.Minute
	// heldKey is the metadata key of a stream that is on hold: its size limit was lowered to its current
	// size because the disk is nearly full. The value is the name of the server that did so, and the
	// previous limit.
	heldKey = "natsfabric_held"
)

// A diskMonitor adapts the limits of a server's streams to the free space on its disk. If other data has
// nearly filled the disk, it puts the streams that have a size limit on hold until space is freed. Durable
// messages are then refused, but streams without a size limit keep working, so members keep their leases.
// If the disk has more space than at startup, the monitor raises the server's storage limit.
type diskMonitor struct {
	srv      *server.Server
	opts     *server.Options // the options that srv currently has
	log      *serverLogger
	warnings *slog.Logger
	free     func() (int64, error)
	capacity func() int64 // the number of bytes that streams may use
	connect  func() (*nats.Conn, error)
	peerIsUp func(name string) bool // whether another member of the cluster is up

	reserve       int64 // the disk counts as nearly full below this many free bytes
	low           bool
	holdsKnown    bool      // whether the holds have been set or cleared at least once
	lastHoldCheck time.Time // when that was last done
	lastGrowCheck time.Time

	stop context.CancelFunc
	wg   sync.WaitGroup
}

// startDiskMonitor monitors the disk of s until the result is closed. It returns nil if there is nothing to
// do: the server stores no streams, Options has set a storage limit, or this process has no credentials for
// the server.
func (s *Server) startDiskMonitor(ctx context.Context, r *instance) *diskMonitor {
	if !s.opts.JetStream || s.opts.JetStreamMaxStore != maxStore || s.creds == nil && requiresAuth(s.opts) {
		return nil
	}
	dir := s.store.dir
	f := &diskMonitor{
		srv: r.srv, opts: r.opts, log: r.log, connect: func() (*nats.Conn, error) { return s.Connect(nats.Name("natsfabric embedded"), nats.NoReconnect()) },
		free: func() (int64, error) { return diskFree(dir) }, capacity: func() int64 { return capacity(dir, slog.New(slog.DiscardHandler)) },
		warnings: r.warnings,
		peerIsUp: func(name string) bool { return isUp(r.srv, name) },
		reserve:  min(minDiskSpace, r.opts.JetStreamMaxStore/2), lastGrowCheck: time.Now(),
	}
	ctx, f.stop = context.WithCancel(context.WithoutCancel(ctx))
	f.wg.Go(func() {
		tick := time.NewTicker(diskCheckInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				if f.checkDisk(ctx); time.Since(s.lastSelfRestart) >= minRestartInterval && f.needsRestart() {
					s.lastSelfRestart = time.Now()
					go s.restartAfterFullDisk(context.WithoutCancel(ctx)) // a restart waits for this goroutine, so it needs its own; Shutdown waits for the restart
					return
				}
			case <-ctx.Done():
				return
			}
		}
	})
	return f
}

// needsRestart reports whether a full disk has stopped streams, and has enough free space again.
func (m *diskMonitor) needsRestart() bool {
	if !m.log.full.Load() {
		return false
	}
	if free, err := m.free(); err != nil || free < 2*m.reserve {
		return false
	}
	if m.srv.Healthz(nil).Status == "ok" {
		m.log.full.Store(false)
		return false
	}
	return true
}

// restartAfterFullDisk restarts the server, because that is the only way to make nats-server resume a
// stream after a failed write. If the server does not start, perhaps because the disk is full again, it
// retries until Shutdown is called.
func (s *Server) restartAfterFullDisk(ctx context.Context) {
	log := s.cfg.warningLogger()
	log.Warn("restarting the server to resume streams that a full disk had stopped")
	for {
		err := s.restartInstance(ctx)
		if err == nil || errors.Is(err, ErrClosed) {
			return
		}
		log.Error("the server failed to start; retrying", "err", err)
		select {
		case <-time.After(diskCheckInterval):
		case <-s.down:
			return
		}
	}
}

// close stops the monitor and waits for its goroutine. It does nothing if m is nil.
func (m *diskMonitor) close() {
	if m != nil {
		m.stop()
		m.wg.Wait()
	}
}

// checkDisk measures the free disk space and adapts the limits to it.
func (m *diskMonitor) checkDisk(ctx context.Context) {
	free, err := m.free()
	if err != nil {
		return
	}
	low := free < m.reserve || m.low && free < 2*m.reserve
	if low != m.low || !m.holdsKnown || m.holdCheckDue() {
		err := progress.Run(ctx, replyTimeout, func(ctx context.Context) error { return m.setHolds(ctx, low) })
		if err != nil {
			m.log.log.Debug("cannot adapt the stream limits to the free disk space yet", "err", err)
			return
		}
		if low != m.low {
			m.warnings.Warn("free space on the disk of the store has changed", "free", free, "nearly_full", low)
		}
		m.low, m.holdsKnown, m.lastHoldCheck = low, true, time.Now()
	}
	if !low && time.Since(m.lastGrowCheck) >= growCheckInterval {
		m.lastGrowCheck = time.Now()
		m.raiseStoreLimit()
	}
}

// holdCheckDue reports whether the holds should be checked again. While the disk is nearly full, new
// streams need a hold. Otherwise only a cluster member checks, for holds that another member has left
// behind.
func (m *diskMonitor) holdCheckDue() bool {
	if m.low {
		return time.Since(m.lastHoldCheck) >= holdCheckInterval
	}
	return m.opts.Cluster.Port != 0 && time.Since(m.lastHoldCheck) >= growCheckInterval
}

// isUp reports whether a member of srv's cluster is up, as far as srv knows.
func isUp(srv *server.Server, name string) bool {
	info, err := srv.Jsz(nil)
	if err != nil || info.Meta == nil {
		return true // unknown, so assume that it is up
	}
	return slices.ContainsFunc(info.Meta.Replicas, func(p *server.PeerInfo) bool { return p.Name == name && !p.Offline })
}

// raiseStoreLimit raises the server's storage limit if the disk has at least a quarter more capacity than
// that limit. A running nats-server cannot lower the limit, and must reload all its options to raise it.
// Servers with TLS, routes or leaf nodes are not reloaded; they get the higher limit when they restart.
func (m *diskMonitor) raiseStoreLimit() {
	if m.opts.TLSConfig != nil || m.opts.Cluster.Port != 0 || m.opts.LeafNode.Port != 0 {
		return
	}
	room := m.capacity()
	if room < m.opts.JetStreamMaxStore/4*5 {
		return
	}
	next := m.opts.Clone()
	next.JetStreamMaxStore = room
	if err := m.srv.ReloadOptions(next.Clone()); err != nil {
		m.log.log.Debug("cannot raise the storage limit", "err", err)
		return
	}
	m.opts = next
}

// setHolds puts the streams that have a size limit on hold if low is true, and otherwise restores their
// limits.
func (m *diskMonitor) setHolds(ctx context.Context, low bool) error {
	nc, err := m.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	list := js.ListStreams(ctx)
	var changed []jetstream.StreamConfig
	for info := range list.Info() {
		progress.Report(ctx)
		if cfg, change := m.configWithHold(info, low); change {
			changed = append(changed, cfg)
		}
	}
	if err := list.Err(); err != nil {
		return err
	}
	for _, cfg := range changed {
		if _, err := js.UpdateStream(ctx, cfg); err != nil {
			return fmt.Errorf("stream %s: %w", cfg.Name, err)
		}
		progress.Report(ctx)
	}
	return nil
}

// configWithHold returns the configuration that a stream should have, and whether that is a change. It
// leaves alone streams that replace their messages, as buckets do, and streams that discard old messages.
func (m *diskMonitor) configWithHold(info *jetstream.StreamInfo, low bool) (cfg jetstream.StreamConfig, change bool) {
	cfg = info.Config
	by, bytes, marked := parseHold(cfg.Metadata[heldKey])
	if low {
		if marked || cfg.Storage != jetstream.FileStorage || cfg.MaxBytes <= 0 || cfg.Discard != jetstream.DiscardNew || cfg.MaxMsgsPerSubject == 1 {
			return cfg, false
		}
		metadata := map[string]string{heldKey: m.srv.Name() + " " + strconv.FormatInt(cfg.MaxBytes, 10)}
		maps.Copy(metadata, cfg.Metadata)
		cfg.Metadata, cfg.MaxBytes = metadata, max(int64(info.State.Bytes), 1)
		return cfg, true
	}
	if !marked || by != m.srv.Name() && m.opts.Cluster.Port != 0 && m.peerIsUp(by) { // another running member has set the hold
		return cfg, false
	}
	delete(cfg.Metadata, heldKey)
	cfg.MaxBytes = bytes
	return cfg, true
}

// parseHold parses the value of heldKey.
func parseHold(value string) (by string, bytes int64, ok bool) {
	by, size, _ := strings.Cut(value, " ")
	bytes, err := strconv.ParseInt(size, 10, 64)
	return by, bytes, err == nil
}

// removeHold restores the size limit in the configuration of a stream that is on hold, before the stream is
// copied to another disk.
func removeHold(cfg map[string]any) {
	metadata, _ := cfg["metadata"].(map[string]any)
	value, _ := metadata[heldKey].(string)
	if _, bytes, marked := parseHold(value); marked {
		delete(metadata, heldKey)
		cfg["max_bytes"] = bytes
	}
}
