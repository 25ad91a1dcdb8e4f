package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These tests give recv only paths that they have made. As root, a fault would replace /dev/null.

func TestRecvWritesToSpecialFiles(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	dump := tempFile(t, "dump", "rows")
	prepare := func(t *testing.T, path string) *proc {
		return command(t, "recv", "-k", "shop", "-s", url, "-i", "store", "--to", path, "--count", "2", "-q", "-o", "ndjson")
	}
	// transfer sends both files, and checks that path is still the same node.
	transfer := func(t *testing.T, recv *proc, path string) {
		before := natstest.Must(os.Lstat(path))(t).Mode()
		recv.start()
		untilPrinted(t, `"store"`, "member", "list", "-k", "shop", "-s", url, "-o", "ndjson")
		for range 2 {
			expect(t, exit.OK, "send", "-k", "shop", "-s", url, "store", "--file", dump)
		}
		recv.exits(exit.OK)
		if got := natstest.Must(os.Lstat(path))(t).Mode(); got != before {
			t.Fatalf("the destination has the mode %v, want %v", got, before)
		}
	}

	t.Run("pipe", func(t *testing.T) {
		pipe := openNamedPipe(t)
		recv := prepare(t, pipe.Name())
		transfer(t, recv, pipe.Name())
		if got := natstest.Must(io.ReadAll(pipe))(t); string(got) != "rowsrows" {
			t.Errorf("the pipe has %q, want rowsrows", got)
		}
		contains(t, "the output", recv.log.String(), `"bytes":4`)
	})
	t.Run("device", func(t *testing.T) {
		null := filepath.Join(t.TempDir(), "null")
		if err := unix.Mknod(null, unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))); err != nil {
			t.Skip("cannot make a null device:", err)
		}
		if err := os.WriteFile(null, nil, 0); err != nil {
			t.Skip("cannot use a null device:", err)
		}
		transfer(t, prepare(t, null), null)
	})
	for _, stream := range []string{"stdout", "stderr"} {
		t.Run("link to "+stream, func(t *testing.T) {
			file := natstest.Must(os.Create(filepath.Join(t.TempDir(), stream)))(t)
			defer file.Close()
			link := file.Name() + "-link"
			natstest.Check(t, os.Symlink(file.Name(), link))
			recv := prepare(t, link)
			if stream == "stdout" {
				recv.Stdout = file
			} else {
				recv.Stderr = file
			}

			transfer(t, recv, link)
			if got := natstest.Must(os.ReadFile(file.Name()))(t); string(got) != "rowsrows" {
				t.Errorf("%s has %q, want rowsrows", stream, got)
			}
		})
	}
}

func TestRecvStopsWhileItsPipeIsFull(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	pipe := openNamedPipe(t)
	recv := command(t, "recv", "-k", "shop", "-s", url, "-i", "store", "--to", pipe.Name()).start()
	recv.prints("waiting as")
	dump := tempFile(t, "dump", strings.Repeat("x", 2<<20))
	send := command(t, "send", "-k", "shop", "-s", url, "store", "--file", dump).start()
	natstest.Check(t, pipe.SetReadDeadline(time.Now().Add(patience)))
	natstest.Must(pipe.Read(make([]byte, 1)))(t)

	recv.Process.Signal(syscall.SIGTERM)
	recv.exits(exit.Signal + int(syscall.SIGTERM))
	send.exits(exit.Failed)
}

// openNamedPipe makes a named pipe, and returns the end that reads.
func openNamedPipe(t *testing.T) *os.File {
	path := filepath.Join(t.TempDir(), "pipe")
	natstest.Check(t, unix.Mkfifo(path, 0o600))
	pipe := natstest.Must(os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0))(t)
	t.Cleanup(func() { pipe.Close() })
	return pipe
}

// Ctrl-C ends both sides of a pipeline, and send can see the end of its input before the signal.
func TestInterruptedPipelineReplacesNoFile(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	backup := tempFile(t, "backup", "whole")
	recv := command(t, "recv", "-k", "shop", "-s", url, "-i", "store", "--to", backup).start()
	recv.prints("waiting as")

	ctx, interrupt := context.WithCancel(t.Context())
	input, dump := io.Pipe()
	sent := natstest.Go(func() int {
		return run(ctx, strings.Fields("send -k shop store --file - -s "+url), input, io.Discard, io.Discard)
	})
	natstest.Must(io.WriteString(dump, "half"))(t)
	until(t, "part", func() string { return strings.Join(must(filepath.Glob(backup+".part*")), " ") })

	closed := time.Now()
	dump.Close()
	time.Sleep(20 * time.Millisecond) // the signal is this late
	interrupt()
	delay := time.Since(closed)
	natstest.Await(t, "the end of send", sent)
	if delay >= 100*time.Millisecond {
		t.Skipf("the machine is starved: the signal came %v after the end of the input", delay)
	}

	recv.exits(exit.Failed)
	if got := natstest.Must(os.ReadFile(backup))(t); string(got) != "whole" {
		t.Errorf("the file has %q, want whole", got)
	}
}
