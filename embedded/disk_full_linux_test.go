package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/embedded"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// smallDisk mounts a disk on dir that has room for 64 MiB and 400 files.
func smallDisk(t *testing.T, dir string) {
	t.Helper()
	natstest.Check(t, os.MkdirAll(dir, 0o700))
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64m,nr_inodes=400"); err != nil {
		t.Skip("cannot mount a small disk: run as root:", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// fill leaves no byte on the disk of dir, until free is called.
func fill(t *testing.T, dir string) (free func()) {
	t.Helper()
	path := filepath.Join(dir, "filler")
	f := natstest.Must(os.Create(path))(t)
	defer f.Close()
	var err error
	for block := make([]byte, 4096); err == nil; {
		_, err = f.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	return func() { natstest.Check(t, os.Remove(path)) }
}

// fillFiles leaves no room for another file on the disk of dir, until free is called.
func fillFiles(t *testing.T, dir string) (free func()) {
	t.Helper()
	files := filepath.Join(dir, "files")
	err := os.Mkdir(files, 0o700)
	for i := 0; err == nil; i++ {
		err = os.WriteFile(filepath.Join(files, strconv.Itoa(i)), nil, 0o600)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk has room for more files: %v", err)
	}
	return func() { natstest.Check(t, os.RemoveAll(files)) }
}

// A disk is full to the last byte, or has as many files as it can have, and a stream takes no more messages. When there
// is room again, the stream goes on.
func TestRoomAfterAFullDisk(t *testing.T) {
	natstest.Slow(t)
	t.Run("bytes", func(t *testing.T) { testRecoveryFromFullDisk(t, fill) })
	t.Run("files", func(t *testing.T) { testRecoveryFromFullDisk(t, fillFiles) })
}

func testRecoveryFromFullDisk(t *testing.T, fill func(*testing.T, string) func()) {
	dir := t.TempDir()
	smallDisk(t, dir)
	s := start(t, embedded.Config{StoreDir: dir})
	js := natstest.JetStream(t, dial(t, s.ClientURL()))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	publish := func() error {
		_, err := js.Publish(t.Context(), "s", make([]byte, 10_000))
		return err
	}
	free := fill(t, dir)
	for publish() == nil { // the stream's last file may have room
	}
	publish() // takes 5 s, in which the server must not restart itself in vain
	free()
	retry(t, "long after there was room", formationTimeout, func(context.Context) error {
		if err := publish(); err != nil {
			return fmt.Errorf("%w; the server's health: %v", err, s.Health())
		}
		return nil
	})
}

// The disk of one member of a cluster is full to the last byte. The others go on, and so does that member when there is
// room again.
func TestRoomAfterAFullDiskOfAMember(t *testing.T) {
	natstest.Slow(t)
	cfgs := memberConfigs(t)
	smallDisk(t, cfgs[0].StoreDir)
	srvs := startAll(t, cfgs)
	kv := createReplicatedBucket(t, dial(t, urls(srvs)))
	free := fill(t, cfgs[0].StoreDir)
	await := func(healthy bool) {
		t.Helper()
		for limit := time.Now().Add(2 * formationTimeout); (srvs[0].Health() == nil) != healthy; {
			if time.Now().After(limit) {
				t.Fatalf("the member's health is %v, want healthy: %v", srvs[0].Health(), healthy)
			}
			put(t, kv, string(make([]byte, 1000)))
		}
	}
	await(false)
	free()
	await(true)
}
