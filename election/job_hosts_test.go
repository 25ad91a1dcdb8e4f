package election_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var errDiskFull = errors.New("the disk is full")

// A jobHosts is a set of processes that share one job, in a bubble. All its times are seconds after midnight.
type jobHosts struct {
	t        *testing.T
	server   *natstest.Server
	cfg      election.Config
	work     func(ctx context.Context, term *election.Term) error
	operator *election.Election // on a passive node
	midnight time.Time
	hosts    map[string]*jobHost

	mu         sync.Mutex // guards the fields below
	starts     []string
	lastRunner string
}

type jobHost struct {
	node   *fabric.Node
	link   *natstest.Link
	cancel context.CancelFunc
	ended  chan struct{}
	run    election.Run // what Once has returned
	err    error
}

// jobHostLease is short enough for a takeover between two minutes.
const jobHostLease = 20 * time.Second

// newJobHosts returns hosts whose job calls work. The caller must defer stopAll.
func newJobHosts(t *testing.T, s *natstest.Server, cfg election.Config, work func(context.Context, *election.Term) error) *jobHosts {
	cfg.Name = "job"
	h := &jobHosts{t: t, server: s, cfg: cfg, work: work, midnight: time.Now(), hosts: map[string]*jobHost{}}
	h.operator = elect(t, join(t, s, "operator", passive), election.Config{Name: cfg.Name})
	return h
}

func (h *jobHosts) start(pid string, call func(context.Context, *election.Election, *jobHost)) *jobHost {
	node, link := joinLink(h.t, h.server, pid, func(c *fabric.Config) { c.Guest, c.Lease = true, jobHostLease })
	ctx, cancel := context.WithCancel(h.t.Context())
	host, e := &jobHost{node: node, link: link, cancel: cancel, ended: make(chan struct{})}, elect(h.t, node, h.cfg)
	h.hosts[pid] = host
	go func() {
		defer close(host.ended)
		call(ctx, e, host)
	}()
	return host
}

// follow starts a process that runs the job every minute.
func (h *jobHosts) follow(pid string) {
	h.start(pid, func(ctx context.Context, e *election.Election, _ *jobHost) {
		_ = e.Each(ctx, election.Every(time.Minute), func(ctx context.Context, term *election.Term, _ time.Time) error { return h.attempt(ctx, term) })
	})
}

// callOnce starts a process as a crontab does.
func (h *jobHosts) callOnce(pid string, period time.Duration) *jobHost {
	return h.start(pid, func(ctx context.Context, e *election.Election, host *jobHost) {
		host.run, host.err = e.Once(ctx, period, h.attempt)
	})
}

func (h *jobHosts) attempt(ctx context.Context, term *election.Term) error {
	h.mu.Lock()
	h.lastRunner = string(term.Run().PID)
	h.starts = append(h.starts, fmt.Sprint(int(time.Since(h.midnight).Seconds())))
	h.mu.Unlock()
	return h.work(ctx, term)
}

// at waits until a time.
func (h *jobHosts) at(seconds time.Duration) {
	time.Sleep(time.Until(h.midnight.Add(seconds * time.Second)))
}

// stop ends a process in an orderly way.
func (h *jobHosts) stop(pid string) {
	h.hosts[pid].cancel()
	<-h.hosts[pid].ended
	leave(h.t, h.hosts[pid].node)
	synctest.Wait() // while the server still has its subscriptions, a Join would wait a second for its reply
	delete(h.hosts, pid)
}

// stopAll ends the process of the last attempt last, so that no other resumes its run meanwhile.
func (h *jobHosts) stopAll() {
	h.mu.Lock()
	runner := h.lastRunner
	h.mu.Unlock()

	for pid := range h.hosts {
		if pid != runner {
			h.stop(pid)
		}
	}
	for pid := range h.hosts {
		h.stop(pid)
	}
}

// crashLastRunner crashes the process of the last run.
func (h *jobHosts) crashLastRunner() {
	pid := string(h.lastRun().PID)
	crash(h.hosts[pid].node, h.hosts[pid].link)
	<-h.hosts[pid].ended
	delete(h.hosts, pid)
}

func (h *jobHosts) runs() []election.Run {
	h.t.Helper()
	return natstest.Must(h.operator.Runs(h.t.Context()))(h.t)
}

func (h *jobHosts) lastRun() election.Run {
	h.t.Helper()
	runs := h.runs()
	return runs[len(runs)-1]
}

// expectStarts checks the times at which the job has started, such as "60 120".
func (h *jobHosts) expectStarts(want string) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if got := strings.Join(h.starts, " "); got != want {
		h.t.Errorf("the job started at %q, want %q", got, want)
	}
}

// expectResults checks the results of the stored runs, such as "ok failed".
func (h *jobHosts) expectResults(want string) {
	h.t.Helper()
	var results []string
	for _, r := range h.runs() {
		results = append(results, r.Result())
	}
	if got := strings.Join(results, " "); got != want {
		h.t.Errorf("the results are %q, want %q", got, want)
	}
}

// deleteJob stops all processes, and deletes the job.
func (h *jobHosts) deleteJob() {
	h.t.Helper()
	h.stopAll()
	admin := join(h.t, h.server, "admin")
	natstest.Check(h.t, elect(h.t, admin, h.cfg).Delete(within(h.t, time.Minute)))
	leave(h.t, admin)
}

// workFor returns a job that takes so many seconds, and then returns result.
func workFor(seconds time.Duration, result error) func(context.Context, *election.Term) error {
	return func(ctx context.Context, _ *election.Term) error {
		select {
		case <-time.After(seconds * time.Second):
			return result
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
