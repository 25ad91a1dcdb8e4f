package tests

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

var diskFaults = []fault{
	{kind: "disk-full", elects: true, begin: (*nemesis).fillDisk, needs: func(nm *nemesis) error {
		return nodetest.ErrorUnless(nm.disks.small != "", "cannot mount a tmpfs")
	}},
	{kind: "power-cut", onlyIfNamed: true, elects: true, begin: (*nemesis).cutPower, needs: func(nm *nemesis) error {
		return nodetest.ErrorUnless(len(nm.disks.powered) > 0, "needs root")
	}},
	{kind: "flip-bit", onlyIfNamed: true, elects: true, begin: func(nm *nemesis) func() { return nm.flip(nm.anyBit) }},
	{kind: "flip-claim", onlyIfNamed: true, elects: true, begin: func(nm *nemesis) func() { return nm.flip(nm.bitOfAClaim) }},
}

// nemesisDisks are the disks of the three servers.
type nemesisDisks struct {
	stores  [3]string       // the directories of JetStream
	small   string          // the directory of the first server, if it has a small disk of its own
	powered []*powerCutDisk // one for each server, if the power is to be cut
}

// corruptServer is the server whose bits flip. It is always the same one, so that the damage stays on a minority.
const corruptServer = 2

// disk gives a server the disk that the faults need, if this machine allows it.
func (nm *nemesis) disk(server int, dir string) {
	nm.disks.stores[server] = filepath.Join(dir, "jetstream")
	switch {
	case faultIsNamed("power-cut") && os.Getuid() == 0:
		nm.disks.powered = append(nm.disks.powered, newPowerCutDisk(nm.t, nm.disks.stores[server]))
	case server == 0 && *nemesisFor > 0:
		if unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64m") != nil {
			return // the fault is reported as not done
		}
		nm.disks.small = dir
		nm.t.Cleanup(func() {
			if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
				nm.t.Errorf("unmount %s: %v", dir, err)
			}
		})
	}
}

// fillDisk leaves no room on a server's disk.
func (nm *nemesis) fillDisk() func() {
	path := filepath.Join(nm.disks.small, "filler")
	f := natstest.Must(os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600))(nm.t)
	defer f.Close()
	var err error
	for block := make([]byte, 64<<10); err == nil; {
		_, err = f.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		nm.t.Fatalf("the disk is not full: %v", err)
	}
	return func() {
		natstest.Check(nm.t, os.Remove(path))
		nm.c.Kill(0) // JetStream is off until the server starts again
		nm.restartServers(0)
	}
}

// cutPower ends all servers at one moment, and their disks lose what was not synced. The members go on.
func (nm *nemesis) cutPower() func() {
	for i := range 3 {
		nm.c.Pause(i) // no server may see that its disk fails
	}
	for i, d := range nm.disks.powered {
		d.cut()
		nm.c.Kill(i)
		d.restore()
	}
	return func() {
		nm.restartServers(0, 1, 2)
		nm.awaitHolders() // so that there is something to lose at the next cut
	}
}

// flip ends corruptServer, and flips the bit that choose returns. The server starts again and becomes the
// leader of the bucket, so that the members see its copy.
func (nm *nemesis) flip(choose func() (path string, at int)) func() {
	if nm.rng.IntN(3) == 0 {
		nm.c.Kill(corruptServer)
	} else {
		nm.c.Stop(corruptServer) // a clean stop compacts the Raft log, so the server cannot repair the stream from it
	}
	path, at := choose()
	flipBit(nm.t, path, at, nm.rng.IntN(8))
	nm.t.Logf("    a bit of byte %d in %s", at, strings.TrimPrefix(path, nm.disks.stores[corruptServer]))
	return func() {
		nm.restartOrEmpty(corruptServer)
		makeLeader(nm.t, nm.c, corruptServer)
	}
}

func flipBit(t *testing.T, path string, at, bit int) {
	t.Helper()
	data := natstest.Must(os.ReadFile(path))(t)
	data[at] ^= 1 << bit
	nodetest.Write(t, path, data)
}

// makeLeader has the leaders of the bucket step down until server leads it.
func makeLeader(t *testing.T, c *natstest.Cluster, server int) {
	t.Helper()
	for ctx := natstest.Within(t, nodetest.WaitTimeout); c.LeaderOf(nodetest.Bucket) != server; c.StepDown(nodetest.Bucket) {
		if ctx.Err() != nil {
			t.Fatalf("server %d does not become the leader of the bucket", server)
		}
	}
}

// restartOrEmpty starts a server. If the server refuses its store or stays unhealthy, it starts again with an empty
// store, as an operator would have it do.
func (nm *nemesis) restartOrEmpty(server int) {
	ctx := natstest.Within(nm.t, 20*time.Second)
	started := nm.c.TryStart(server) == nil
	for started && ctx.Err() == nil && !nm.c.Healthy(server) {
		pause.For(ctx, 100*time.Millisecond)
	}
	if !started || ctx.Err() != nil {
		nm.t.Logf("    the server does not come back: it gets an empty store")
		nm.c.Kill(server)
		entries, err := os.ReadDir(nm.disks.stores[server])
		for _, e := range entries {
			err = errors.Join(err, os.RemoveAll(filepath.Join(nm.disks.stores[server], e.Name())))
		}
		natstest.Check(nm.t, err)
		nm.c.Start(server)
	}
	nm.c.WaitReady()
}

// anyBit chooses any byte of any file of corruptServer: of streams, of Raft's logs and of their snapshots.
func (nm *nemesis) anyBit() (path string, at int) {
	var paths []string
	var sizes []int
	err := filepath.WalkDir(nm.disks.stores[corruptServer], func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil && info.Size() > 0 {
			paths, sizes = append(paths, path), append(sizes, int(info.Size()))
		}
		return err
	})
	if err != nil || len(paths) == 0 {
		nm.t.Fatalf("the store has %d files: %v", len(paths), err)
	}
	i := nm.rng.IntN(len(paths))
	return paths[i], nm.rng.IntN(sizes[i])
}

// bitOfAClaim chooses a byte of the newest record that says who holds something. Most bytes of a store belong to
// records that were replaced, so chance alone seldom hits one.
func (nm *nemesis) bitOfAClaim() (path string, at int) {
	keys := []string{"c.e.x", "c.p." + string(nm.pickMember().pid), "c.r.members", "v.g." + nemesisGroup, "o." + nemesisGroup + ".0", "b"}
	key := keys[nm.rng.IntN(len(keys))]
	if path, at = newestRecord(nm.t, nm.disks.stores[corruptServer], key); path == "" { // an earlier flip has cost the server this record
		return nm.anyBit()
	}
	nm.t.Logf("    in the record %s", key)
	return path, at + nm.rng.IntN(30)
}

// newestRecord returns where the newest record of a key begins in the store of a server. path is empty if there is none.
func newestRecord(t *testing.T, store, key string) (path string, at int) {
	t.Helper()
	paths := natstest.Must(filepath.Glob(filepath.Join(store, "*", "streams", nodetest.Bucket, "msgs", "*.blk")))(t)
	slices.SortFunc(paths, func(a, b string) int { return cmp.Or(len(b)-len(a), strings.Compare(b, a)) }) // the highest number first
	for _, path := range paths {
		data := natstest.Must(os.ReadFile(path))(t)
		if at := bytes.LastIndex(data, []byte(`{"key":"`+key+`"`)); at >= 0 {
			return path, at
		}
	}
	return "", 0
}

// TestFlippedClaim aims at the worst case, which the nemesis seldom meets: one bit of the claim of a leader flips on one
// of three servers. That server drops the record after a crash, and later leads the bucket. A new candidate then leads
// at once, as if somebody had removed the claim. The first leader must stop when it hears of that, and tokens must rise.
func TestFlippedClaim(t *testing.T) {
	natstest.Campaign(t)
	var store string
	c := natstest.StartSetup(t, 3, natstest.Setup{SyncAlways: true, Disk: func(server int, dir string) {
		if server == corruptServer {
			store = filepath.Join(dir, "jetstream")
		}
	}})
	lead := func(pid fabric.PID) *election.Term {
		n := nodetest.Join(t, strings.Join(c.URLs()[:corruptServer], ","), pid, nodetest.WithLease(20*time.Second))
		return nodetest.Campaign(t, natstest.Must(election.New(n, election.Config{Name: "x"}))(t))
	}
	first := lead("a")
	c.WaitReady()
	c.Stop(corruptServer) // the claim leaves its Raft log
	c.Start(corruptServer)
	c.WaitReady()
	pause.For(t.Context(), 9*time.Second) // a renewal follows
	c.Kill(corruptServer)
	path, at := newestRecord(t, store, "c.e.x")
	flipBit(t, path, at, 0)
	c.Start(corruptServer)
	c.WaitReady()
	if !first.Valid() {
		t.Fatalf("the term has ended before the damaged copy was used: %v", context.Cause(first.Context()))
	}
	makeLeader(t, c, corruptServer)

	second := lead("b")
	began, both := time.Now(), first.Valid()
	natstest.AwaitWithin(t, 10*time.Second, "the first of two leaders to stop", first.Context().Done())
	t.Logf("two led: %t; the first stopped after %v: %v", both, time.Since(began), context.Cause(first.Context()))
	if second.Token() <= first.Token() {
		t.Errorf("token %d follows token %d", second.Token(), first.Token())
	}
}
