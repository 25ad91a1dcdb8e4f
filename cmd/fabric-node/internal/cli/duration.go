package cli

import (
	"errors"
	"math"
	"regexp"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

var (
	daysPattern = regexp.MustCompile(`^([-+]?)([\d.]+)d([\d.].*)?$`)
	errDuration = errors.New(`not a duration; write it as "5s", "1m30s" or "7d"`)
)

// ParseDuration is [time.ParseDuration], but also accepts days of 24 hours, as in "7d" and "1d12h".
func ParseDuration(text string) (time.Duration, error) {
	m := daysPattern.FindStringSubmatch(text)
	if m == nil {
		m = []string{text, "", "0", text}
	}
	hours, err := time.ParseDuration(m[2] + "h")
	var rest time.Duration
	if err == nil && (m[3] != "" || text == "") {
		rest, err = time.ParseDuration(m[3])
	}
	if err != nil || hours > (math.MaxInt64-max(rest, 0))/24 {
		return 0, errDuration
	}
	if m[1] == "-" {
		return -24*hours - rest, nil
	}
	return 24*hours + rest, nil
}

// withDays is the value of a duration flag that accepts days.
type withDays struct{ pflag.Value }

// acceptsDays is implemented by the values of duration flags that parse days themselves.
type acceptsDays interface{ AcceptsDays() }

func (withDays) AcceptsDays() {}

func (wd withDays) Set(text string) error {
	d, err := ParseDuration(text)
	if err != nil {
		return err
	}
	return wd.Value.Set(d.String())
}

// AllowDays makes every duration flag of cmd and its subcommands accept days, as [ParseDuration] does.
func AllowDays(cmd *cobra.Command) {
	for _, fs := range []*pflag.FlagSet{cmd.Flags(), cmd.PersistentFlags()} {
		fs.VisitAll(func(f *pflag.Flag) {
			if _, done := f.Value.(acceptsDays); !done && f.Value.Type() == "duration" {
				f.Value = withDays{f.Value}
			}
		})
	}
	for _, sub := range cmd.Commands() {
		AllowDays(sub)
	}
}
