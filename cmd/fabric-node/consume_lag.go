package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// tendGroup prints how far a group is behind, or asks it to skip or to retry a message.
func tendGroup(ctx context.Context, a *cli.App, f *consumeFlags, stream string) error {
	if err := cli.CheckNames("group", a.Opts.Group); err != nil {
		return err
	}
	return a.Observe(ctx, func(node *fabric.Node) error {
		ctx, cancel := context.WithTimeout(ctx, a.Opts.Timeout)
		defer cancel()
		var err error
		switch cfg := (consume.Config{Stream: stream, Group: a.Opts.Group}); {
		case f.skip > 0:
			if err = consume.SkipMessage(ctx, node, cfg, f.skip); err == nil {
				a.Note("group %s has skipped message %d; to get it back, replace --skip by --retry", cfg.Group, f.skip)
			}
		case f.retry > 0:
			if err = consume.RetryMessage(ctx, node, cfg, f.retry); err == nil {
				a.Note("group %s tries message %d now; if it was skipped, it comes after later messages of its key", cfg.Group, f.retry)
			}
		default:
			err = printLag(ctx, a, node)
		}
		switch {
		case errors.Is(err, consume.ErrNoGroup) || errors.Is(err, consume.ErrNoStream):
			return &exit.Error{Code: exit.NotFound, Err: err, Hint: groupHint(ctx, node, stream)}
		case errors.Is(err, consume.ErrNoMessage):
			return &exit.Error{Code: exit.NotFound, Err: err, Hint: "without --skip and --retry, this command shows the stuck messages"}
		case errors.Is(err, consume.ErrPending):
			return &exit.Error{Code: exit.Timeout, Err: err, Hint: "the request is kept until a member of this release comes to the message; see: " + a.Command("status")}
		}
		return err
	})
}

// groupHint names the groups that consume a stream.
func groupHint(ctx context.Context, node *fabric.Node, stream string) string {
	var flags []string
	if f, err := status.Read(ctx, status.Config{Node: node}); err == nil {
		for _, s := range f.Streams {
			if s.Name == stream {
				flags = append(flags, "--group "+s.Group)
			}
		}
	}
	if len(flags) == 0 {
		return "name the --group that its members have; see: fabric-node consume --help"
	}
	return "name one of its groups: " + strings.Join(flags, ", ")
}

// printLag prints how far the group is behind.
func printLag(ctx context.Context, a *cli.App, node *fabric.Node) error {
	lag, err := consume.ReadLag(ctx, node, consume.Config{Group: a.Opts.Group})
	if err != nil {
		return err
	}
	if !a.Table() {
		return a.Object(lag)
	}
	more := ""
	if lag.More {
		more = "more than "
	}
	a.Note("messages of %s: group %s has %s%d to do, and has skipped %d", lag.Stream, lag.Group, more, lag.Behind, lag.Skips)
	if len(lag.Partitions) > 0 {
		t := screen.NewTable(">PARTITION", "PID", ">BEHIND", "SINCE", "FIRST KEY", ">SKIPPED", "LAST ONE", "REASON")
		var newest *consume.Skip
		for _, p := range lag.Partitions {
			last, reason := "", ""
			if p.Skip != nil {
				if newest == nil || p.Skip.Sequence > newest.Sequence {
					newest = p.Skip
				}
				last, reason = fmt.Sprint(p.Skip.Sequence), p.Skip.Failure
			}
			t.Add(p.Partition, string(p.PID), p.Behind, localTime(p.Oldest), p.Key, p.Skips, last, reason)
		}
		if err = a.List(t); newest != nil { // the table may have cut the reason
			a.Note("message %d was skipped: %s", newest.Sequence, newest.Failure)
		}
	}
	if err != nil || len(lag.Stuck) == 0 {
		return err
	}
	t := screen.NewTable("STUCK KEY", ">SEQUENCE", ">ATTEMPTS", "SINCE", ">WAITING", "LAST ERROR")
	for _, k := range lag.Stuck {
		if k.Failure == "" {
			k.Failure = "(its handler is running)"
		}
		t.Add(k.Key, k.Sequence, k.Attempts, localTime(k.Since), k.Waiting, k.Failure)
	}
	a.Note("stuck keys: %d", len(lag.Stuck))
	err = a.List(t)
	if k := lag.Stuck[0]; k.Failure != "" { // the table may have cut it
		a.Note("message %d failed with: %s", k.Sequence, k.Failure)
	}
	a.Note("to give a message up, add --skip %d; to try it now, add --retry %[1]d", lag.Stuck[0].Sequence)
	if lag.Blocked > 0 {
		a.Note("other keys wait behind them; if release 0.2.0 has run in this group, replace it, and then: %s", a.Command("repair --level 3"))
	}
	return err
}

// localTime returns a time for a table, or "" if it is zero.
func localTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format(time.DateTime)
}
