package message

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/names"
)

// tapSideEffects says what changes for other members while tap subscribes to a class. It omits
// the default classes, whose only side effect is in the help.
var tapSideEffects = map[string]string{
	"u": "a send to an absent process is not reported, and a request to it waits for its timeout",
	"q": "an anycast that nobody serves waits for its timeout",
	"r": "a crashed member is noticed only when its lease expires",
	"y": "a fabric that starts while nobody is connected takes one lease longer",
}

// TapClasses are the classes of messages that tap can show.
var TapClasses = []string{"u", "b", "g", "q", "r", "x", "y", "kv"}

// NewTap returns the command tap.
func NewTap(a *cli.App) *cobra.Command {
	classes := []string{"b", "g", "kv"}
	var print bool
	cmd := &cobra.Command{
		Use:   "tap",
		Short: "Show the traffic of a fabric",
		Long: `Print the messages that are published in the fabric, until SIGINT or SIGTERM. Batched
messages are shown one by one, and invalid ones are marked. The text output shows their
contents only with --print; JSON output always has them.

The server counts tap as a receiver, so senders no longer learn that there is no other
receiver. That has a side effect for some of the classes of --class:

  u   messages to one member: sends to an absent member are not reported,
      and requests to it wait for their timeout
  b   broadcasts
  g   topics: a query to a topic without subscribers waits
  q   anycasts: a request to a service that nobody serves waits
  r   replies: a crashed member is noticed only when its lease expires
  x   the reports by which a topic's subscribers notice lost messages
  y   the fabric's own signals: its first start takes one lease longer
  kv  changes of the bucket`,
		Example: `  fabric-node tap -k shop --print
  fabric-node tap -k shop --class u,q,r   # for debugging: senders are not told of absent receivers
  fabric-node tap -k shop -o ndjson | jq 'select(.invalid)'`,
		Args: cli.Exactly(0, 0, ""),
		RunE: a.Follows(func(ctx context.Context, _ []string) error {
			for _, class := range classes {
				if !slices.Contains(TapClasses, class) {
					return &fabric.NameError{Field: "class", Name: class, Reason: "choose from " + strings.Join(TapClasses, ", ")}
				}
			}
			if len(classes) == 0 {
				return exit.Usagef("--class: name at least one of %s", strings.Join(TapClasses, ", "))
			}
			for _, class := range slices.Compact(slices.Sorted(slices.Values(classes))) {
				if what, ok := tapSideEffects[class]; ok {
					a.Note("while this listens to class %s, %s", class, what)
				}
			}
			if !slices.Contains(classes, "u") {
				a.Note("messages to one process are not shown; --class u,r shows them, but their senders are then not told if nobody receives them")
			}
			return a.Observe(ctx, func(node *fabric.Node) error {
				return a.Watch(ctx, node, func() error { return tap(ctx, a, node, classes, print) })
			})
		}),
	}
	cmd.Flags().StringSliceVar(&classes, "class", classes, "listen to these `CLASSES` of u, b, g, q, r, x, y and kv")
	cmd.Flags().BoolVar(&print, "print", false, "show the contents of messages")
	return cmd
}

func tap(ctx context.Context, a *cli.App, node *fabric.Node, classes []string, print bool) error {
	out := events.Of(a)
	for t, err := range node.Tap(ctx, classes...) {
		if errors.Is(err, fabric.ErrClosed) {
			return context.Cause(node.Context())
		}
		if err != nil {
			return err
		}
		if err := out.Emit(newTrafficEvent(t, print)); err != nil {
			return err
		}
	}
	return nil
}

// TrafficEvent is one message that tap has seen.
type TrafficEvent struct {
	Type        string     `json:"type"`
	Class       string     `json:"class"`
	Kind        string     `json:"kind,omitempty"`
	From        fabric.PID `json:"from,omitempty"`
	To          fabric.PID `json:"to,omitempty"`
	Name        string     `json:"name,omitempty"`
	ID          uint64     `json:"id,omitempty"`
	MessageType string     `json:"message_type,omitempty"`
	Invalid     string     `json:"invalid,omitempty"`
	Missed      uint64     `json:"missed,omitempty"`
	events.Payload

	print bool // also show the data in the text form
}

func newTrafficEvent(t fabric.Traffic, print bool) TrafficEvent {
	return TrafficEvent{
		Type: "traffic", Class: t.Class, Kind: t.Kind, From: t.From, To: t.To, Name: t.Name, ID: t.ID,
		MessageType: t.Type, Invalid: t.Invalid, Missed: t.Missed, Payload: events.NewPayload(t.Data), print: print,
	}
}

func (e TrafficEvent) Line() (string, string) {
	details := e.Kind
	if e.From != "" {
		details += " from " + string(e.From)
	}
	if e.To != "" {
		details += " to " + string(e.To)
	}
	if e.Name != "" {
		details += " on " + e.Name
		if shown := names.ShowPID(e.Name); shown != e.Name { // a key, in which the PID is encoded
			details += " (" + shown + ")"
		}
	}
	if e.ID > 0 {
		details += fmt.Sprintf(", #%d", e.ID)
	}
	details += fmt.Sprintf(", %d bytes", e.Size)
	if e.Invalid != "" {
		details += ", INVALID: " + e.Invalid
	}
	if e.print {
		details += ": " + e.Text()
	}
	if e.Missed > 0 {
		details = fmt.Sprintf("(%d missed) ", e.Missed) + details
	}
	return e.Class, details
}
