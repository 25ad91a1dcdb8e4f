package tests

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// hostTimeout limits a boot, a shutdown and a command on a systemdHost.
const hostTimeout = 2 * time.Minute

// debianImage returns the root directory of a minimal Debian with systemd. All hosts of a run copy
// it from the temporary home, because installing it takes minutes.
func debianImage(t *testing.T) string {
	t.Helper()
	image := filepath.Join(must(os.UserCacheDir()), "debian-bookworm")
	if _, err := os.Stat(image); err == nil {
		return image
	}

	natstest.Check(t, os.MkdirAll(filepath.Dir(image), 0o700))
	unfinished := image + "-" + rand.Text()
	run(t, "debootstrap", "--variant=minbase", "--include=systemd,systemd-sysv,dbus,libnss-systemd,cron", "bookworm", unfinished)
	natstest.Check(t, os.Rename(unfinished, image))
	return image
}

// buildDeb builds the package of a source tree as a release does, but only for this machine.
func buildDeb(t *testing.T, source string) (path string) {
	t.Helper()
	dir := t.TempDir()
	config := string(must(os.ReadFile(filepath.Join(source, ".goreleaser.yaml"))))
	config = regexp.MustCompile(`goos: \[.*\]\n +goarch: \[.*\]`).ReplaceAllString(config, "targets: [linux_"+runtime.GOARCH+"]")
	nodetest.Write(t, filepath.Join(dir, "config.yaml"), []byte(config+"dist: "+filepath.Join(dir, "dist")+"\n"))

	cmd := exec.Command("goreleaser", "release", "--snapshot", "--skip=archive", "--config", filepath.Join(dir, "config.yaml"))
	cmd.Dir = source
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("goreleaser in %s: %v\n%s", source, err, out)
	}
	return must(filepath.Glob(filepath.Join(dir, "dist", "*.deb")))[0]
}

// A systemdHost is a container that boots systemd, in a network namespace of its own.
type systemdHost struct {
	t         *testing.T
	name      string // its host name
	id        string // the name of its network namespace and control group
	dir       string // its root directory
	container *childProcess
}

// newSystemdHost boots a copy of debianImage.
func newSystemdHost(t *testing.T, name string) *systemdHost {
	t.Helper()
	h := &systemdHost{t: t, name: name, id: "natsfabric-" + rand.Text()[:8], dir: filepath.Join(t.TempDir(), name)}
	run(t, "cp", "-a", debianImage(t), h.dir)
	h.writeFile("/etc/hostname", name+"\n")
	h.writeFile("/etc/machine-id", "")
	h.writeFile("/etc/resolv.conf", "")

	run(t, "ip", "netns", "add", h.id)
	t.Cleanup(func() { run(t, "ip", "netns", "delete", h.id) })
	run(t, "ip", "-n", h.id, "link", "set", "lo", "up")
	h.boot()
	return h
}

// connectHosts puts two hosts on a private network, on which they know each other by name.
func connectHosts(t *testing.T, a, b *systemdHost) {
	t.Helper()
	run(t, "ip", "-n", a.id, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", b.id)
	for i, h := range []*systemdHost{a, b} {
		run(t, "ip", "-n", h.id, "address", "add", fmt.Sprintf("192.0.2.%d/24", i+1), "dev", "eth0")
		run(t, "ip", "-n", h.id, "link", "set", "eth0", "up")
		h.writeFile("/etc/hosts", fmt.Sprintf("127.0.0.1 localhost\n192.0.2.1 %s\n192.0.2.2 %s\n", a.name, b.name))
	}
}

func (h *systemdHost) boot() {
	h.t.Helper()
	script := `exec systemd-nspawn "$@"`
	args := []string{
		"--boot", "--register=no", "--console=passive", "--resolv-conf=off", "--link-journal=no",
		"--directory", h.dir, "--machine", h.id, "--network-namespace-path", "/run/netns/" + h.id,
	}

	// Each container needs a control group of its own. If this machine runs systemd, that creates it.
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		args = append(args, "--keep-unit")
		for _, group := range h.createControlGroups() {
			script = "echo $$ >" + group + "/cgroup.procs && " + script
		}
	}

	h.container = spawn(h.t, h.name, exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...), func([]byte) {})
	h.t.Cleanup(h.shutDown)
	h.await("systemctl is-system-running | grep -E 'running|degraded'")
}

// createControlGroups creates a group below this process's own, in each hierarchy that systemd uses
// to track processes.
func (h *systemdHost) createControlGroups() (groups []string) {
	mounts := map[string][]string{"": {"/sys/fs/cgroup", "/sys/fs/cgroup/unified"}, "name=systemd": {"/sys/fs/cgroup/systemd"}}
	for line := range strings.FieldsSeq(string(must(os.ReadFile("/proc/self/cgroup")))) {
		fields := strings.SplitN(line, ":", 3) // the hierarchy's number, its name, and our group
		for _, mount := range mounts[fields[1]] {
			if _, err := os.Stat(filepath.Join(mount, "cgroup.procs")); err != nil {
				continue
			}
			group := natstest.Must(os.MkdirTemp(filepath.Join(mount, fields[2]), h.id))(h.t)
			h.t.Cleanup(func() { run(h.t, "find", group, "-type", "d", "-delete") })
			groups = append(groups, group)
		}
	}
	return groups
}

// shutDown powers the host off in an orderly way, unless it is off.
func (h *systemdHost) shutDown() {
	if h.container == nil {
		return
	}
	if h.t.Failed() {
		journal, _ := h.try("journalctl -n 60 -u 'fabric-*'")
		h.t.Logf("the journal of %s:\n%s", h.name, journal)
	}
	natstest.Check(h.t, h.container.cmd.Process.Signal(syscall.SIGTERM))
	h.container.awaitExit(hostTimeout)
	h.container = nil
}

func (h *systemdHost) reboot() {
	h.t.Helper()
	h.shutDown()
	h.boot()
}

// initPID returns the ID that the host's systemd has on this machine. While systemd-nspawn sets the
// container up, it has other children, which are not inside it yet.
func (h *systemdHost) initPID() (string, error) {
	pid, err := exec.Command("pgrep", "-x", "-P", strconv.Itoa(h.container.cmd.Process.Pid), "systemd").Output()
	if err != nil {
		return "", fmt.Errorf("systemd is not running: %w", err)
	}
	return strings.TrimSpace(string(pid)), nil
}

// try runs a script as root on the host. The script stops at its first failing command.
func (h *systemdHost) try(script string) (output string, err error) {
	pid, err := h.initPID()
	if err != nil {
		return "", err
	}

	// The test's own context has ended when the cleanup reads the journal.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(h.t.Context()), hostTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", "--target", pid, "--all", "--root", "bash", "-ec", "cd\n"+script)
	cmd.Env = []string{"HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"}
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run is try for a script that must succeed.
func (h *systemdHost) run(script string) (output string) {
	h.t.Helper()
	output, err := h.try(script)
	if err != nil {
		h.t.Fatalf("%s: %s\n%v\n%s", h.name, script, err, output)
	}
	return output
}

// await repeats a script until it succeeds.
func (h *systemdHost) await(script string) {
	h.t.Helper()
	for deadline := time.Now().Add(hostTimeout); time.Now().Before(deadline); time.Sleep(500 * time.Millisecond) {
		if _, err := h.try(script); err == nil {
			return
		}
	}
	h.run(script)
}

func (h *systemdHost) writeFile(path, text string) {
	h.t.Helper()
	natstest.Check(h.t, os.WriteFile(filepath.Join(h.dir, path), []byte(text), 0o644))
}

// upload copies a file or directory of this machine to the host, with its mode, and with root as owner.
func (h *systemdHost) upload(from, to string) {
	h.t.Helper()
	run(h.t, "cp", "-r", from, filepath.Join(h.dir, to))
}

func (h *systemdHost) installDeb(deb string) {
	h.t.Helper()
	h.upload(deb, "/root/fabric-node.deb")
	h.run("dpkg -i fabric-node.deb")
}
