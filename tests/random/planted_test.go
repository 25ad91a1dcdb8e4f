package random

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A plantedBug is an operation that looks to the checks as a bug of the library would.
type plantedBug struct {
	do   func(*actor)
	want string // how the reason of the failure begins
}

func plantedBugs() map[string]plantedBug {
	always := func() bool { return true }
	return map[string]plantedBug{
		"panic on another goroutine": {func(*actor) { go panic("planted") }, "panic: planted"},
		"panic in a call": {func(a *actor) {
			a.call("Planted.Panic", func(context.Context) error { panic("planted") })
		}, "panic: planted"},
		"two leaders": {func(a *actor) {
			// Each node has an election of its own, but records its term under the same name.
			term := natstest.Must(a.newElection(election.Config{Name: a.name}).Campaign(a.ctx))(a.run.t)
			a.hold("election", term.Token(), whileHeld(term.Context()))
		}, "two holders"},
		"falling token": {func(a *actor) {
			a.hold(a.name, 2, always)()
			a.hold(a.name, 1, always)()
		}, "falling token"},
		"work that outlives its node": {func(a *actor) { a.hold(a.name, 0, always) }, "holder after the end"},
		"call that ignores its context": {func(a *actor) {
			a.call("Node.Receive", func(context.Context) error { return errorOf(a.node.Receive(a.ctx)) })
		}, "late return"},
		"closed connection of a node that has left": {func(a *actor) {
			a.endNode("Node.Leave", a.node.Leave)
			a.call("Planted.Read", func(context.Context) error { return nats.ErrConnectionClosed })
		}, "wrong error"},
		"cancellation of an internal context": {func(a *actor) {
			a.patient = true
			a.call("Planted.Read", func(context.Context) error { return context.Canceled })
		}, "wrong error"},
		"lease that is lost without a fault": {func(a *actor) {
			a.call("Planted.Read", func(context.Context) error { return election.ErrLost })
		}, "wrong error"},
		"callback after the return": {func(a *actor) {
			a.callBlocking("Planted.Handle", func(_ context.Context, cb *callbacks) error {
				time.AfterFunc(time.Millisecond, func() { cb.enter(a, "the handler")() })
				return nil
			})
		}, "callback after the end"},
		"return during a callback": {func(a *actor) {
			a.callBlocking("Planted.Handle", func(_ context.Context, cb *callbacks) error {
				cb.enter(a, "the handler")
				return nil
			})
		}, "callback after the end"},
		"ready without SetReady": {func(a *actor) {
			a.patient = true
			m, cfg := a.newMember()
			m.mayBeReady.Store(false)
			m.join(cfg)
		}, "work for a member that is not ready"},
		"message that arrives twice": {func(a *actor) {
			m := &fabric.Message{To: a.pid, Mode: fabric.Fast}
			a.run.messages.recordSend(a, m)
			a.run.messages.recordArrival(a, m)
			a.run.messages.recordArrival(a, m)
		}, "duplicate"},
		"message that overtakes another": {func(a *actor) {
			natstest.Check(a.run.t, a.run.stream.publishKey(a, 1))
			a.run.stream.checkOrder(a, &consume.Message{Key: "1", Sequence: 100})
		}, "wrong order"},
		"term that is never resigned": {func(a *actor) {
			a.newElection(election.Config{Name: "election0"}).Try(a.ctx)
		}, "no progress of elections"},
		"lock that is never released": {func(a *actor) {
			natstest.Must(a.newLocker("lock0"))(a.run.t).TryAcquire(a.ctx, "lock0")
		}, "no progress of locks"},
		"member that never leaves": {func(a *actor) {
			balance.Join(a.ctx, a.node, balance.Config{Group: groupName, Mode: balance.Overlap})
		}, "no progress of groups"},
		"observer that never leaves": {func(a *actor) {
			balance.Observe(a.ctx, a.node, balance.Config{Group: groupName})
		}, "leaked goroutine when all objects have ended"},
		"connection that is never closed": {func(a *actor) { a.node.JetStream(a.ctx) }, "leaked goroutine when all nodes have left"},
	}
}

// A plantedFault looks to the checks of progress and truth as a bug of the library would.
type plantedFault struct {
	feature       *feature
	inject        func(*host, *actor) // may be nil
	falsifyStatus func(*status.Fabric)
	send          sendFunc
	want          string

	// lasts makes inject part of a lasting fault, which stops no server and needs three.
	lasts             bool
	needsSingleServer bool
}

func plantedFaults() map[string]plantedFault {
	return map[string]plantedFault{
		"partition that stores nothing": {
			feature: groups(), inject: dropWrites("d.group.checkpoint0"), want: "no progress of groups: index 0",
			needsSingleServer: true,
		},
		"leader that stores nothing": {
			feature: elections(), inject: dropWrites("e.election0.checkpoint"), want: "no progress of elections",
			needsSingleServer: true,
		},
		"job that stays paused": {
			feature: jobs(), want: "no progress of jobs",
			inject: func(_ *host, a *actor) { a.newJob("job0").PauseJob(a.ctx, 0, "planted") },
		},
		"consumer that handles nothing": {
			feature: consumers(), want: "no progress of consumers",
			inject: func(_ *host, a *actor) { a.run.stream.keys[1000] = "planted" },
		},
		"member that stalls during a fault": {
			feature: consumers(), lasts: true, want: "no progress of consumers during a fault",
			inject: func(_ *host, a *actor) {
				for _, h := range a.run.hosts {
					h.consumerSwitch.turnOff()
				}
			},
		},
		"job that stalls during a fault": {
			feature: jobs(), lasts: true, want: "no progress of jobs during a fault",
			inject: func(_ *host, a *actor) { a.newJob("job0").PauseJob(a.ctx, 0, "planted") },
		},
		"reset that replays nothing": {
			feature: consumers(), want: "no progress of consumers",
			inject: func(_ *host, a *actor) { a.run.stream.beginPass() },
		},
		"backlog that looks empty": {
			feature: consumers(), want: "wrong lag",
			inject: func(_ *host, a *actor) {
				a.run.stream.beginPass()
				(&serverReturn{run: a.run}).checkBacklog(a.dice)
			},
		},
		"process that does not rejoin": {
			feature: locks(), want: "no progress of members",
			inject: func(_ *host, a *actor) { a.link.Cut() },
		},
		"second holder in a bucket that a member has recreated": {
			feature: locks(), inject: holdAcrossStoreLoss, want: "two holders of planted",
			needsSingleServer: true,
		},
		"lost Reliable message": {
			feature: messaging(), want: "no progress of messaging: the reliable message planted",
			inject: func(_ *host, a *actor) { a.pretendToSend(fabric.Reliable, "planted") },
		},
		"Reliable message that is reported without a cause": {
			feature: messaging(), want: "no progress of messaging: the reliable message planted",
			inject: func(_ *host, a *actor) {
				m := a.pretendToSend(fabric.Reliable, "planted")
				a.run.messages.recordReport(a.process, fabric.Undeliverable{To: m.To, ID: m.ID, Err: fabric.ErrUnreachable})
			},
		},
		"Reliable message that is reported in a split, after an acknowledgement": {
			feature: messaging(), inject: giveUpInSplit, want: "no progress of messaging: the reliable message planted",
		},
		"sender that reports too few messages at its end": {
			feature: messaging(), want: "no progress of messaging: the reliable message second",
			inject: func(_ *host, a *actor) {
				client := a.mustJoinPassively()
				client.pretendToSend(fabric.Reliable, "first")
				client.pretendToSend(fabric.Reliable, "second")
				client.endNode("Node.Leave", client.node.Leave)
				a.run.messages.recordReportAtEnd(client.process, 1)
			},
		},
		"Reliable message that overtakes another": {
			feature: messaging(), want: "wrong order",
			inject: func(_ *host, a *actor) {
				first := a.pretendToSend(fabric.Reliable, "first")
				second := a.pretendToSend(fabric.Reliable, "second")
				receiver := a.run.newChecker(a.run.hosts[0], a.dice)
				receiver.receivesInOrder = true
				a.run.messages.recordArrival(receiver, second)
				a.run.messages.recordArrival(receiver, first)
			},
		},
		"confirmation before the handler": {
			feature: messaging(), want: "wrong confirmation",
			inject: func(_ *host, a *actor) { a.pretendToSend(fabric.Acked, "planted") },
		},
		"lost reply": {
			feature: messaging(), want: "lost reply",
			inject: func(_ *host, a *actor) {
				client := a.mustJoinPassively()
				request := &fabric.Message{Data: []byte("planted")}
				a.run.messages.recordReply(client, request)
				time.Sleep(a.run.lease)
				client.checkReply(request.Data, nil, context.DeadlineExceeded)
			},
		},
		"broadcast that skips a reconnecting member": {
			feature: messaging(), send: broadcastToView, inject: broadcastDuringReset,
			want: "no progress of messaging: the reliable broadcast",
		},
		"lost durable message": {
			feature: messaging(), want: "no progress of messaging: the durable message planted",
			inject: func(_ *host, a *actor) { a.pretendToSend(fabric.Durable, "planted") },
		},
		"dead letter without a cause": {
			feature: messaging(), want: "wrong dead letter: planted for planted has failed 0 times",
			inject: func(_ *host, a *actor) {
				m := &fabric.Message{To: "planted", Data: []byte("planted")}
				a.run.messages.recordSend(a, m)(nil)
				a.run.messages.checkDeadLetter(&fabric.DeadLetter{Message: m})
			},
		},
		"message that crashes too many processes": {
			feature: messaging(), want: "crashing message: planted crashes 2 processes",
			inject: func(_ *host, a *actor) {
				m := &fabric.Message{To: a.pid, Data: []byte("planted")}
				a.run.messages.recordSend(a, m)(nil)
				a.run.messages.recordCrash(a, m, 1)
				a.run.messages.recordCrash(a, m, 1)
			},
		},
		"dead letter beside a crashing message": {
			feature: messaging(), want: "wrong dead letter: planted for planted has crashed no process",
			inject: func(_ *host, a *actor) {
				m := &fabric.Message{To: "planted", Data: []byte("planted")}
				a.run.messages.recordSend(a, m)(nil)
				a.run.messages.checkDeadLetterOfCrashes(&fabric.DeadLetter{Message: m}, isolatingAttempts)
			},
		},
		"header that is lost": {
			feature: messaging(), want: "wrong message",
			inject: func(_ *host, a *actor) {
				m := &fabric.Message{To: a.pid, Mode: fabric.Fast, Header: nats.Header{"Tenant": {"1"}}, Data: []byte("planted")}
				a.run.messages.recordSend(a, m)
				a.node.Send(a.ctx, m.To, m.Data)
			},
		},
		"requests that fail": {
			feature: messaging(), want: "failure of messaging after the recovery",
			inject: func(_ *host, a *actor) { a.failsRequests.Store(true) },
		},
		"call that gives up": {
			feature: locks(), want: "early return",
			inject: func(_ *host, a *actor) {
				a.patient = true
				a.checkReturn("Planted.Run", errCallback)
			},
		},
		"problem without a cause": {
			feature: locks(), want: "wrong status: it has the problem",
			falsifyStatus: func(f *status.Fabric) { f.Problems = append(f.Problems, status.Problem{Code: status.CodeNoLeader}) },
		},
		"missing member": {
			feature: locks(), want: "wrong status: it does not list the member",
			falsifyStatus: func(f *status.Fabric) { f.Members = f.Members[1:] },
		},
		"wrong leader": {
			feature: elections(), want: "wrong status: it shows the leader",
			falsifyStatus: func(f *status.Fabric) { f.Elections[0].PID = "planted" },
		},
		"missing job": {
			feature: jobs(), want: "wrong status: it does not list the job",
			falsifyStatus: func(f *status.Fabric) { f.Jobs = nil },
		},
		"missing holders of a lock": {
			feature: locks(), want: "wrong status: it shows the holder",
			falsifyStatus: func(f *status.Fabric) { f.Locks.Busiest = nil },
			// On a cluster a handover takes time, so one of the repeated reads can find the lock
			// free, and is then right.
			needsSingleServer: true,
		},
		"missing holder of an index": {
			feature: groups(), want: "wrong status: it shows the holder",
			falsifyStatus: func(f *status.Fabric) { f.Groups[0].Members[0].Indices = "" },
		},
		"departed holder": {
			feature: groups(), want: "wrong status: it shows a former process",
			falsifyStatus: func(f *status.Fabric) { f.Groups[0].Members[0].Incarnation-- },
		},
		"stoppage without a problem": {
			feature: elections(), want: "wrong status after the stoppage: election0 stands still",
			falsifyStatus: func(f *status.Fabric) { f.Problems = nil },
		},
	}
}

// dropWrites returns a fault after which the writes of a key get no reply.
func dropWrites(key string) func(*host, *actor) {
	return func(_ *host, a *actor) {
		a.run.singleServer().Intercept(bucketSubject+key, func([]byte) []byte { return nil })
	}
}

func (a *actor) mustJoinPassively() *actor {
	return natstest.Must(a.joinClient(fabric.Config{PID: "client", Passive: true}))(a.run.t)
}

// pretendToSend records a message to the first host as accepted, without sending it.
func (a *actor) pretendToSend(mode fabric.Mode, name string) *fabric.Message {
	m := a.newMessage(pids[0], mode, []byte(name))
	m.Ack = fabric.Handled
	a.run.messages.recordSend(a, m)(nil)
	return m
}

// giveUpInSplit reports a message to a receiver that has acknowledged an earlier one.
func giveUpInSplit(_ *host, a *actor) {
	l := a.run.messages
	earlier := a.newMessage(pids[0], fabric.Reliable, a.newData())
	a.sendWithin(a.run.lease, earlier)
	l.mu.Lock()
	l.acknowledged[messageLink{from: a.process, to: earlier.To}] = l.find(earlier.To, earlier)
	l.mu.Unlock()

	defer l.split.begin()()
	m := a.pretendToSend(fabric.Reliable, "planted")
	l.recordReport(a.process, fabric.Undeliverable{To: m.To, ID: m.ID, Err: fabric.ErrUnreachable})
}

// broadcastToView sends a Reliable broadcast only to the members that the view shows at the moment.
func broadcastToView(ctx context.Context, node *fabric.Node, m *fabric.Message) error {
	isPassive := node.Incarnation() == 0
	if m.To != fabric.Everyone || m.Mode != fabric.Reliable || isPassive {
		return node.SendMsg(ctx, m)
	}

	var errs []error
	for _, member := range node.View().Members {
		if member.PID != node.PID() {
			direct := *m
			direct.To = member.PID
			errs = append(errs, node.SendMsg(ctx, &direct))
		}
	}
	return errors.Join(errs...)
}

func broadcastDuringReset(h *host, a *actor) {
	sender := a.run.newChecker(h.pickOther(a.dice), a.dice)
	a.link.Sever()
	for range 12 {
		sender.sendTo(fabric.Everyone, fabric.Reliable, sender.newData())
		time.Sleep(100 * time.Millisecond)
	}
	a.link.Heal()
}

// holdAcrossStoreLoss gives a resource a second holder, which joins when the members have recreated
// the lost bucket.
func holdAcrossStoreLoss(_ *host, a *actor) {
	r := a.run
	always := func() bool { return true }
	a.hold("planted", 0, always)

	restartServerWith((*run).deleteStore)(nil, a)
	time.Sleep(r.lease)
	r.newPatientActor(&host{run: r, pid: "newcomer", dice: a.split()}).hold("planted", 0, always)
}

// plantedPlan returns the plan for a planted bug or a planted fault.
// The seed chooses only its servers.
func plantedPlan(name string, seed uint64) plan {
	p := planWithBug(name)
	if planted, ok := plantedFaults()[name]; ok {
		p = planWithFault(name, planted)
	}
	if runsOnCluster(seed) {
		p.cluster = newClusterPlan(newDice(seed))
	}
	return p
}

// planWithFault returns a plan in which the fault strikes once, when the services are running.
func planWithFault(name string, planted plantedFault) plan {
	planted.feature.firstFaults = nil // they could excuse the planted one
	var once sync.Once
	inject := func(h *host, a *actor) {
		time.Sleep(2 * a.run.lease)
		if planted.inject != nil {
			once.Do(func() { planted.inject(h, a) })
		}
	}

	p := plan{
		features: []*feature{planted.feature}, faults: []fault{{name, inject}}, falsifyStatus: planted.falsifyStatus,
		episodes: 1, stoppage: true, services: len(pids), names: 1, electionService: true, plantedSend: planted.send,
		lease: fabric.DefaultLease, tempo: time.Second, jobInterval: time.Second,
		groupMode: balance.StrictIndex, groupPartitions: 6, consumerPartitioned: true,
	}
	if planted.lasts {
		start := func(a *actor, _ serverRoles) (end func()) {
			inject(a.run.hostOf(a.process), a)
			return func() {}
		}
		p.lastingFault = &serverFault{name: name, start: start, timeout: advanceTimeout}
	}
	return p
}

// planWithBug returns a plan without faults, in which each node commits the bug once.
func planWithBug(name string) plan {
	do := func(a *actor) {
		if _, done := a.received.LoadOrStore(name, true); !done {
			plantedBugs()[name].do(a.fork(a.run.t.Context())) // which does not end with the workers
		}
		a.countCall()
	}
	return plan{
		features: []*feature{elections(), locks(), groups(), consumers()}, operations: []operation{{name: name, do: do}},
		lease: fabric.DefaultLease, tempo: 100 * time.Millisecond, names: 1, calls: 20, groupMode: balance.Overlap,
	}
}

func TestChecksFindPlantedBugs(t *testing.T) {
	natstest.Slow(t)
	const seed, clusterSeed = 7, 2 * clusterSeedInterval
	program := childProgram(t)

	wants := map[string]string{}
	for name, bug := range plantedBugs() {
		wants[name] = bug.want
	}
	for name, fault := range plantedFaults() {
		wants[name] = fault.want
	}

	for name, want := range wants {
		if !plantedFaults()[name].lasts {
			t.Run(name, func(t *testing.T) { checkFailure(t, runChild(t, program, seed, name), want) })
		}
		if !plantedFaults()[name].needsSingleServer {
			t.Run(name+" on three servers", func(t *testing.T) {
				checkFailure(t, runChild(t, program, clusterSeed, name), want)
			})
		}
	}

	t.Run("report", func(t *testing.T) {
		t.Setenv("TMPDIR", t.TempDir()) // for the log that the report keeps
		report := runChild(t, program, seed, "panic in a call").report(t)
		for _, want := range []string{"seed 7: panic: planted", repeatCommand(seed), "calls Planted.Panic"} {
			if !strings.Contains(report, want) {
				t.Errorf("the report lacks %q:\n%s", want, report)
			}
		}
	})
}

// checkFailure checks that a seed has failed for a reason that begins with want.
func checkFailure(t *testing.T, result childResult, want string) {
	t.Helper()
	if result.err == nil {
		t.Fatalf("the seed passes, want %q", want)
	}
	if got, _ := result.reason(); !strings.HasPrefix(strings.TrimPrefix(got, failurePrefix), want) {
		t.Errorf("the seed fails with %q, want %q", got, want)
	}
}
