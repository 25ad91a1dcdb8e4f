// Package leader has the interface of the package Raft in vibhor1403/Leader, over an election: servers that
// say which of them leads. To move a program to it, change its import
//
//	import Raft "github.com/natsfabric/natsfabric/fabric/classic/leader"
//
// and its constructor. Peers are the pids of all servers:
//
//	server, err := Raft.Open(ctx, fabric.Config{
//		Cluster: "leader", PID: "1", Login: login.Find,
//	}, Raft.Config{Peers: pids})
//
// Give each process its own PID. login.Find, of package fabric/login, finds the NATS server and
// its password.
//
// If main just returns without Close, the next start waits until the lease has expired, except on the same Linux machine.
// New programs should use package election: its leader gets a context that ends before another process can lead, and
// terms that survive restarts.
//
// # Guarantees
//
// At most one server is LEADER at a time, even while some are cut off: see package election. After a
// program has asked for State, another server may become LEADER before the program acts.
//
// # Timing
//
// If a leader is closed, another one follows within milliseconds. If it crashes, another one follows when
// its lease has expired. The lease is [DefaultLease], unless the fabric.Config has another.
//
// Inbox and Outbox are missing, because they carried votes. Package fabric/classic/raft has both for
// messages.
package leader

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/internal/own"
)

// States of a server.
const (
	FOLLOWER    = 1
	CANDIDATE   = 2
	LEADER      = 3
	CLOSEDSTATE = 4
)

// DefaultLease is short, because programs of vibhor1403/Leader expect a new leader soon.
const DefaultLease = time.Second

// A Server is the interface of a server in vibhor1403/Leader. A [*Member] is a Server.
type Server interface {
	// Pid is the id of this server.
	Pid() int
	// Peers are the ids of the other servers.
	Peers() []int
	// Leader is the pid of the leader, as far as this server knows it, or 0 if nobody leads.
	Leader() int
	// State is FOLLOWER, CANDIDATE, LEADER or CLOSEDSTATE.
	State() int
	// Error returns a channel. A value that is sent to it closes the server.
	Error() chan bool
	// ServerStopped returns a channel that gets a value when the server is closed.
	ServerStopped() chan bool
	// PartitionArray says to which pids this server has a link.
	PartitionArray() []bool
	// SetPartitionValue restores the link to the server whose pid is index + 1.
	SetPartitionValue(index int)
	// UnsetPartitionValue breaks that link. It is a fault for tests.
	UnsetPartitionValue(index int)
}

// Config says which servers there are. The zero value is usable.
type Config struct {
	// Peers are the pids of all servers, as in config.json. The function Pids of package
	// fabric/classic/raft reads them from that file. Default: the members of the fabric, as they come and
	// go.
	Peers []int
	// Name is the name of the election. Default "leader".
	Name string
}

// A Member is a [Server] that is backed by a node.
type Member struct {
	pid      int
	cfg      Config
	node     *fabric.Node
	election *election.Election
	links    faultDialer
	errs     chan bool
	stopped  chan bool // capacity 1: the value of ServerStopped

	ctx     context.Context // ends when the server stops taking part in the election
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	signals *own.Watch
	once    sync.Once
	err     error // the error of Close; read it only after once

	mu     sync.Mutex // guards leader
	leader int
}

// Open joins the fabric with the PID of f, which must be an integer, and takes part in the election. The
// member owns its node. It releases its pid on Close, when a value is sent to the channel of Error, and
// when the process receives SIGINT or SIGTERM.
func Open(ctx context.Context, f fabric.Config, cfg Config) (*Member, error) {
	pid, err := strconv.Atoi(string(f.PID))
	if err != nil || pid < 1 {
		return nil, &fabric.ConfigError{Field: "PID", Reason: fmt.Sprintf("%q is not a positive integer", f.PID)}
	}
	m := &Member{pid: pid, cfg: cfg, errs: make(chan bool, 1), stopped: make(chan bool, 1), signals: own.New()}
	if m.cfg.Name == "" {
		m.cfg.Name = "leader"
	}
	if f.Lease == 0 {
		f.Lease = DefaultLease
	}
	if f.Conn == nil {
		f.NATS = append([]nats.Option{nats.SetCustomDialer(&m.links)}, f.NATS...)
	}
	if m.node, err = fabric.Join(ctx, f); err != nil {
		return nil, err
	}
	if m.election, err = election.New(m.node, election.Config{Name: m.cfg.Name, Logger: f.Logger}); err != nil {
		return nil, errors.Join(err, m.node.Leave(ctx))
	}
	m.ctx, m.cancel = context.WithCancel(context.WithoutCancel(ctx))
	m.wg.Go(func() {
		_ = m.election.Lead(m.ctx, func(ctx context.Context, _ *election.Term) error { // returns when m.ctx or the node ends
			<-ctx.Done()
			return nil
		})
	})
	m.wg.Go(m.trackLeader)
	m.signals.Start(ctx, m.node.Lease(), m.Close)
	go m.closeOnRequest()
	return m, nil
}

// trackLeader keeps leader up to date.
func (m *Member) trackLeader() {
	for l, err := range m.election.Leaders(m.ctx) {
		if err != nil {
			return
		}
		pid, _ := strconv.Atoi(string(l.PID)) // 0 if nobody leads, or if the leader's PID is not an integer
		m.mu.Lock()
		m.leader = pid
		m.mu.Unlock()
	}
}

// closeOnRequest closes the server when a value is sent to the channel of Error, or when the node has
// closed.
func (m *Member) closeOnRequest() {
	select {
	case <-m.errs:
	case <-m.node.Context().Done():
	case <-m.ctx.Done():
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), m.node.Lease())
	defer cancel()
	_ = m.Close(ctx) // if this fails, the lease expires instead
}

// RandomTimer returns a channel that gets the time after between one and two times d.
func RandomTimer(d time.Duration) <-chan time.Time {
	if d > 0 {
		d += rand.N(d)
	}
	return time.After(d)
}

// Close gives up the leadership and the pid. Calling it again does nothing.
func (m *Member) Close(ctx context.Context) error {
	m.once.Do(func() {
		m.signals.Stop()
		m.cancel()
		m.wg.Wait()
		m.err = own.Leave(ctx, m.node)
		m.stopped <- true
	})
	return m.err
}

// Pid returns the node's PID.
func (m *Member) Pid() int { return m.pid }

// Peers returns the pids of the other servers: those of Config.Peers, or else of the members.
func (m *Member) Peers() []int {
	pids := slices.Clone(m.cfg.Peers)
	if pids == nil {
		for _, one := range m.node.View().Members {
			if pid, err := strconv.Atoi(string(one.PID)); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	slices.Sort(pids)
	return slices.DeleteFunc(slices.Compact(pids), func(pid int) bool { return pid == m.pid })
}

// Leader returns the pid of the leader, as far as this server knows it, or 0 if nobody leads.
func (m *Member) Leader() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.leader
}

// State returns the server's state at this moment.
func (m *Member) State() int {
	if m.ctx.Err() != nil || m.node.Context().Err() != nil {
		return CLOSEDSTATE
	}
	switch m.election.State() {
	case election.Leading:
		return LEADER
	case election.Candidate:
		return CANDIDATE
	}
	return FOLLOWER
}

// Error returns a channel. A value that is sent to it closes the server.
func (m *Member) Error() chan bool { return m.errs }

// ServerStopped returns a channel that gets one value when the server is closed.
func (m *Member) ServerStopped() chan bool { return m.stopped }

// maxArrayPid limits the size of PartitionArray, because other processes choose their own pids.
const maxArrayPid = 1 << 24

// PartitionArray says for each pid, beginning with 0, whether there is a link to that server. It ignores
// pids above 16,777,216.
func (m *Member) PartitionArray() []bool {
	highest := 0
	for _, pid := range append(m.Peers(), m.pid) {
		if pid <= maxArrayPid {
			highest = max(highest, pid)
		}
	}

	all := make([]bool, highest+1)
	for pid := range all {
		all[pid] = !m.links.isCut(pid)
	}
	return all
}

// SetPartitionValue restores the link to the server whose pid is index + 1.
func (m *Member) SetPartitionValue(index int) { m.links.set(index+1, false, len(m.Peers())) }

// UnsetPartitionValue breaks the link to the server whose pid is index + 1. All links go over NATS, so a
// single one cannot be broken. Instead, the server is cut off as soon as it has lost most of its links.
func (m *Member) UnsetPartitionValue(index int) { m.links.set(index+1, true, len(m.Peers())) }
