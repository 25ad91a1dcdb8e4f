//go:build unix

package tests

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// The previous release stores the first states. Then both releases share the group, and at last
// the previous release continues alone.
func TestMixedStatesUnderThePreviousPermissions(t *testing.T) {
	natstest.Slow(t)
	previousRelease.testBinary(t)
	for name, output := range map[string]consume.Output{
		"the group's own stream": {},
		"an output stream":       {Stream: "BILLS", Progress: "bills.progress"},
	} {
		t.Run(name, func(t *testing.T) { runMixedStates(t, output) })
	}
}

func runMixedStates(t *testing.T, output consume.Output) {
	const keys = 50
	s := serverWithConsumerAccounts(t, previousRelease, "old1", "new1", "old2")
	urlOf := func(pid fabric.PID) string {
		return strings.Replace(s.URL(), "//", fmt.Sprint("//", pid, ":secret@"), 1)
	}
	js := natstest.JetStream(t, s.Connect(nats.UserInfo("owner", "secret")))
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	natstest.CreateStream(t, js, jetstream.StreamConfig{
		Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true, AllowMsgTTL: true,
	})

	// An admin creates the group's own stream. It gets no partition, and so stores no shape.
	admin := nodetest.Join(t, urlOf("root"), "root", func(cfg *fabric.Config) { cfg.Cluster = "c" })
	group := consume.Config{Stream: "ORDERS", Group: "g", KeyToken: 2, State: true, Output: output}
	natstest.Check(t, natstest.Must(consume.Join(t.Context(), admin, group))(t).Leave(t.Context()))

	// sendRound gives each key a message, and returns how many each member has counted so far.
	rounds := 0
	sendRound := func() (by map[fabric.PID]int) {
		rounds++
		for key := range keys {
			natstest.Must(js.Publish(t.Context(), fmt.Sprint("orders.", key), nil))(t)
		}
		nodetest.Until(t, func() error {
			states, err := consume.ListStates[countedOrders](t.Context(), admin, group)
			by = map[fabric.PID]int{}
			exact := 0
			for _, state := range states {
				total := 0
				for pid, n := range state.By {
					by[pid] += n
					total += n
				}
				if total == rounds {
					exact++
				}
			}
			return nodetest.ErrorUnless(exact == keys, "ListStates = %v, %v, want %d orders for each of %d keys", states, err, rounds, keys)
		})
		return by
	}

	// addMember sends messages until the new member has counted one.
	addMember := func(pid fabric.PID, program string) (stop func()) {
		cfg := natstest.Must(json.Marshal(stateCounterConfig{PID: pid, URL: urlOf(pid), Output: output}))(t)
		p := spawn(t, string(pid), nodetest.ChildCommand(program, stateCounterEnv, string(cfg)), func([]byte) {})
		natstest.Eventually(t, fmt.Sprint(pid, " to count a message"), func() bool { return sendRound()[pid] > 0 })
		return func() {
			p.signal(syscall.SIGTERM)
			p.awaitSuccess(nodetest.WaitTimeout)
		}
	}
	stopOld1 := addMember("old1", previousRelease.testBinary(t))
	stopNew1 := addMember("new1", os.Args[0])
	stopOld1()
	stopOld2 := addMember("old2", previousRelease.testBinary(t))
	stopNew1()
	sendRound()
	stopOld2()

	nodetest.CheckNoViolations(t, s)
}
