//go:build unix

package main

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestEveryPeriodFlagsAreChecked(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--attempts=3", "--max-late=1h", "--overlap=queue"} {
		name, _, _ := strings.Cut(flag, "=")
		expect(t, exit.Usage, "cron", "-k", "shop", "--every-period", flag, "@daily", "invoices", "--", "true").stderr("remove " + name)
	}
	expect(t, exit.Usage, "cron", "-k", "shop", "--every-period=false", "--backoff=1s", "@daily", "invoices", "--", "true").stderr("need --attempts")

	expect(t, exit.Usage, "job", "reset", "-k", "shop", "invoices").stderr("--from is missing")
	for _, from := range []string{"yesterday", "-3d", "0s", "24.12.2026", "1:30", "0001-01-01T00:00:00Z"} {
		expect(t, exit.Usage, "job", "reset", "-k", "shop", "invoices", "--from="+from).stderr("use now")
	}
}

// A yearly job is started in the past. Its second period fails, and an operator cancels it, repeats
// it by hand, and then goes back to plain cron.
func TestCronCoversEveryPeriod(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	shop := inShop(t, s.URL())
	shows := func(pattern string) { untilPrinted(t, pattern, "job", "show", "invoices", "-k", "shop", "-s", s.URL()) }
	const (
		cron   = "cron --label invoices --timezone Europe/Berlin @yearly invoices"
		report = `echo "period $FABRIC_CRON_FROM $FABRIC_CRON_DUE"`
		second = "period 2022-01-01T00:00:00+01:00 2023-01-01T00:00:00+01:00"
	)
	host := startInShop(t, s.URL(), cron+" --every-period --backoff 1h", report+`; case $FABRIC_CRON_FROM in 2022-*) exit 3; esac`)
	shows("Covered: +up to ")
	shop(exit.Failed, "job run invoices").stderr("no period to run")
	shop(exit.Usage, "job reset invoices --from 2999-01-01T00:00:00Z").stderr("in the future")
	shop(exit.Usage, "job reset invoices --from 3d").stderr("use --yes")

	shop(exit.OK, "job reset invoices --from 2021-06-01T00:00:00Z --yes").stdout("periods will run", "0 periods be left out")
	host.prints(`period 2021-01-01T00:00:00\+01:00 2022-01-01T00:00:00\+01:00\n(?s:.*)` + regexp.QuoteMeta(second))
	shows(`FROM +TO .*\n.*reset to 2021-06-01T00:00:00Z\n.* ok\n.*exit code 3; retry after 1h`)
	shop(exit.OK, "job reset invoices --from 2024-06-01T00:00:00Z --dry-run").stdout("would reset", "0 periods would run", "2 periods be left out")
	shop(exit.OK, "job reset invoices --from 2021-01-01 --dry-run").
		stdout("the first period would be 2021-01-01 00:00:00 CET to 2022-01-01 00:00:00 CET", "1 period would run")
	shop(exit.OK, "status").stdout("covered to")
	newYear := time.Date(2021, 12, 31, 23, 0, 0, 0, time.UTC).Local().Format(time.Stamp) // as job show prints several bounds
	expect(t, exit.Usage, "job", "reset", "invoices", "-k", "shop", "-s", s.URL(), "--from", newYear).stderr("write the year too")

	shop(exit.OK, "job pause invoices")
	shop(exit.OK, "job cancel invoices").stderr("is left out", "job reset invoices --from 2021-12-31T23:00:00Z")
	shop(exit.OK, "job reset invoices --from 2021-12-31T23:00:00Z --yes -o ndjson").stdout(`"earlier":1,"left_out":0`)
	shop(exit.Failed, "job run invoices").stderr("exit code 3")
	host.stop()
	manual := startInShop(t, s.URL(), "job run invoices --label invoices", report)
	manual.prints(regexp.QuoteMeta(second))
	manual.exits(exit.OK)
	shop(exit.OK, "job resume invoices")

	plain := startInShop(t, s.URL(), cron, report)
	plain.prints(`standing by.*job reset invoices --from now`)
	shows(`(?s)standing by without --every-period.*hosts stand by`)
	shop(exit.OK, "job reset invoices --from now --yes")
	shows(`Time zone: .*\nHost: `) // without Covered in between
	shop(exit.Usage, "job reset invoices --from now --yes").stderr("has no periods")
}

// weekly is a program's own schedule, which the command cannot compute.
type weekly struct{}

func (weekly) Next(t time.Time) time.Time { return election.Every(7 * 24 * time.Hour).Next(t) }

func TestJobResetOfAProgramsSchedule(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	s := natstest.Start(t)
	shop, node := inShop(t, s.URL()), joinShop(t, s.URL(), "web-1")
	hang := func(ctx context.Context, _ *election.Term, _, _ time.Time) error { <-ctx.Done(); return ctx.Err() }
	for name, schedule := range map[string]election.Schedule{"own": weekly{}, "interval": election.Every(time.Millisecond)} {
		go must(election.New(node, election.Config{Name: name})).EachPeriod(t.Context(), schedule, hang)
	}
	untilPrinted(t, "Covered", "job", "show", "own", "-k", "shop", "-s", s.URL())
	untilPrinted(t, "running", "job", "show", "interval", "-k", "shop", "-s", s.URL())

	shop(exit.OK, "job reset own --from 30d --dry-run").stdout("all periods between those times would run")
	shop(exit.Usage, "job reset own --from 2026-12-24 --dry-run").stderr("needs an offset")
	shop(exit.OK, "job reset interval --from 30d --dry-run").stdout("at least 100000 periods would run")
	shop(exit.Failed, "job reset interval --from now --yes").stderr("it is running", "job pause interval")
	shop(exit.OK, "job pause interval").stderr("leave out its period")
	shop(exit.NotFound, "job reset onw --from now").stderr("no job")

	// A time can be copied from the column FROM.
	shop(exit.OK, "job reset own --from 30d --yes")
	untilPrinted(t, "running", "job", "show", "own", "-k", "shop", "-s", s.URL())
	shown := regexp.MustCompile(`(?m)^\w{3} [ \d]\d [\d:]{8}`).FindString(shop(exit.OK, "job show own").out)
	expect(t, exit.OK, "job", "reset", "own", "-k", "shop", "-s", s.URL(), "--dry-run", "--from", shown).stdout("would reset")
}
