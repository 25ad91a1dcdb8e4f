package process

import (
	"testing"
	"time"

	"github.com/spf13/pflag"
)

// An accepted --grace fits into the lease, and leaves room for the sums of timeouts.
func FuzzParseGrace(f *testing.F) {
	for _, grace := range []time.Duration{0, -1, time.Second, time.Minute, 1<<63 - 1} {
		f.Add(int64(grace))
	}
	f.Fuzz(func(t *testing.T, nanoseconds int64) {
		const maxLoss = 2 * time.Second
		text := time.Duration(nanoseconds).String()
		fs := pflag.NewFlagSet("", pflag.ContinueOnError)
		BindGrace(fs, "")
		if err := fs.Set("grace", text); err != nil {
			t.Fatal(err)
		}

		g, err := ParseGrace(fs, time.Second, maxLoss)
		if err != nil {
			return
		}
		if g.Loss < 0 || g.Loss > maxLoss {
			t.Errorf("--grace %s gives %v after a loss, want 0 to %v", text, g.Loss, maxLoss)
		}
		if g.Finish < g.Loss || g.Finish > maxFinishTimeout {
			t.Errorf("--grace %s gives %v to finish, want %v to %v", text, g.Finish, g.Loss, maxFinishTimeout)
		}
	})
}
