package process

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

func TestParseGrace(t *testing.T) {
	const s = time.Second
	for _, tt := range []struct {
		args string
		want Grace
		code int
	}{
		{"", Grace{Finish: 20 * s, Loss: s, SkipIdle: true}, exit.OK},
		{"--grace 0s", Grace{Finish: 0, Loss: 0}, exit.OK},
		{"--grace 1s", Grace{Finish: s, Loss: s}, exit.OK},
		{"--grace 2s", Grace{Finish: 2 * s, Loss: 2 * s}, exit.OK},
		{"--grace 1m", Grace{Finish: 60 * s, Loss: s}, exit.OK},
		{"--grace 2562047h", Grace{Finish: maxFinishTimeout, Loss: s}, exit.OK},
		{"--grace -1s", Grace{}, exit.Usage},
	} {
		fs := pflag.NewFlagSet("lead", pflag.ContinueOnError)
		BindGrace(fs, "")
		if err := fs.Parse(strings.Fields(tt.args)); err != nil {
			t.Fatal(err)
		}
		if got, err := ParseGrace(fs, s, 2*s); got != tt.want || exit.Code(err) != tt.code {
			t.Errorf("%q: got %v, %v; want %v and exit code %d", tt.args, got, err, tt.want, tt.code)
		}
	}
}

func TestStopSignalNames(t *testing.T) {
	for name, valid := range map[string]bool{
		"TERM": true, "sigquit": true, "WINCH": true,
		"KILL": false, "STOP": false, "CONT": false, "0": false, "15": false, "": false,
	} {
		want := valid && runtime.GOOS != "windows"
		if err := new(stopSignalFlag).Set(name); (err == nil) != want {
			t.Errorf("--stop-signal %q: got %v, want it accepted: %t", name, err, want)
		}
	}
}
