package consumer

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/screen"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/progress"
)

func newConsumerState(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "state GROUP [KEY]",
		Short: "Print the stored state of a key, or list all states",
		Long: `Print the state that a consumer group has stored for a key, as JSON. Without a key, list
the states of all keys. The command shows only what is stored, and needs no running member.
A Go program keeps states with consume.Config.State.

The exit code is 4 if the key has no state, or the group keeps none. It is 2 for a key
that no message can have, such as one with a dot if the keys are tokens of a subject. The
user needs the permission to read the states, which permissions --state prints.`,
		Example: `  fabric-node consumer state -k shop billing ada
  fabric-node consumer state -k shop billing -o json | jq '.states[].key'`,
		Args: cli.Exactly(1, 2, "GROUP [KEY]"),
		RunE: a.OneShot(func(ctx context.Context, args []string) error {
			return withConsumer(ctx, a, args[0], func(limited context.Context, node *fabric.Node, g consume.GroupInfo) error {
				switch {
				case !g.State:
					return &exit.Error{
						Code: exit.NotFound, Err: fmt.Errorf("group %s keeps no states", g.Name),
						Hint: "its program needs consume.Config.State; see the group: " + a.Command("consumer show %s", g.Name),
					}
				case len(args) == 2:
					return printState(limited, a, node, g.Name, args[1])
				case a.Opts.TimeoutGiven:
					return listStates(limited, a, node, g.Name)
				}
				// The time for listing grows with the keys, so only a stall times out.
				return progress.Run(ctx, a.Opts.Timeout, func(ctx context.Context) error { return listStates(ctx, a, node, g.Name) })
			})
		}),
	}
}

func printState(ctx context.Context, a *cli.App, node *fabric.Node, group, key string) error {
	state, err := consume.ReadState[json.RawMessage](ctx, node, consume.Config{Group: group}, key)
	if err != nil {
		return err
	}
	if state == nil {
		return &exit.Error{
			Code: exit.NotFound, Err: fmt.Errorf("key %q has no state in group %s", key, group),
			Hint: "list the states: " + a.Command("consumer state %s", group),
		}
	}
	return a.Object(state)
}

// A StatesObject is the JSON output of consumer state without a key.
type StatesObject struct {
	Group  string     `json:"group"`
	States []keyState `json:"states"` // sorted by key
}

type keyState struct {
	Key   string          `json:"key"`
	State json.RawMessage `json:"state"`
}

func listStates(ctx context.Context, a *cli.App, node *fabric.Node, group string) error {
	states, err := consume.ListStates[json.RawMessage](ctx, node, consume.Config{Group: group})
	if err != nil {
		return err
	}
	o := StatesObject{Group: group, States: make([]keyState, 0, len(states))}
	for _, key := range slices.Sorted(maps.Keys(states)) {
		o.States = append(o.States, keyState{Key: key, State: states[key]})
	}

	switch {
	case !a.Table():
		return a.Object(o)
	case len(states) == 0:
		a.Note("no key of group %s has a state", group)
		return nil
	}
	t := screen.NewTable("KEY", "STATE")
	for _, s := range o.States {
		t.Add(s.Key, string(s.State))
	}
	return a.List(t)
}

// countStates returns how many states a group has. It returns nil if the group keeps none, or if
// they cannot be read, which needs a permission of its own.
func countStates(ctx context.Context, a *cli.App, node *fabric.Node, g consume.GroupInfo) *consume.StateCount {
	if !g.State {
		return nil
	}
	count, err := consume.CountStates(ctx, node, consume.Config{Group: g.Name})
	if err != nil {
		a.Log.Warn("the number of states is unknown", "err", err)
		return nil
	}
	return &count
}

func statesText(count *consume.StateCount) string {
	if count == nil {
		return "unknown"
	}
	return fmt.Sprintf("%s, %s", screen.Plural(count.Keys, "key"), screen.Plural(uint64(count.Bytes), "byte"))
}
