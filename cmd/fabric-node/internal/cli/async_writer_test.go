package cli

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A blockingWriter blocks each write until open lets it through.
type blockingWriter struct {
	open chan struct{}
	bytes.Buffer
}

func (g *blockingWriter) Write(p []byte) (int, error) {
	<-g.open
	return g.Buffer.Write(p)
}

// The asynchronous writer to stderr drops what does not fit and says so. It delays the exit of the process only briefly.
func TestAsyncWriterDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &blockingWriter{open: make(chan struct{})}
		o := newAsyncStderr(g)
		fmt.Fprintln(o, "first")
		synctest.Wait() // it is being written
		line := strings.Repeat("x", 1023) + "\n"
		for range MaxBuffered/len(line) + 2 {
			fmt.Fprint(o, line)
		}
		close(g.open)
		want := "first\n" + strings.Repeat(line, MaxBuffered/len(line)) + "fabric-node: 2 lines dropped: stderr was not read\n"
		if err := o.Close(FlushTime); err != nil || g.String() != want {
			t.Errorf("got %d bytes, %v; want %d", g.Len(), err, len(want))
		}
		if _, err := fmt.Fprintln(o, "late"); err != nil {
			t.Errorf("a line after Close: %v", err)
		}

		g = &blockingWriter{open: make(chan struct{})}
		defer close(g.open)
		o = newAsyncStderr(g)
		fmt.Fprintln(o, "never read")
		began := time.Now()
		if err := o.Close(FlushTime); err == nil || time.Since(began) != FlushTime {
			t.Errorf("Close = %v after %v, want an error after %v", err, time.Since(began), FlushTime)
		}
	})
}
