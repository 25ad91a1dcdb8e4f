package embedded_test

import (
	"bytes"
	"log"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// runInOwnNetwork runs the test again in a process with an empty network namespace, where nobody
// can reach its listeners. It returns false in that process, which must then do the test's work.
func runInOwnNetwork(t *testing.T) (hasRun bool) {
	t.Helper()
	const marker = "EMBEDDED_TEST_OWN_NETWORK"
	if os.Getenv(marker) != "" {
		return false
	}

	var out bytes.Buffer
	cmd := exec.CommandContext(testContext(t), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), marker+"=1")
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	if err := cmd.Start(); err != nil {
		t.Skipf("no network namespace: %v", err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v:\n%s", err, &out)
	}
	return true
}

func TestTemporaryStoreBeyondLoopbackWarnsOnce(t *testing.T) {
	if runInOwnNetwork(t) {
		return
	}

	for _, tt := range []struct {
		what string
		cfg  embedded.Config
		want int
	}{
		{"clients", embedded.Config{Addr: ":0", Insecure: true}, 1},
		{"leaf nodes", embedded.Config{Addr: embedded.None, Leafs: ":7422", Insecure: true}, 1},
		{"both", embedded.Config{Addr: ":0", Leafs: ":7422", Insecure: true}, 1},
		{"the file of Init", embedded.Config{Credentials: initFiles(t, "a:4222").Server}, 1},
		{"a store", embedded.Config{Addr: ":0", Insecure: true, StoreDir: t.TempDir()}, 0},
		{"loopback", embedded.Config{}, 0},
		{"a leaf node, which stores nothing", embedded.Config{Addr: ":0", Hub: []string{"127.0.0.1:7422"}, Insecure: true}, 0},
	} {
		var logged bytes.Buffer
		log.SetOutput(&logged) // the process ends with this test
		srv := start(t, tt.cfg)
		natstest.Check(t, srv.Restart(testContext(t)))
		shutdown(t, srv)

		if got := strings.Count(logged.String(), "two leaders; set StoreDir"); got != tt.want {
			t.Errorf("%s: %d warnings, want %d:\n%s", tt.what, got, tt.want, &logged)
		}
	}
}
