package random

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// maxPayload is the servers' limit in a plan with messaging. It is low, so that a message that is
// sent in parts takes little processor time.
const maxPayload = 16 << 10

// newLargeData returns the data of a message that is sent in parts.
func (a *actor) newLargeData() []byte {
	return append(a.newData(), bytes.Repeat([]byte{' '}, maxPayload)...)
}

// exchangeMessages lets each pair of members, and two clients in turn, use every mode and size.
func exchangeMessages(actors []*actor) error {
	for _, a := range actors {
		for _, peer := range actors {
			if peer == a {
				continue
			}
			if err := a.reach(peer.process); err != nil {
				return fmt.Errorf("%s to %s: %w", a.name, peer.name, err)
			}
		}
		if err := a.anycast(); err != nil {
			return fmt.Errorf("%s to the service: %w", a.name, err)
		}
	}

	// A command has a fixed PID if its host sets one, and that may be the PID of a member.
	a := pick(actors[0].dice, actors...)
	cfg := pick(a.dice,
		fabric.Config{PID: "client", Passive: true},
		fabric.Config{PID: a.node.PID(), Passive: true},
		fabric.Config{PID: "guest", Guest: true},
	)
	for n := range 2 {
		if err := a.runClient(cfg); err != nil {
			return fmt.Errorf("client %d with the PID %s to %s: %w", n+1, cfg.PID, a.name, err)
		}
	}
	return nil
}

// reach sends in every mode and size, and waits until peer has everything.
func (a *actor) reach(peer *process) error {
	to := peer.node.PID()
	sent := map[string][]byte{} // by a description
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Fast, fabric.Acked, fabric.Reliable, fabric.Durable} {
		sizes := [][]byte{a.newData()}
		if mode != fabric.Durable { // which is never split
			sizes = append(sizes, a.newLargeData())
		}
		for _, data := range sizes {
			what := fmt.Sprintf("the %v message of %d bytes", mode, len(data))
			if err := a.sendTo(to, mode, data); err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			sent[what] = data
		}
	}

	streamed := a.newLargeData()
	sent["the byte stream"] = streamed
	err := errors.Join(a.requestFrom(to, a.newData()), a.requestFrom(to, a.newLargeData()), a.streamTo(to, streamed))
	if err != nil {
		return err
	}

	for what, data := range sent {
		if !a.awaitArrival(peer, data) {
			return fmt.Errorf("%s has not arrived", what)
		}
	}
	return nil
}

func (a *actor) streamTo(to fabric.PID, data []byte) error {
	return a.call(fmt.Sprint("Node.OpenStream to ", to), func(ctx context.Context) error {
		out, err := a.node.OpenStream(ctx, to, "stream", int64(len(data)))
		if err != nil {
			return err
		}
		_, err = out.Write(data)
		return errors.Join(err, out.Close())
	})
}

func (a *actor) awaitArrival(peer *process, data []byte) bool {
	deadline := time.Now().Add(a.run.recoveryTimeout())
	for backoff := time.Millisecond; !peer.hasReceived(data); backoff = min(2*backoff, time.Second) {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(backoff)
	}
	return true
}

// runClient exchanges messages between the actor's node and a short-lived one that is in no view.
func (a *actor) runClient(cfg fabric.Config) error {
	client, err := a.joinClient(cfg)
	if err != nil {
		return err
	}
	defer client.endNode("Node.Leave", client.node.Leave)

	if err := client.requestFrom(a.node.PID(), client.newLargeData()); err != nil {
		return err
	}
	data := client.newData()
	if err := client.sendTo(fabric.Everyone, fabric.Fast, data); err != nil {
		return err
	}
	if !a.awaitArrival(a.process, data) {
		return errors.New("the broadcast has not arrived")
	}
	if cfg.Passive {
		return nil // it receives only replies
	}

	answer := a.newData()
	if err := a.sendTo(cfg.PID, fabric.Reliable, answer); err != nil {
		return err
	}
	return client.call("Node.Receive of the answer", func(ctx context.Context) error {
		for {
			m, err := client.node.Receive(ctx)
			if err != nil {
				return err
			}
			if bytes.Equal(m.Data, answer) { // a guest also gets Fast broadcasts
				a.run.messages.recordArrival(client, m)
				return nil
			}
		}
	})
}
