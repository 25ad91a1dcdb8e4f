package main

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// A stream that ends before its announced size fails, and leaves nothing in the way of a retry.
func TestFragmentIsRefused(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		const whole = "all rows"
		f := fabrictest.New(t)
		store, sender := f.Join("store"), f.Join("sender")
		dir := t.TempDir()
		ended := make(chan error, 1)
		go func() { ended <- receive(t.Context(), store, "store", dir) }()
		t.Cleanup(func() { <-ended })

		transfer := func(data string) error {
			out, err := sender.OpenStream(t.Context(), "store", "dump", int64(len(whole)))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(out, data); err != nil {
				t.Fatal(err)
			}
			return out.Close()
		}

		if err := transfer(whole[:3]); err == nil {
			t.Error("sending a fragment = nil, want an error")
		}
		time.Sleep(time.Second) // the sender fails first, and the receiver cleans up afterwards
		if files, _ := os.ReadDir(dir); len(files) > 0 {
			t.Errorf("the fragment has left %v, want no files", files)
		}

		if err := transfer(whole); err != nil {
			t.Errorf("sending the whole file = %v, want nil", err)
		}
		if got, _ := os.ReadFile(filepath.Join(dir, "dump")); string(got) != whole {
			t.Errorf("the file has %q, want %q", got, whole)
		}
	})
}
