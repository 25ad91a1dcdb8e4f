package pipe

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
)

// Commands run in the background, so a release or the program's exit could overtake them. This file
// has the rule that prevents it: a command that stores, answers or sends gets a limited time to
// finish, and is reported on stderr if it fails while the member leaves.

var errLastLinesTimeout = fmt.Errorf("the program has stopped reading, and the command did not finish within --timeout: %w", context.DeadlineExceeded)

// A programInput is the pipe from which the program reads its events. Once that is broken, the node
// rejects messages. It would otherwise acknowledge and drop them while the last lines finish.
type programInput struct {
	pipe io.Writer
	node *fabric.Node
}

func (in programInput) Write(events []byte) (int, error) {
	n, err := in.pipe.Write(events)
	if err != nil {
		inside.Host(in.node).CloseInbox()
	}
	return n, err
}

// outlivesProgram reports whether cmd must finish even if nobody reads its result. A request need
// not, because the wait for its reply would keep the PID from a restarted program.
func (cmd *command) outlivesProgram() bool {
	switch cmd.Op {
	case "send", "broadcast", "publish", "put", opReply, opDone:
		return true
	}
	return false
}

// lastLinesTimeout is how long a release waits for earlier puts, and how long lines are still read
// from a program that has stopped reading. It is short, because a successor waits too, resign has
// only --timeout, and a child must exit within --grace.
func (b *bridge) lastLinesTimeout() time.Duration {
	return min(time.Second, b.app.Opts.Timeout/4, b.grace.Finish/4)
}

// awaitPuts delays a release until the role's earlier puts have finished. work is the context of
// the term or of OnRevoke. The wait ends at once if the lease is about to expire.
func (b *bridge) awaitPuts(work context.Context, active *activeRole) {
	ctx, cancel := context.WithTimeout(fabric.Held(work), b.lastLinesTimeout())
	defer cancel()
	b.queues.await(ctx, stateQueuePrefix+active.queueName())
}

// abandonResults is called once, if the program has stopped reading. It cancels the commands that
// matter only for their result, and starts the time for the program's last lines.
func (b *bridge) abandonResults() {
	b.cancelResults()
	time.AfterFunc(b.lastLinesTimeout(), func() { close(b.lastLinesOverdue) })
}

// finishCommands waits for the program's last lines, and refuses later ones. The member must have
// left its roles, so that it attracts no requests and delays no successor meanwhile.
func (b *bridge) finishCommands(stoppedReading bool) {
	if stoppedReading {
		timer := time.AfterFunc(b.app.Opts.Timeout, func() { b.cancelCommands(errLastLinesTimeout) })
		defer timer.Stop()

		// The write of an event can fail before the program's last lines have been read.
		select {
		case <-b.programGone:
		case <-b.lastLinesOverdue:
		}
	}

	b.awaitAnswers()
	b.queues.close()
	b.cancelCommands(nil)
}

// awaitAnswers waits up to --timeout for the program to answer the messages that it has received.
func (b *bridge) awaitAnswers() {
	limit := time.NewTimer(b.app.Opts.Timeout)
	defer limit.Stop()
	for {
		b.mu.Lock()
		open := b.grants.countUnanswered()
		b.mu.Unlock()
		if open == 0 {
			return
		}
		select {
		case <-b.checkAnswers:
		case <-limit.C:
			return
		case <-b.node.Context().Done():
			return
		}
	}
}

// recordLostLine counts a command that has failed while the member leaves, if it would have had an
// effect on others.
func (b *bridge) recordLostLine(cmd *command, err error) {
	if !cmd.outlivesProgram() && cmd.Op != "request" {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.lostLines == 0 {
		b.firstLostLine = fmt.Sprintf("%q: %s", cmd.Op, cli.Shorten(b.app.Redact(err.Error())))
	}
	b.lostLines++
}

// reportLostLines writes to stderr, because the program may have exited without reading the
// results. The count leaves out lines that have not been read.
func (b *bridge) reportLostLines() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.lostLines > 0 {
		b.app.NoteEvenIfQuiet("at least %d of the program's last operations failed or may have had no effect; "+
			"let it check their results before it ends; the first was %s", b.lostLines, b.firstLostLine)
	}
}
