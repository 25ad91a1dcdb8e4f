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
		w := &wrapper{a: &cli.App{}}
		w.a.Opts.TTL, w.a.Opts.TTLGiven = tt.given, tt.given > 0
		if w.asJob(tt.period); w.a.Opts.TTL != tt.want {
			t.Errorf("period %v, --ttl %v: the lease is %v, want %v", tt.period, tt.given, w.a.Opts.TTL, tt.want)
		}
	}
}

func TestLabelMustBeUTF8(t *testing.T) {
	w := &wrapper{a: &cli.App{}, flags: flags{label: "caf\xe9"}, name: "x", argv: []string{os.Args[0]}}
	w.asJob(time.Hour)
	if err := w.check(pflag.NewFlagSet("lead", pflag.ContinueOnError)); exit.Code(err) != exit.Usage || !strings.Contains(err.Error(), "UTF-8") {
		t.Errorf("check = %v, want exit code 2 because of the label", err)
	}
}
