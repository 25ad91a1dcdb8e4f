//go:build unix

package tests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
)

// stateCounterEnv makes the test binary run a member that keeps states, and holds its
// stateCounterConfig.
const stateCounterEnv = "NATSFABRIC_TEST_STATE_COUNTER"

type stateCounterConfig struct {
	PID    fabric.PID
	URL    string
	Output consume.Output
}

// A countedOrders is the state of a key: the number of its messages that each member has handled.
type countedOrders struct{ By map[fabric.PID]int }

func init() {
	if text := os.Getenv(stateCounterEnv); text != "" {
		if err := runStateCounter(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// runStateCounter counts the messages of ORDERS until SIGTERM.
func runStateCounter(text string) error {
	var cfg stateCounterConfig
	if err := json.Unmarshal([]byte(text), &cfg); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	node, err := fabric.Join(ctx, fabric.Config{Cluster: "c", PID: cfg.PID, URL: cfg.URL})
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	c, err := consume.Join(ctx, node, consume.Config{Stream: "ORDERS", Group: "g", KeyToken: 2, State: true, Output: cfg.Output})
	if err != nil {
		return err
	}
	err = c.HandleState(ctx, func(_ context.Context, _ *consume.Message, counted *countedOrders) error {
		if counted.By == nil {
			counted.By = map[fabric.PID]int{}
		}
		counted.By[cfg.PID]++
		return nil
	})
	if !errors.Is(err, ctx.Err()) {
		return err
	}

	// Each release must also be able to list what the other has stored.
	_, err = consume.ListStates[countedOrders](context.WithoutCancel(ctx), node, consume.Config{Group: "g"})
	return err
}
