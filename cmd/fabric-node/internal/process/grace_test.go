package process

import (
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
		{"", Grace{20 * s, s}, exit.OK},
		{"--grace 0s", Grace{0, 0}, exit.OK},
		{"--grace 1s", Grace{s, s}, exit.OK},
		{"--grace 2s", Grace{2 * s, 2 * s}, exit.OK},
		{"--grace 1m", Grace{60 * s, s}, exit.OK},
		{"--grace 2562047h", Grace{maxFinishTimeout, s}, exit.OK},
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
