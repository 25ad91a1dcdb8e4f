//go:build unix

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// systemd has nothing to say about the units. It reports an unknown setting only as a warning, so any output fails the test.
func TestUnitsPassSystemdAnalyze(t *testing.T) {
	natstest.Slow(t)
	analyze := natstest.Program(t, "systemd-analyze", "install systemd")
	dir, args := t.TempDir(), []string{"verify", "--man=no", "--recursive-errors=no"}
	program := natstest.Must(exec.LookPath("fabric-node"))(t)
	for _, path := range natstest.Must(filepath.Glob(filepath.Join(deployDir, "systemd", "*.service")))(t) {
		// systemd looks for a program only in the system's directories.
		text := strings.ReplaceAll(string(must(os.ReadFile(path))), "ExecStart=fabric-node", "ExecStart="+program)
		unit := filepath.Join(dir, strings.Replace(filepath.Base(path), "@", "@billing", 1))
		natstest.Check(t, os.WriteFile(unit, []byte(text), 0o644))
		args = append(args, unit)
	}
	if out, err := exec.Command(analyze, args...).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("systemd-analyze %q: %v\n%s", args, err, out)
	}
}

// A variable that the user has not set must not give a flag that fabric-node refuses.
func TestUnitsStartWithTheirDefaults(t *testing.T) {
	for _, path := range natstest.Must(filepath.Glob(filepath.Join(deployDir, "systemd", "*.service")))(t) {
		text := string(must(os.ReadFile(path)))
		defaults := map[string]string{}
		for _, m := range regexp.MustCompile(`(?m)^Environment=(\w+)=(.*)$`).FindAllStringSubmatch(text, -1) {
			defaults[m[1]] = m[2]
		}

		var args []string
		line := regexp.MustCompile(`(?m)^ExecStart=fabric-node (.*)$`).FindStringSubmatch(text)[1]
		for word := range strings.FieldsSeq(strings.ReplaceAll(line, "$OPTIONS", "")) {
			args = append(args, os.Expand(word, func(name string) string { return defaults[name] }))
		}

		if got := checkOnly(t, args...); got != "" {
			t.Errorf("%s runs %q, which is refused: %s", filepath.Base(path), args, got)
		}
	}
}

// SIGHUP stops a wrapper with a status that systemd counts as a success.
func TestUnitsRestartAfterSIGHUP(t *testing.T) {
	for _, unit := range []string{leadUnit, cronUnit, memberUnit, webUnit} {
		contains(t, unit, readDeployFile(t, unit), "\nRestart=always\n")
	}
}

// These defaults of systemd do not suit a user's program. TestSystemdHosts checks the effects.
func TestTemplatesOverrideDefaultsOfSystemd(t *testing.T) {
	for _, unit := range []string{leadUnit, cronUnit} {
		text := readDeployFile(t, unit)
		for _, setting := range []string{"OOMPolicy=continue", "User=root", "SyslogIdentifier=%i"} {
			contains(t, unit, text, "\n"+setting+"\n")
		}
		if strings.Contains(text, "RestartPreventExitStatus") {
			t.Errorf("%s excludes exit codes from a restart, but a crash of the Go runtime exits like a usage error", unit)
		}
	}
}

// A Job that Kubernetes makes up after the period would take the place of the next run.
func TestCronJobStartsWithinItsPeriod(t *testing.T) {
	m := regexp.MustCompile(`(?s)\n  startingDeadlineSeconds: (\d+)\n.*"--once", "(\w+)"`).FindStringSubmatch(readDeployFile(t, cronJobManifest))
	if m == nil {
		t.Fatalf("%s has no starting deadline, or no period", cronJobManifest)
	}
	deadline, period := must(time.ParseDuration(m[1]+"s")), must(time.ParseDuration(m[2]))
	if deadline >= period {
		t.Errorf("the starting deadline is %v, want less than the period of %v", deadline, period)
	}
}

// A supervisor leaves the stopping of the user's program to fabric-node, and waits for longer than that takes,
// also if a silent server then delays the release by a lease.
func TestDeployedStopTimeouts(t *testing.T) {
	timeout := regexp.MustCompile(`(?:TimeoutStopSec=|terminationGracePeriodSeconds: )(\d+)(min)?`)
	for _, file := range []string{leadUnit, cronUnit, workerManifest, cronJobManifest} {
		text := readDeployFile(t, file)
		m := timeout.FindStringSubmatch(text)
		if m == nil {
			t.Fatalf("%s has no stop timeout", file)
		}
		got := must(time.ParseDuration(m[1] + map[string]string{"": "s", "min": "m"}[m[2]]))
		if want := process.DefaultFinishTimeout + kv.ReplicatedLease + 5*time.Second; got < want {
			t.Errorf("%s waits %v for a stop, want at least %v", file, got, want)
		}
		if strings.HasSuffix(file, ".service") {
			contains(t, file, text, "\nKillMode=mixed\n")
		}
	}
}
