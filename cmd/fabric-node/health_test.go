//go:build unix

package main

import (
	"context"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
	"github.com/natsfabric/natsfabric/lock"
)

// The course of each case of TestHealthAlerts.
const (
	faultBegins         = 70 * time.Second // during the second run of a crontab
	alertFiresBy        = 10 * time.Minute
	lateJobAlertFiresBy = 13 * time.Minute  // a job may be five minutes late
	alertStayTime       = 2 * time.Minute   // until the repair; it covers a cycle of redeploy
	alertEndTime        = 200 * time.Second // after the repair: a minute of running, and two in the rule for workers
)

type workFunc = func(context.Context) error

// A workKind is one way to run a user's work.
type workKind struct {
	name    string
	program func(context.Context, *fabric.Node, workFunc) error // in Go; nil if there is none
	command string                                              // as a command; empty if there is none
	retire  string                                              // the command line that deletes it

	keepsRunning bool // healthy work returns only when it is asked to
	crontab      bool // the process is started every minute
	guest        bool
	needsOrders  bool

	// alerts has the codes of the alerts, for each scenario that applies.
	alerts map[string]string
}

// healthScenarios say what happens at faultBegins. Work that has raised an alert is repaired later.
var healthScenarios = map[string]func(*healthHost){
	"fails every time": func(h *healthHost) { h.behave(failsSoon) },
	"fails between restarts": func(h *healthHost) {
		h.behave(failsSoon)
		h.slowRestarts.Store(true)
		h.redeploy(h.faultEnds)
	},
	"fails once": func(h *healthHost) {
		h.stop()
		h.behave(failsSoon)
		h.runProcess(h.t.Context())
	},
	"exits with 0": func(h *healthHost) { h.behave(exitsSoon) },
	"hangs": func(h *healthHost) {
		h.behave(neverReturns)
		if h.kind.keepsRunning { // such work looks healthy until it is asked to finish
			h.terminate()
		}
	},
	"outlives its lease": func(h *healthHost) {
		h.behave(neverReturns)
		h.link.Cut()
		time.Sleep(healthLease + time.Second)
		h.link.Heal()
	},
	"loses its host": func(h *healthHost) {
		h.link.Sever()
		h.sleepUntil(h.faultEnds)
		h.link.Heal()
	},
	"runs nowhere": (*healthHost).stop,
	"is deployed":  func(h *healthHost) { h.redeploy(6 * time.Minute) },
	"is slow":      func(h *healthHost) { h.behave(takesMinutes) },
	"is retired": func(h *healthHost) {
		h.stop()
		if code := h.runCommandLine(h.t.Context(), h.kind.retire+" --yes"); code != 0 {
			h.t.Errorf("%s exits with %d", h.kind.retire, code)
		}
	},
}

var workKinds = []workKind{
	{
		name: "service", program: leadProgram(true), command: "lead work --retry --transfer-on-term",
		retire: "election delete work", keepsRunning: true,
		alerts: map[string]string{
			"fails every time": "leader_failing", "fails between restarts": "leader_failing", "exits with 0": "leader_failing",
			"hangs": "work_overdue", "outlives its lease": "work_hung", "runs nowhere": "no_leader", "is deployed": "", "is retired": "",
		},
	},
	{
		name: "other leader", program: leadProgram(false), command: "lead work", keepsRunning: true,
		alerts: map[string]string{
			"fails every time": "leader_failing", "fails between restarts": "leader_failing", "fails once": "", "exits with 0": "",
			"runs nowhere": "",
		},
	},
	{
		name: "schedule", program: scheduleProgram, command: "cron EVERY_MINUTE work --attempts 2 --backoff 2s",
		retire: "job delete work", guest: true,
		alerts: map[string]string{
			"fails every time": "job_failed", "fails between restarts": "job_failed", "hangs": "job_overrunning",
			"runs nowhere": "job_no_host job_interrupted", "is deployed": "", "is slow": "", "is retired": "",
		},
	},
	{
		name: "crontab", program: crontabProgram, command: "lead work --once 30s", retire: "job delete work", guest: true, crontab: true,
		alerts: map[string]string{
			"fails every time": "job_failed", "fails between restarts": "job_failed", "hangs": "job_overrunning",
			"runs nowhere": "job_interrupted", "is deployed": "", "is slow": "", "is retired": "",
		},
	},
	{ // a callback returns no error, and a group that all members have left has no work
		name: "group", program: groupProgram, retire: "group delete work", keepsRunning: true,
		alerts: map[string]string{
			"hangs": "work_overdue", "runs nowhere": "", "is deployed": "", "is retired": "",
			"loses its host": "group_unassigned member_failed no_members",
		},
	},
	{ // a worker that hangs is killed
		name: "worker", command: "balance -p work -n 1", retire: "group delete work", keepsRunning: true,
		alerts: map[string]string{
			"fails every time": "work_failing", "fails between restarts": "work_failing", "runs nowhere": "", "is deployed": "", "is retired": "",
			"loses its host": "group_unassigned member_failed no_members",
		},
	},
	{
		name: "worker without restarts", command: "balance -p work -n 1 --restart-policy never", keepsRunning: true,
		alerts: map[string]string{"fails every time": "work_failing", "fails between restarts": "work_failing"},
	},
	{
		name: "consumer", program: consumerProgram, command: "consume ORDERS --group work --key-token 2",
		retire: "consumer delete work", needsOrders: true,
		alerts: map[string]string{
			"fails every time": "consumer_stuck", "fails between restarts": "consumer_stuck", "hangs": "consumer_stuck",
			"runs nowhere": "consumer_no_members", "is deployed": "", "is slow": "", "is retired": "",
		},
	},
	{ // its result goes only to its caller
		name: "lock", program: lockProgram, command: "lock work", keepsRunning: true, guest: true,
		alerts: map[string]string{
			"fails every time": "", "hangs": "work_overdue", "runs nowhere": "", "is deployed": "",
		},
	},
}

func leadProgram(service bool) func(context.Context, *fabric.Node, workFunc) error {
	return func(ctx context.Context, node *fabric.Node, work workFunc) error {
		e := must(election.New(node, election.Config{Name: "work", Service: service}))
		return e.Lead(ctx, func(ctx context.Context, _ *election.Term) error { return work(ctx) })
	}
}

func scheduleProgram(ctx context.Context, node *fabric.Node, work workFunc) error {
	e := must(election.New(node, election.Config{Name: "work", Attempts: 2, Backoff: 2 * time.Second}))
	return e.Each(ctx, election.Every(time.Minute), func(ctx context.Context, _ *election.Term, _ time.Time) error { return work(ctx) })
}

func crontabProgram(ctx context.Context, node *fabric.Node, work workFunc) error {
	e := must(election.New(node, election.Config{Name: "work"}))
	_, err := e.Once(ctx, 30*time.Second, func(ctx context.Context, _ *election.Term) error { return work(ctx) })
	return err
}

func groupProgram(ctx context.Context, node *fabric.Node, work workFunc) error {
	stopped := make(chan struct{})
	awaitWork := func(ctx context.Context, _ []int) {
		select {
		case <-stopped:
		case <-fabric.Held(ctx).Done():
		}
	}
	g, err := balance.Join(ctx, node, balance.Config{Group: "work", Partitions: 4, Mode: balance.StrictIndex, OnRevoke: awaitWork})
	if err != nil {
		return err
	}
	go func() {
		defer close(stopped)
		work(ctx)
	}()
	<-ctx.Done()
	return g.Leave(context.WithoutCancel(ctx))
}

func consumerProgram(ctx context.Context, node *fabric.Node, work workFunc) error {
	c, err := consume.Join(ctx, node, consume.Config{Stream: "ORDERS", Group: "work", KeyToken: 2})
	if err != nil {
		return err
	}
	return c.Handle(ctx, func(ctx context.Context, _ *consume.Message) error { return work(ctx) })
}

func lockProgram(ctx context.Context, node *fabric.Node, work workFunc) error {
	return must(lock.New(node, lock.Config{})).Do(ctx, "work", func(ctx context.Context, _ *lock.Lock) error { return work(ctx) })
}

// Each kind of work meets each scenario in fake time, and promtool evaluates the shipped rules on the
// metrics. The right alerts fire, stay until the work recovers, and then end. No other ever fires.
//
// The wrappers are the real ones, but a function stands in for their command's process.
func TestHealthAlerts(t *testing.T) {
	natstest.Gate(t)
	natstest.Program(t, "promtool", "run .ci/promtool")
	testenv.SetHome(t)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2) // the goroutines of os/signal must not start in a bubble
	defer signal.Stop(signals)

	for _, kind := range workKinds {
		for scenario := range kind.alerts {
			if kind.program != nil {
				t.Run(kind.name+"/"+scenario+"/Go", func(t *testing.T) { checkHealthAlerts(t, &healthHost{kind: kind}, scenario) })
			}
			if kind.command != "" && scenario != "outlives its lease" { // a process would be killed
				t.Run(kind.name+"/"+scenario+"/command", func(t *testing.T) {
					checkHealthAlerts(t, &healthHost{kind: kind, asCommand: true}, scenario)
				})
			}
		}
	}
}

func checkHealthAlerts(t *testing.T, h *healthHost, scenario string) {
	want := h.kind.alerts[scenario]
	firesBy := alertFiresBy
	if strings.Contains(want, "job_overrunning") || strings.Contains(want, "job_interrupted") {
		firesBy = lateJobAlertFiresBy
	}
	h.faultEnds = firesBy + alertStayTime
	end := h.faultEnds + alertEndTime
	if want == "" {
		end = alertFiresBy
	}

	var scrapes []map[string]float64
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		h.t, h.server, h.link, h.began = t, s, s.Link(), time.Now()
		h.publishOrder()
		h.start()
		defer h.stop()
		scraped := natstest.Go(func() []map[string]float64 { return h.scrapeUntil(end) })

		h.sleepUntil(faultBegins)
		if h.calls.Load() == 0 {
			t.Errorf("the work has not started:\n%s", &h.log)
		}
		h.publishOrder()
		healthScenarios[scenario](h)

		if want != "" {
			h.sleepUntil(h.faultEnds)
			h.behave(behavesWell)
			if h.stopping.Err() != nil {
				h.stop()
				h.start()
			}
		}
		scrapes = <-scraped
	})

	const firing = `ALERTS{alertstate="firing"}`
	checks := []alertCheck{{end, "max_over_time(" + firing + "[1h])", want}, {end, firing, ""}}
	for at := firesBy; want != "" && at < h.faultEnds; at += healthScrapeInterval {
		checks = append(checks, alertCheck{at, firing, want})
	}
	if out := evaluateAlerts(t, healthScrapeInterval, scrapes, checks...); !strings.Contains(out, "SUCCESS") {
		t.Errorf("%s\n%s", out, &h.log)
	}
}
