package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A trouble is a fault, and what each of the operator's tools must report about it. It happens in a
// fabric in which web-1 leads the election billing, and web-2 holds both indices of the group crawl.
type trouble struct {
	name    string
	inCI    bool // it runs in CI, and not only in the nightly tests
	cluster bool // there are three servers instead of one
	setup   func(n *troubleFabric, o *server.Options)
	// begin causes the fault. fix does what an operator would do by hand to end it, and may be nil.
	begin func(n *troubleFabric) (fix func())

	// problems is a pattern for all problems that status and the dashboard show, in the format of
	// problemLine. If they cannot read the fabric, it is natsUnreachable or natsWithoutQuorum.
	problems string
	doctor   int    // the exit code of doctor, or anyExitCode
	finding  string // a pattern for the output of doctor; by default, the first cause in problems
	alerts   string // the alerts that fire after ten minutes, in the format of nameAlerts
	history  string // a pattern for the history since the fault began, which is read after the fix
	leader   string // the leader of billing during the fault, if there is one

	advised bool // after fix, the problems clear only when the commands that they advise have run
	stays   bool // the problem is not expected to clear
}

const (
	// These stand for the problems if the fabric cannot be read.
	natsUnreachable   = "cannot read the fabric: no connection"
	natsWithoutQuorum = "cannot read the fabric: no quorum"

	// anyExitCode means that the result of doctor depends on timing, and is not checked.
	anyExitCode = -1

	// billingLostItsLeader matches the consequence of a failure of web-1.
	billingLostItsLeader = ` > billing has had no leader since web-1 failed$`
)

var troubles = slices.Concat([]trouble{{
	name: "healthy fabric", begin: func(*troubleFabric) func() { return nil }, problems: `^$`, leader: "web-1", finding: "no problem",
}, {
	name: "killed leader", inCI: true,
	begin:    func(n *troubleFabric) func() { n.signal("web-1", syscall.SIGKILL); return nil },
	problems: `^web-1 failed on \S+ \w+ ago and has not rejoined` + billingLostItsLeader, doctor: 2, alerts: "member_failed no_leader",
	history: `web-1 failed: .*\nbilling has no leader: web-1 failed`, advised: true,
}, {
	name: "killed leader with a successor",
	begin: func(n *troubleFabric) func() {
		n.member("web-3", n.url("u"), "--elect", "billing")
		time.Sleep(troubleLease) // otherwise web-3 would count as the replacement of web-1
		n.signal("web-1", syscall.SIGKILL)
		return nil
	},
	problems: `^web-1 failed on \S+ \w+ ago and has not rejoined$`, doctor: 1, alerts: "member_failed", history: `web-3 leads billing, term 2, after web-1`, leader: "web-3", advised: true,
}, {
	name: "leader that leaves",
	begin: func(n *troubleFabric) func() {
		n.signal("web-1", syscall.SIGTERM)
		return func() { n.startLeader("web-3", map[string]string{}) }
	},
	problems: `^billing is a service, and has had no leader since the last one stopped$`, doctor: 2, alerts: "no_leader",
	history: `(?s)billing has no leader: web-1 (resigned|left).*web-3 leads billing`,
}, {
	name: "paused leader",
	begin: func(n *troubleFabric) func() {
		n.signal("web-1", syscall.SIGSTOP)
		return func() { n.signal("web-1", syscall.SIGCONT) }
	},
	problems: `^web-1 failed on \S+ \w+ ago: it is still connected, but does not renew its lease` + billingLostItsLeader, doctor: 2, alerts: "member_hung no_leader",
	history: `(?s)web-1 had no lease for .*billing has no leader.*web-1 leads billing, term 2`,
}, {
	name:     "leader that is cut off",
	begin:    func(n *troubleFabric) func() { n.proxy.Cut(); return n.proxy.Heal },
	problems: `^web-1 failed [^>]*` + billingLostItsLeader, doctor: 2, alerts: "member_hung no_leader",
	history: `(?s)web-1 had no lease for \d+ \w+: no connection to NATS.*billing has no leader.*web-1 leads billing, term 2`,
}, {
	name: "all members killed",
	begin: func(n *troubleFabric) func() {
		n.signal("web-1", syscall.SIGKILL)
		n.signal("web-2", syscall.SIGKILL)
		return nil
	},
	problems: `^the fabric has no members left > billing has had no leader .* > 2 of the 2 indices .* > web-\d failed .* > web-\d failed `, doctor: 2,
	alerts: "group_unassigned member_failed no_leader no_members", history: `billing has no leader: web-1 failed`, advised: true,
}, {
	name: "stopped server", inCI: true,
	begin:    func(n *troubleFabric) func() { n.s.Stop(); return n.s.Start },
	problems: natsUnreachable, doctor: 2, finding: `critical +connection`, alerts: "nats_unreachable",
	history: `(?s)2 members had no lease for \d+ \w+: NATS was unreachable\nbilling has no leader: the lease of web-1 expired.*web-1 leads billing, term 2`,
}, {
	name: "full disk", inCI: true,
	setup: func(n *troubleFabric, o *server.Options) {
		if err := syscall.Mount("tmpfs", o.StoreDir, "tmpfs", 0, "size=64m"); err != nil {
			n.t.Skip("cannot mount a small disk: run as root:", err)
		}
		dir := o.StoreDir
		n.t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
	},
	begin: func(n *troubleFabric) func() {
		filler := filepath.Join(n.s.StoreDir(), "filler")
		if err := os.WriteFile(filler, make([]byte, 64<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			n.t.Fatalf("the disk is not full: %v", err)
		}
		// The bucket's file has room for some more renewals in its last block. The trouble begins when that is used up.
		natstest.Check(n.t, natstest.Dial(n.t, n.url("u")).Publish("$KV.fab_shop_production.filler", make([]byte, 64<<10)))
		return func() { os.Remove(filler); n.s.Restart() }
	},
	problems: `^NATS does not accept writes: its disk is full or faulty > 2 members have had no lease for \w+ > billing has no leader > 2 of the 2 indices`,
	doctor:   2, finding: `critical +fabric +NATS does not accept writes: its disk is full.*\n((ok|advice|critical|warning +[^m ]| ).*\n)*$`, // and no warning about members
	alerts: "nats_writes_hang", history: `(?s)2 members had no lease for .*full disk\nbilling has no leader: the lease of web-1 expired`,
}, {
	name: "storage limit", inCI: true,
	setup:    func(_ *troubleFabric, o *server.Options) { o.JetStreamMaxStore = 8 << 20 },
	begin:    func(n *troubleFabric) func() { return fillStorage(n.t, n.jetStream(), 1) },
	problems: `^NATS does not accept writes: JetStream has reached a storage limit > 2 members`, doctor: 2, alerts: "nats_storage_full",
	history: `2 members had no lease for .*a storage limit\nbilling has no leader`,
}, {
	name: "two of three servers down", inCI: true, cluster: true,
	begin: func(n *troubleFabric) func() {
		n.cluster.Kill(1)
		n.cluster.Kill(2)
		return func() { n.cluster.Start(1); n.cluster.Start(2) }
	},
	problems: natsWithoutQuorum, doctor: 2, finding: `critical`, alerts: "nats_no_quorum",
	history: `(?s)2 members had no lease for .*web-1 leads billing, term 2`,
}, {
	name: "only process with metrics killed", inCI: true,
	begin: func(n *troubleFabric) func() {
		n.stopProcess("web-2") // leaves only the systemd unit, which serves no metrics
		n.signal("web", syscall.SIGKILL)
		n.page = ""
		return func() { n.startPage(); n.alerts("") }
	},
	problems: `^$`, finding: "no problem", alerts: "NobodyReports", leader: "web-1",
}, {
	name: "no coordinator", inCI: true,
	begin: func(n *troubleFabric) func() {
		n.member("web-3", n.url("u"), "--role", "member")
		for _, name := range []string{"web-1", "web-2"} {
			n.signal(name, syscall.SIGTERM)
			n.procs[name].code()
		}
		return func() { n.startLeader("web-4", map[string]string{}) }
	},
	problems: `^the list of members is not being updated.*billing is a service`, doctor: 2, finding: `critical +fabric +the list of members is not being updated`,
	alerts: "no_coordinator no_leader", history: "web-4 joined",
}, {
	name: "writes denied",
	begin: func(n *troubleFabric) func() {
		deny := func(subjects ...string) {
			n.s.Tune(func(o *server.Options) {
				o.Users = []*server.User{{Username: "u", Password: "p"},
					{Username: "w", Password: "p", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: subjects}}}}
			})
			n.s.Restart()
		}
		deny("$KV.>")
		return func() { deny() }
	},
	problems: `^web-1 on \S+ has had no lease for \w+: NATS denies its writes` + billingLostItsLeader, doctor: 2, alerts: "member_denied no_leader",
	history: `(?s)web-1 failed.*billing has no leader.*web-1 leads billing, term \d`,
}, {
	name: "two fabrics with the same name",
	begin: func(n *troubleFabric) func() {
		other := natstest.Start(n.t).URL()
		n.member("web-3", other, "--elect", "reports")
		n.member("web-4", n.url("u"), "--elect", "reports")
		n.otherServers = "," + other
		return nil
	},
	problems: `^$`, doctor: 2, finding: `two fabrics`, alerts: "TwoLeaders", leader: "web-1",
}, {
	name: "lost bucket",
	begin: func(n *troubleFabric) func() {
		natstest.DeleteStream(n.t, n.jetStream(), "KV_fab_shop_production")
		n.until("history", `(?s)the bucket was lost.*web-1 leads billing`, n.history)
		return nil
	},
	problems: `^$`, finding: "no problem", history: `(?s)the bucket was lost.*web-1 leads billing`, leader: "web-1",
}, {
	name: "member behind a slow link",
	begin: func(n *troubleFabric) func() {
		far := natstest.NewProxy(n.t, n.host, 1)
		far.Delay(300 * time.Millisecond)
		n.member("far", "nats://u:p@"+far.Addr(), "--ttl", "5s", "--timeout", "1m")
		n.until("status", `(?m)^far +0% `, func() string { _, out, _ := runCLI(n.t, n.args("status")...); return out })
		return nil
	},
	problems: `^(far renews its lease late)?$`, doctor: anyExitCode, alerts: "*", stays: true, history: "far joined", leader: "web-1",
}, {
	name: "client clock ahead of the server",
	begin: func(n *troubleFabric) func() {
		host := n.host
		n.host = n.startClockSkewProxy()
		return func() { n.host = host }
	},
	problems: `^$`, doctor: 1, finding: `warning +clock +this machine's clock is \S+ ahead of the server's`, leader: "web-1",
}, {
	name: "record written by another program",
	begin: func(n *troubleFabric) func() {
		natstest.Must(n.jetStream().Publish(n.t.Context(), "$KV.fab_shop_production.c.e.reports", []byte("mine")))(n.t)
		return func() {
			natstest.Check(n.t, must(n.jetStream().KeyValue(n.t.Context(), "fab_shop_production")).Delete(n.t.Context(), "c.e.reports"))
		}
	},
	problems: `^the record of election reports was not written by natsfabric$`, doctor: 2, alerts: "foreign_record", leader: "web-1",
}, {
	name: "index without a worker",
	begin: func(n *troubleFabric) func() {
		n.start("no-worker", "balance", "-i", "no-worker", "-s", n.url("u"))
		n.until("balance", `holds indices without a worker`, n.procs["no-worker"].log.String)
		return func() { n.stopProcess("no-worker") }
	},
	problems: `^no-worker holds 1 index of default, but runs no worker$`, doctor: 1, alerts: "group_member_idle", history: `no-worker joined`, leader: "web-1",
}, {
	name: "dead letter",
	begin: func(n *troubleFabric) func() {
		node := joinShop(n.t, n.url("u"), "receiver", func(c *fabric.Config) { c.Mailbox = fabric.Mailbox{On: true, Attempts: 1} })
		var fixed atomic.Bool
		go node.Handle(n.t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
			if !fixed.Load() {
				return nil, errors.New("the handler is broken")
			}
			return nil, nil
		})
		n.do(0, "send", "receiver", "--mode", "durable", "x")
		return func() { fixed.Store(true) }
	},
	problems: `^1 durable message could not be handled`, advised: true, doctor: 1, alerts: "dead_letters", leader: "web-1",
}, {
	name: "durable message for an absent PID",
	begin: func(n *troubleFabric) func() {
		n.member("web-3", n.url("u"), "--mailbox")
		n.do(0, "send", "absent", "--mode", "durable", "x")
		return nil
	},
	problems: `^1 durable message is waiting for absent, which is not a member$`, advised: true, doctor: 1, alerts: "mail_undelivered", leader: "web-1",
}, {
	name: "replaced pod", inCI: true,
	begin: func(n *troubleFabric) func() {
		n.member("pod-a", n.url("u"))
		time.Sleep(troubleLease) // so that it has renewed its lease
		n.signal("pod-a", syscall.SIGKILL)
		return func() { n.member("pod-b", n.url("u")) }
	},
	problems: `^pod-a failed on \S+ \d+s ago and has not rejoined$`, doctor: 1, alerts: "member_failed", history: `(?s)pod-a failed.*pod-b joined`, leader: "web-1",
}, {
	name: "reserved index",
	begin: func(n *troubleFabric) func() {
		for _, pid := range []string{"0", "1"} {
			n.start(pid, "balance", "-p", "shards", "-i", pid, "--rejoin", "10m", "-s", n.url("u"), "--", "sleep", "1000")
			untilPrinted(n.t, `(?m)^`+pid+` +shards `, n.args("status")...)
		}
		n.stopProcess("1")
		return nil
	},
	problems: `^shards has 1 of 2 indices idle, reserved for the former member 1$`, doctor: 1, alerts: "group_reserved", leader: "web-1", advised: true,
}, {
	name:     "election that was used once",
	begin:    func(n *troubleFabric) func() { n.do(0, "lead", "migrate", "--wait", "0s", "--", "true"); return nil },
	problems: `^$`, finding: "no problem", leader: "web-1",
}, {
	name:     "lock that was used once",
	begin:    func(n *troubleFabric) func() { n.do(0, "lock", "migrate", "--", "true"); return nil },
	problems: `^$`, finding: "no problem", leader: "web-1",
}, {
	name: "failed job", inCI: true,
	begin: func(n *troubleFabric) func() {
		fixed := filepath.Join(n.t.TempDir(), "fixed")
		n.do(4, "lead", "nightly", "-i", "host-a", "--once", "1h", "--", "sh", "-c", `test -e "$0" || exit 4`, fixed)
		return func() { natstest.Check(n.t, os.WriteFile(fixed, nil, 0o600)) }
	},
	problems: `^nightly failed on \S+ \w+ ago with exit code 4$`, doctor: 1, alerts: "job_failed", advised: true, history: `(?m)^nightly failed on host-a with exit code 4$`, leader: "web-1",
}}, jobTroubles, consumerTroubles, historyTroubles)

// TestTroubles causes each fault, and checks what status, the dashboard, doctor, the alerts and the
// history report. It then follows their advice, and checks that the problems clear. Finally it opens
// each server's store a week later, and checks that the history still knows who led during the fault.
func TestTroubles(t *testing.T) {
	natstest.Slow(t)
	type savedStore struct {
		dir         string
		duringFault time.Time
	}
	stores := make([]savedStore, len(troubles))
	parent := t.TempDir()

	t.Run("now", func(t *testing.T) {
		slots := make(chan struct{}, 4) // leases expire if more fabrics share two cores
		for i, tr := range troubles {
			t.Run(tr.name, func(t *testing.T) {
				if !tr.inCI {
					natstest.Campaign(t)
				}
				t.Parallel()
				slots <- struct{}{}
				defer func() { <-slots }()

				n := newTroubleFabric(t, tr)
				duringFault := n.exercise(tr)
				n.end()
				if tr.cluster { // natstest.BubbleAt opens the store of a single server
					return
				}

				dir := filepath.Join(parent, fmt.Sprint(i))
				natstest.Check(t, os.CopyFS(dir, os.DirFS(n.s.StoreDir())))
				stores[i] = savedStore{dir: dir, duringFault: duringFault}
			})
		}
	})

	for i, store := range stores {
		if store.dir == "" {
			continue
		}
		t.Run("a week later/"+troubles[i].name, func(t *testing.T) {
			natstest.BubbleAt(t, store.duringFault.AddDate(0, 0, 7), store.dir, func(t *testing.T, s *natstest.Server) {
				f, err := status.At(t.Context(), store.duringFault, status.Config{Conn: s.Connect(), Cluster: "shop"})
				if err != nil {
					t.Fatalf("reading the history of the fault: %v", err)
				}
				if got, want := leaderOfBilling(f), troubles[i].leader; got != want {
					t.Errorf("leader of billing during the fault: got %q, want %q; the fabric was %+v", got, want, f)
				}
			})
		})
	}
}

// exercise causes a fault, checks what each tool reports, fixes the fault, and checks that the
// problems clear. It returns a time at which the fault lasted.
func (n *troubleFabric) exercise(tr trouble) (duringFault time.Time) {
	n.pageData() // the operator has opened the dashboard before the fault
	n.since = time.Now()
	fix := tr.begin(n)
	began := time.Now()

	n.until("status", tr.problems, n.status)
	statusDelay := time.Since(began)
	if n.page != "" {
		n.until("the dashboard", tr.problems, n.pageData)
	}
	n.t.Logf("status reported the fault after %.1f s, and the dashboard after %.1f s, with a lease of %v",
		statusDelay.Seconds(), time.Since(began).Seconds(), troubleLease)

	// Wait until the fault has had its effect on the leadership.
	switch tr.problems {
	case natsUnreachable:
		time.Sleep(troubleLease) // without NATS, no tool can tell whether the leases have expired
	case natsWithoutQuorum:
		n.until("the metrics", `lease_remaining_seconds\S+ 0\n`, func() string {
			_, metrics := get(n.t, n.procs["web-2"].http+"/metrics")
			return metrics
		})
		time.Sleep(time.Until(began.Add(shippedLease + eventTimeTolerance))) // the leader may have renewed later than web-2
	default:
		n.until("leader", "^"+tr.leader+"$", func() string {
			_, out, _ := runCLI(n.t, n.args("election", "show", "billing", "-o", "json")...)
			var leader struct{ PID string }
			_ = json.Unmarshal([]byte(out), &leader) // after an error there is no leader
			return leader.PID
		})
		n.until("members and status, which must list the same processes", `^the same$`, n.compareMembers)
	}
	duringFault = time.Now()

	if tr.doctor != anyExitCode {
		if tr.finding == "" {
			firstCause, _, _ := strings.Cut(strings.Trim(tr.problems, "^$"), " > ")
			tr.finding = `(?m)^(critical|warning) +fabric +` + firstCause
		}
		n.until("doctor", fmt.Sprintf(`^exit code %d\n(?s:.*)%s`, tr.doctor, tr.finding), func() string {
			code, out, _ := runCLI(n.t, "doctor", "-k", "shop", "-s", "nats://"+n.host+n.otherServers, "--context", n.login)
			return fmt.Sprintf("exit code %d\n%s", code, out)
		})
	}
	n.alerts(tr.alerts)

	if fix != nil {
		fix()
	}
	if tr.advised {
		n.followAdvice()
	}
	if !tr.stays {
		n.until("status, after the fix", `^$`, n.status)
		if tr.advised && tr.alerts != "" {
			n.alerts("")
		}
	}

	n.until("history", tr.history, n.history)
	n.until("history --at", "^"+tr.leader+"$", func() string { return n.leaderAt(duringFault) })
	return duringFault
}

func leaderOfBilling(f *status.Fabric) string {
	if i := slices.IndexFunc(f.Elections, func(e status.Election) bool { return e.Name == "billing" }); i >= 0 {
		return string(f.Elections[i].PID)
	}
	return "no such election"
}

func (n *troubleFabric) jetStream() jetstream.JetStream { return jetStreamAt(n.t, n.url("u")) }
