package job

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
)

// A job has the lease that outlasts an outage, however short its period is, unless --ttl says otherwise.
func TestLeaseOfAJob(t *testing.T) {
	for _, tt := range []struct{ period, given, want time.Duration }{
		{12 * time.Hour, 0, election.JobLease}, {time.Minute, 0, election.JobLease}, {12 * time.Hour, time.Second, time.Second},
	} {
		s := &supervisor{app: &cli.App{}}
		s.app.Opts.TTL, s.app.Opts.TTLGiven = tt.given, tt.given > 0
		if s.useJobDefaults(tt.period); s.app.Opts.TTL != tt.want {
			t.Errorf("period %v, --ttl %v: the lease is %v, want %v", tt.period, tt.given, s.app.Opts.TTL, tt.want)
		}
	}
}

func TestLabelMustBeUTF8(t *testing.T) {
	s := &supervisor{app: &cli.App{}, label: "caf\xe9", name: "x", argv: []string{os.Args[0]}}
	s.useJobDefaults(time.Hour)
	if err := s.checkFlags(pflag.NewFlagSet("lead", pflag.ContinueOnError)); exit.Code(err) != exit.Usage || !strings.Contains(err.Error(), "UTF-8") {
		t.Errorf("check = %v, want exit code 2 because of the label", err)
	}
}

func TestMayBeTypoOf(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"shpo", "shop"}: true, {"pr0duction", "production"}: true, {"rp-101", "pr-101"}: true,
		{"shop", "shop"}: false, {"pr-102", "pr-101"}: false, {"pr-12", "pr-21"}: false, {"pr-100", "pr-10"}: false,
	} {
		if got := mayBeTypoOf(pair[0], pair[1]); got != want {
			t.Errorf("mayBeTypoOf(%q) = %t, want %t", pair, got, want)
		}
	}
}
