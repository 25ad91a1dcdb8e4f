//go:build unix

package tests

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// In these tests one process sends to another while a fault is injected. At the end, checkHistory checks
// that the journals of the two are consistent.

const (
	faultRate        = 50_000 // Reliable messages per second
	faultSyncSenders = 8      // goroutines that send Acked messages
)

// A faultPair is a sender process and a receiver process.
type faultPair struct {
	t                *testing.T
	sender, receiver *roleProcess
	began            time.Time
}

// startFaultPair starts both processes. Each has its own URL, so that a test can put a proxy in between.
func startFaultPair(t *testing.T, senderURL, receiverURL string, tune ...func(*roleConfig)) *faultPair {
	t.Helper()
	dir := t.TempDir()
	// None of the faults is to end a lease.
	p := roleConfig{Lease: 30 * time.Second, Rate: faultRate, SyncSenders: faultSyncSenders}
	for _, f := range tune {
		f(&p)
	}
	l, k := p, p
	l.Role, l.PID, l.URL, l.JournalPath = "receiver", "receiver", receiverURL, filepath.Join(dir, "receiver")
	k.Role, k.PID, k.URL, k.JournalPath = "sender", "sender", senderURL, filepath.Join(dir, "sender")
	d := &faultPair{t: t, receiver: startRole(t, l), sender: startRole(t, k)}
	d.awaitProgress(p.Rate / 2)
	d.began = time.Now()
	return d
}

// awaitProgress waits until n more Reliable messages and 100 more synchronous sends have been acknowledged.
func (d *faultPair) awaitProgress(n int) {
	d.t.Helper()
	calls := d.sender.value("calls")
	d.sender.await("acked", atLeast(d.sender.value("acked")+n))
	d.sender.await("calls", atLeast(calls+100))
}

// check stops both processes and checks their journals. It returns the number of messages of each kind.
func (d *faultPair) check() countsByKind {
	d.t.Helper()
	took := time.Since(d.began)
	sent := d.sender.value("sent")
	d.sender.stopCleanly(roleTimeout)
	d.receiver.stopCleanly(roleTimeout)
	n, err := checkHistory(readJournal(d.t, d.sender.cfg.JournalPath), readJournal(d.t, d.receiver.cfg.JournalPath))
	if err != nil {
		d.t.Error(err)
	}
	if acked := d.sender.value("acked"); acked < sent {
		d.t.Errorf("%d of %d reliable messages were acknowledged", acked, sent)
	}
	d.t.Logf("%d sent reliably in %v, %d a second; one by one: %d acked, %d unknown, %d refused; %d received",
		sent, took, int(float64(sent)/took.Seconds()), d.sender.value("calls"), n["unknown"], n["refused"], n["got"])
	return n
}

// faultRounds returns how often a test repeats its fault: 20 times in the nightly tests, and otherwise the
// usual number.
func faultRounds(usual int) int {
	if natstest.Night() {
		return 20
	}
	return usual
}

// TestFaultServerKilled kills the server, a process, with SIGKILL under load, and starts
// it again.
func TestFaultServerKilled(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.StartProcesses(t, 1)
	d := startFaultPair(t, s.URL(), s.URL())
	for range faultRounds(2) {
		s.Kill(0)
		s.Start(0)
		d.awaitProgress(faultRate)
	}
	if n := d.check(); n["unknown"]+n["refused"] == 0 {
		t.Error("no send was refused or had an unknown outcome, so the fault had no effect")
	}
}

// TestFaultReceiverStopped pauses the receiver for three seconds. Backpressure must hold the sender back,
// and the sender must then resume where it stopped.
func TestFaultReceiverStopped(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	d := startFaultPair(t, s.URL(), s.URL())
	for range faultRounds(1) {
		d.receiver.signal(syscall.SIGSTOP)
		<-time.After(time.Second) // wait for the reports of what was sent before the pause
		before := d.sender.value("sent")
		<-time.After(2 * time.Second)
		// On a busy machine, earlier sends may be reported late.
		if ahead := d.sender.value("sent") - before; ahead > 16_384+faultRate/2 { // the window, of twice the rate
			t.Errorf("%d messages were sent to a paused receiver", ahead)
		}
		d.receiver.signal(syscall.SIGCONT)
		d.awaitProgress(faultRate)
	}
	if n := d.check(); n["unknown"] == 0 {
		t.Error("no outcome was unknown")
	}
}

// TestFaultLinks disrupts the connection of each process to the server in turn.
func TestFaultLinks(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t)
	target := strings.TrimPrefix(s.URL(), "nats://")
	ways := []*natstest.Proxy{natstest.NewProxy(t, target, 1), natstest.NewProxy(t, target, 2)}
	d := startFaultPair(t, "nats://"+ways[0].Addr(), "nats://"+ways[1].Addr())
	for range faultRounds(1) {
		for _, w := range ways {
			for _, fault := range []func(){
				w.Cut,
				func() { w.Cut(); w.Reset() },
				func() { w.CutOneWay(natstest.ToServer) },
				func() { w.CutOneWay(natstest.ToClient) },
				func() { w.CutOneWay(natstest.ToClient); w.Reset() },
				func() { w.Delay(30 * time.Millisecond) },
				func() { w.Lose(0.05) },
				w.Reset,
			} {
				fault()
				<-time.After(200 * time.Millisecond)
				w.Heal()
				d.awaitProgress(2000)
			}
		}
	}
	if n := d.check(); n["unknown"]+n["refused"] == 0 {
		t.Error("no send was refused or had an unknown outcome, so the fault had no effect")
	}
}

// TestFaultMailLeaderKilled kills the server that leads the mail stream, of three, while
// mail flows: nothing that was stored is lost, and nothing is handled twice.
func TestFaultMailLeaderKilled(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.StartProcesses(t, 3)
	d := startFaultPair(t, s.URL(), s.URL(), func(p *roleConfig) {
		p.Rate, p.SyncSenders, p.Mailbox = 0, 4*faultSyncSenders, true
	})
	for range faultRounds(1) {
		leader := s.LeaderOf("fab_t_production_mail")
		s.Kill(leader)
		d.awaitProgress(0)
		s.Start(leader)
		s.WaitReady()
		d.awaitProgress(0)
	}
	if n := d.check(); n["got"] < 300 {
		t.Errorf("%v", n)
	}
}
