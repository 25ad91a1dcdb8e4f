package job

import (
	"regexp"
	"strings"
	"time"
	_ "time/tzdata" // for systems without time zones: containers, Windows

	"github.com/netresearch/go-cron"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// A crontab is a schedule in a time zone.
type crontab struct {
	text   string // the normalized expression
	spec   cron.Schedule
	zone   *time.Location
	hourly bool // it fires in every hour, so it also fires in an hour that repeats when daylight saving time ends
}

var (
	// longNames matches the full names of days and months. The parser knows only their first three letters.
	longNames = regexp.MustCompile(`(?i)\b(monday|tuesday|wednesday|thursday|friday|saturday|sunday|january|february|march|april|june|july|august|september|october|november|december)\b`)
	// jenkinsHash matches the H of Jenkins.
	jenkinsHash = regexp.MustCompile(`(?i)(^|[\s,])H($|[\s,/(])`)
	// lastWeekday matches the 5L of Quartz.
	lastWeekday = regexp.MustCompile(`(?i)^(\d|[a-z]{3})L$`)
)

func parseSchedule(expression, zone string) (crontab, error) {
	location, err := time.LoadLocation(zone)
	switch {
	case zone == "Local":
		return crontab{}, exit.Usagef("--timezone Local may differ between the hosts: name the zone, such as Europe/Berlin")
	case err != nil:
		return crontab{}, exit.Usagef("--timezone %q is unknown: use a name such as Europe/Berlin", zone)
	}
	text := strings.Trim(expression, ` "'`) // systemd units and Windows may pass the quotes on
	fields := strings.Fields(longNames.ReplaceAllStringFunc(text, func(name string) string { return name[:3] }))
	if err := checkUnsupportedSyntax(expression, fields); err != nil {
		return crontab{}, err
	}
	if len(fields) == 2 && fields[0] == "@every" { // the parser knows no days, and hosts should agree on 1d and 24h
		if interval, err := cli.ParseDuration(fields[1]); err == nil {
			fields[1] = interval.String()
		}
	}
	if len(fields) == 5 {
		fields[4] = lastWeekday.ReplaceAllString(fields[4], "$1#L")
	}
	spec, err := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.Extended).Parse(strings.Join(fields, " "))
	if err != nil {
		return crontab{}, exit.Usagef("%q is not a valid schedule: %w", expression, err)
	}
	hourly := fields[0] == "@hourly" || strings.HasPrefix(fields[0], "@every")
	if len(fields) == 5 {
		hourly = fields[1] == "*" || fields[1] == "*/1" || fields[1] == "?" || fields[1] == "0-23"
	}
	c := crontab{strings.Join(fields, " "), spec, location, hourly}
	if c.Next(time.Now()).IsZero() {
		return crontab{}, exit.Usagef("%q matches no future time", expression)
	}
	return c, nil
}

// checkUnsupportedSyntax returns a specific error for syntax that other cron implementations accept and
// this one does not.
func checkUnsupportedSyntax(expression string, fields []string) error {
	free := func(field string) bool { return field == "*" || field == "?" || strings.HasPrefix(field, "*/") }
	switch {
	case strings.Contains(expression, "TZ="):
		return exit.Usagef("%q: give the time zone as --timezone", expression)
	case len(fields) == 1 && fields[0] == "@reboot":
		return exit.Usagef("@reboot differs between hosts: start the command with fabric-node lead")
	case len(fields) > 0 && fields[0][0] == '@':
		return nil
	case len(fields) != 5:
		return exit.Usagef("%q is not a valid schedule: it has %d fields, and needs 5: minute, hour, day, month, weekday; for seconds, write @every 30s", expression, len(fields))
	case jenkinsHash.MatchString(strings.Join(fields, " ")):
		return exit.Usagef("%q: Jenkins's H is not supported: write a number", expression)
	case !free(fields[2]) && !free(fields[4]):
		return exit.Usagef("%q names days of the month and of the week: cron implementations disagree on what that means; use one of them, or MON#1 for the first Monday", expression)
	}
	return nil
}

// String returns the expression with its time zone, in the form that cron libraries read. Hosts compare their schedules
// by this text, so it leaves out the zone of an interval, where it makes no difference.
func (c crontab) String() string {
	if strings.HasPrefix(c.text, "@every") {
		return c.text
	}
	return "CRON_TZ=" + c.zone.String() + " " + c.text
}

// Next returns the first time after t. A wall clock time that repeats when daylight saving time ends counts
// once, unless c is hourly.
func (c crontab) Next(t time.Time) time.Time {
	next := c.spec.Next(t.In(c.zone))
	for !c.hourly && !next.IsZero() && isRepeatedWallTime(next.In(c.zone)) {
		next = c.spec.Next(next)
	}
	return next
}

// isRepeatedWallTime reports whether t is the second occurrence of its wall clock time.
func isRepeatedWallTime(t time.Time) bool {
	change, _ := t.ZoneBounds()
	_, before := change.Add(-time.Second).Zone()
	_, after := t.Zone()
	return !change.IsZero() && t.Sub(change) < time.Duration(before-after)*time.Second
}

// An announcingSchedule prints each of its times once, when package election first asks for it. It does not
// use this host's clock, which may be wrong.
type announcingSchedule struct {
	crontab
	announce      func(next time.Time)
	lastAnnounced time.Time
}

func (s *announcingSchedule) Next(t time.Time) time.Time {
	next := s.crontab.Next(t)
	if next.After(s.lastAnnounced) {
		s.lastAnnounced = next
		s.announce(next)
	}
	return next
}
