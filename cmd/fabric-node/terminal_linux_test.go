package main

import (
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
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
	conn, err := control.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	number := 0
	conn.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err != nil {
			return
		}
		if err = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}); err != nil {
			return
		}
		number, err = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
	})
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	s := &terminal{tty: tty, control: control, ended: make(chan struct{})}
	t.Cleanup(func() { tty.Close() })
	go func() {
		defer close(s.ended)
		io.Copy(&s.shown, control) // ends with an error when the other side is closed
	}()
	return s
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
