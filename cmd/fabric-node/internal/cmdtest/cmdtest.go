// Package cmdtest has the test helpers that the packages of fabric-node share. It does not link a NATS
// server.
package cmdtest

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"sync"
	"time"
)

// Patience is the timeout of every wait for something that must happen.
const Patience = time.Minute

// An Output collects what is written to it. It is safe for concurrent use.
type Output struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.Write(p)
}

func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.String()
}

// Alive reports whether the process exists and is not a zombie.
func Alive(pid string) bool {
	status, err := os.ReadFile("/proc/" + pid + "/status")
	if errors.Is(err, os.ErrNotExist) {
		_, err := os.Stat("/proc/self/status")
		return err != nil && exec.Command("kill", "-0", pid).Run() == nil
	}
	return err == nil && !bytes.Contains(status, []byte("State:\tZ"))
}

// Exists reports whether there is a file at path.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
