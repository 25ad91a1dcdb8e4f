package embedded

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// diskCheckInterval is how often a server looks at its disk.
	diskCheckInterval = 2 * time.Second
	// growCheckInterval is how often it checks whether streams may hold more. The check looks at every file.
	growCheckInterval = time.Minute
	// holdCheckInterval is how often a server with a nearly full disk marks streams again: there may be new ones, or
	// another server may have released one.
	holdCheckInterval = 10 * time.Second
	// minRestartInterval is how often a server restarts itself at most. A disk can refuse writes although it seems to have room,
	// and then a restart does not help.
	minRestartInterval = 5 * time.Minute
	// heldKey marks a stream that takes no more messages because the disk is nearly full. Its value is
	// the name of the server that marked the stream, and the size limit that the stream had before.
	heldKey = "natsfabric_held"
)

// A diskMonitor adapts the limits of a server's streams to the free space on its disk. If other data
// has nearly filled the disk, streams with a size limit take no more messages until there is room
// again. Senders of durable messages are then refused, but streams without a size limit go on, and
// members stay in the fabric. If the disk has more room than at the start, streams may hold more.
type diskMonitor struct {
	srv      *server.Server
	opts     *server.Options // with which srv was started
	log      *serverLogger
	free     func() (int64, error)
	capacity func() int64 // how many bytes streams may hold
	connect  func() (*nats.Conn, error)
	peerIsUp func(name string) bool // whether another member of the cluster is up

	reserve       int64 // with less free space, the disk is nearly full
	low           bool
	holdsKnown    bool      // whether it is known if streams are marked
	lastHoldCheck time.Time // when that was known last
	lastGrowCheck time.Time

	stop context.CancelFunc
	wg   sync.WaitGroup
}

// startDiskMonitor starts to watch the disk of s, until end is called. It returns nil if there is nothing to
// do: the server keeps no streams, Options have set how much they may hold, or the server does not
// let this process in.
func (s *Server) startDiskMonitor(ctx context.Context, r *instance) *diskMonitor {
	if !s.opts.JetStream || s.opts.JetStreamMaxStore != maxStore || s.creds == nil && requiresAuth(s.opts) {
		return nil
	}
	dir := s.store.dir
	f := &diskMonitor{
		srv: r.srv, opts: r.opts, log: r.log, connect: func() (*nats.Conn, error) { return s.Connect(nats.Name("natsfabric embedded"), nats.NoReconnect()) },
		free: func() (int64, error) { return diskFree(dir) }, capacity: func() int64 { return capacity(dir, slog.New(slog.DiscardHandler)) },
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
					go s.restartAfterFullDisk(context.WithoutCancel(ctx)) // a restart waits for this goroutine, and Shutdown for the restart
					return
				}
			case <-ctx.Done():
				return
			}
		}
	})
	return f
}

// needsRestart reports whether a full disk has stopped streams that could go on, because there is room again.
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

// restartAfterFullDisk restarts the server, because nats-server has no other way to make a stream go on after a failed write. If the
// server does not start, perhaps because the disk is full again, resume tries again until Shutdown is called.
func (s *Server) restartAfterFullDisk(ctx context.Context) {
	log := s.current().log.log
	log.Warn("restarting the server: a full disk has stopped streams, and has room again")
	for {
		err := s.restartInstance(ctx)
		if err == nil || errors.Is(err, ErrClosed) {
			return
		}
		log.Error("the server does not start: trying again", "err", err)
		select {
		case <-time.After(diskCheckInterval):
		case <-s.down:
			return
		}
	}
}

// close stops the follower and waits for its goroutine. It does nothing if f is nil.
func (m *diskMonitor) close() {
	if m != nil {
		m.stop()
		m.wg.Wait()
	}
}

// checkDisk compares the free space on the disk with the limits of the streams, and adapts the limits.
func (m *diskMonitor) checkDisk(ctx context.Context) {
	free, err := m.free()
	if err != nil {
		return
	}
	low := free < m.reserve || m.low && free < 2*m.reserve
	if low != m.low || !m.holdsKnown || m.holdCheckDue() {
		if err := m.setHolds(ctx, low); err != nil {
			m.log.log.Debug("streams do not follow the disk yet", "err", err)
			return
		}
		if low != m.low {
			m.log.log.Warn("room on the disk of the store", "free", free, "nearly_full", low)
		}
		m.low, m.holdsKnown, m.lastHoldCheck = low, true, time.Now()
	}
	if !low && time.Since(m.lastGrowCheck) >= growCheckInterval {
		m.lastGrowCheck = time.Now()
		m.raiseStoreLimit()
	}
}

// holdCheckDue reports whether it is time to look at the marks again. Without a cluster, nobody else marks
// streams, so only those matter that were made while the disk was nearly full.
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
		return true // nobody knows
	}
	return slices.ContainsFunc(info.Meta.Replicas, func(p *server.PeerInfo) bool { return p.Name == name && !p.Offline })
}

// raiseStoreLimit lets streams hold more if the disk has more room than the server knows of. A running
// nats-server cannot be told that there is less room. To learn of more room, it must reload all its
// options. Servers with TLS, members of a cluster and servers with leaf nodes do not reload: they
// learn of more room when they are restarted.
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
		m.log.log.Debug("streams may not hold more", "err", err)
		return
	}
	m.opts = next
}

// setHolds stops streams with a size limit from taking messages if low is true. Otherwise it restores
// their limits.
func (m *diskMonitor) setHolds(ctx context.Context, low bool) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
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
	}
	return nil
}

// configWithHold returns the settings that a stream should have, and whether they differ from its present
// ones. It does not change streams that replace their messages, as buckets do, or that drop old
// messages.
func (m *diskMonitor) configWithHold(info *jetstream.StreamInfo, low bool) (cfg jetstream.StreamConfig, change bool) {
	cfg = info.Config
	by, bytes, marked := parseHold(cfg.Metadata[heldKey])
	if low {
		if marked || cfg.Storage != jetstream.FileStorage || cfg.MaxBytes <= 0 || cfg.Discard != jetstream.DiscardNew || cfg.MaxMsgsPerSubject == 1 {
			return cfg, false
		}
		metadata := map[string]string{heldKey: m.srv.Name() + " " + strconv.FormatInt(cfg.MaxBytes, 10)}
		for k, v := range cfg.Metadata {
			metadata[k] = v
		}
		cfg.Metadata, cfg.MaxBytes = metadata, max(int64(info.State.Bytes), 1)
		return cfg, true
	}
	if !marked || by != m.srv.Name() && m.opts.Cluster.Port != 0 && m.peerIsUp(by) { // another member's mark
		return cfg, false
	}
	delete(cfg.Metadata, heldKey)
	cfg.MaxBytes = bytes
	return cfg, true
}

// parseHold reads the value of heldKey.
func parseHold(value string) (by string, bytes int64, ok bool) {
	by, size, _ := strings.Cut(value, " ")
	bytes, err := strconv.ParseInt(size, 10, 64)
	return by, bytes, err == nil
}

// removeHold restores the limit of a stream in its settings, if the stream is marked. The stream goes to
// another disk.
func removeHold(cfg map[string]any) {
	metadata, _ := cfg["metadata"].(map[string]any)
	value, _ := metadata[heldKey].(string)
	if _, bytes, marked := parseHold(value); marked {
		delete(metadata, heldKey)
		cfg["max_bytes"] = bytes
	}
}
