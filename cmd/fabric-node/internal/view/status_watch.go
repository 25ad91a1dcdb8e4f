package view

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/status"
)

// watchStatus prints the status on every change until ctx is canceled.
func watchStatus(ctx context.Context, a *cli.App, all bool) error {
	return a.WithStatusConfig(ctx, true, func(cfg status.Config) error {
		cfg.AllLocks = all
		enc := cli.NewEncoder(a.Stdout)
		var last *status.Fabric
		for f, err := range status.Watch(ctx, cfg) {
			if ctx.Err() != nil {
				return nil
			}
			// Fail if the very first read fails, or if the connection is closed permanently.
			if err != nil && (last == nil || cfg.Conn.IsClosed()) {
				return a.OrDoctor(err)
			}
			var away time.Time
			if err != nil {
				away = time.Now()
			} else {
				last = f
			}
			switch {
			case !a.Table() && err == nil:
				err = enc.Encode(f)
			case !a.Table():
				a.Note("cannot read the fabric, retrying: %v", err)
				err = nil
			default:
				err = Redraw(a, last, all, away, err)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// Redraw replaces the contents of the terminal with the status of f. If stdout is not a terminal, it
// appends the status instead. If the fabric cannot be read, why is the error, away is when that began, and
// f is the last snapshot.
func Redraw(a *cli.App, f *status.Fabric, all bool, away time.Time, why error) error {
	shown := ""
	if why != nil {
		shown = screen.Hanging("offline   ", fmt.Sprintf("cannot read the fabric since %s; showing the state at %s: %v",
			away.Format(time.TimeOnly), f.Time.Local().Format(time.TimeOnly), a.Redact(why.Error())), screen.Width(a.Stdout))
	}
	shown += StatusText(a, f, all)
	last := fmt.Sprintf("%s  %s\n", f.Time.Local().Format(time.TimeOnly), summaryLine(f))
	if _, terminal := a.Stdout.(*screen.Terminal); !terminal {
		_, err := fmt.Fprint(a.Stdout, shown, last, "\n")
		return err
	}
	lines := strings.Split(strings.TrimSuffix(screen.Escape(shown, "\n"), "\n"), "\n")
	columns, last := screen.Width(a.Stdout), strings.TrimSuffix(last, "\n")
	if rows := terminalHeight(a.RawOut) - 1 - wrappedRows(last, columns); rows > 2 { // the last line must stay visible
		lines = truncateToRows(lines, columns, rows)
	}
	// Go to the top left, and clear the screen.
	_, err := fmt.Fprint(a.RawOut, "\x1b[H\x1b[J", screen.ColorSeverities(strings.Join(append(lines, last), "\r\n")), "\r\n")
	return err
}

// wrappedRows returns how many rows line takes on a terminal of the given width.
func wrappedRows(line string, columns int) int {
	return 1 + max(text.StringWidth(line)-1, 0)/columns
}

// truncateToRows returns lines if they fit into rows. Otherwise it returns the first lines and an ellipsis.
func truncateToRows(lines []string, columns, rows int) []string {
	used, fit := 0, 0 // fit counts the lines that leave a row for the ellipsis
	for i, line := range lines {
		if used += wrappedRows(line, columns); used < rows {
			fit = i + 1
		}
	}
	if used <= rows {
		return lines
	}
	return append(lines[:fit:fit], "…")
}

// terminalHeight returns the number of rows of the terminal w, or 0 if it is unknown.
func terminalHeight(w any) (rows int) {
	screen.OnDescriptor(w, func(fd int) { _, rows, _ = term.GetSize(fd) })
	return rows
}
