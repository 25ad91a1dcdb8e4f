package main

import (
	"context"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A terminal is a pseudo-terminal: programs are given tty, and the test sees what they show.
type terminal struct {
	tty     *os.File
	control *os.File // what is written here is typed; what is read here is shown

	shown output
	ended chan struct{} // closed when nobody has the terminal open any more
}

// openTerminal makes a terminal of 80 columns.
func openTerminal(t *testing.T) *terminal {
	t.Helper()
	control, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("no pseudo-terminals here: %v", err)
	}
	t.Cleanup(func() { control.Close() })
	conn := natstest.Must(control.SyscallConn())(t)
	number := 0
	conn.Control(func(fd uintptr) {
		natstest.Check(t, unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0))
		natstest.Check(t, unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}))
		number = natstest.Must(unix.IoctlGetInt(int(fd), unix.TIOCGPTN))(t)
	})
	tty := natstest.Must(os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0))(t)
	s := &terminal{tty: tty, control: control, ended: make(chan struct{})}
	t.Cleanup(func() { tty.Close() })
	go func() {
		defer close(s.ended)
		io.Copy(&s.shown, control) // ends with an error when the other side is closed
	}()
	return s
}

// start runs a command line that writes to the terminal, and has no input. The channel gets the exit code.
func (s *terminal) start(ctx context.Context, args ...string) <-chan int {
	return natstest.Go(func() int { return run(ctx, args, strings.NewReader(""), s.tty, s.tty) })
}

// String returns what was shown so far.
func (s *terminal) String() string {
	return strings.ReplaceAll(s.shown.String(), "\r\n", "\n")
}

// until waits until the terminal shows text.
func (s *terminal) until(t *testing.T, text string) {
	t.Helper()
	until(t, regexp.QuoteMeta(text), s.String)
}

// close returns everything that was shown.
func (s *terminal) close() string {
	s.tty.Close()
	<-s.ended
	return s.String()
}
