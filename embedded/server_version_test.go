package embedded

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	testedVersion   = testedServerMinor + ".3"
	untestedVersion = "3.15.0"
)

func TestCheckServerVersion(t *testing.T) {
	for version, want := range map[string]bool{
		testedVersion: true, testedServerMinor + ".5-RC.1": true, testedServerMinor + "0.0": false, "2.14.9": false, untestedVersion: false,
	} {
		if err := checkServerVersion(version); (err == nil) != want {
			t.Errorf("checkServerVersion(%q) = %v, want it accepted: %v", version, err, want)
		}
	}
}

func TestUntestedServerIsNotTrusted(t *testing.T) {
	member, unknownLayout := t.TempDir(), t.TempDir()
	natstest.Check(t, os.MkdirAll(filepath.Join(member, "jetstream/$G/streams/S"), 0o700))
	natstest.Check(t, os.MkdirAll(filepath.Join(member, "jetstream/$SYS", metaDir), 0o700))
	natstest.Check(t, os.MkdirAll(filepath.Join(unknownLayout, jetstreamDir), 0o700))
	natstest.Check(t, os.WriteFile(filepath.Join(unknownLayout, jetstreamDir, "data"), []byte("x"), 0o600))
	o := &server.Options{StoreDir: unknownLayout, Cluster: server.ClusterOpts{Port: 1}, CustomClientAuthentication: &authenticator{}}

	for what, use := range map[string]func(version string) error{
		"early elections":           func(v string) error { return Config{Routes: make([]string, 3)}.checkEarlyElections(o, v) },
		"a start on unknown files":  func(v string) error { return checkStore(o, storeContents{}, v) },
		"a migration from a member": func(v string) error { _, err := inspectSource(member, v); return err },
		"the missing streams":       func(v string) error { _, err := missingStreams(member, v); return err },
	} {
		if err := use(testedVersion); err != nil {
			t.Errorf("%s with the tested version: %v", what, err)
		}
		if err := use(untestedVersion); err == nil || !strings.Contains(err.Error(), untestedVersion) {
			t.Errorf("%s with another version: %v, want an error that names it", what, err)
		}
	}
}

func TestUntestedServerBecomesHealthyWithAnUnknownPeerList(t *testing.T) {
	const header = "\x03\x00\x00\x00\x01\x00\x00\x00"
	for _, tt := range []struct {
		list, version string
		healthy       bool
	}{
		{header + peerID("self"), testedVersion, true},
		{header + peerID("peer"), testedVersion, false},
		{header + peerID("peer"), untestedVersion, false},
		{"another format", testedVersion, false},
		{"another format", untestedVersion, true},
	} {
		dir := t.TempDir()
		natstest.Check(t, os.WriteFile(filepath.Join(dir, peerListName), []byte(tt.list), 0o600))
		if err := checkVoter(dir, "self", []string{"peer"}, tt.version); (err == nil) != tt.healthy {
			t.Errorf("the list %q with %s: %v, want healthy: %v", tt.list, tt.version, err, tt.healthy)
		}
	}
}
