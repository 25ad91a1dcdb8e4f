package consume

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A consumerRecorder is a client that records the filters of each consumer that it creates.
type consumerRecorder struct {
	jetstream.JetStream
	filters [][]string
}

func (r *consumerRecorder) CreateConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	r.filters = append(r.filters, cfg.FilterSubjects)
	return r.JetStream.CreateConsumer(ctx, stream, cfg)
}

// For a consumer with several filters, nats-server searches all keys of a block for each message.
// The server has no counter for that work, so the test counts the filters. Without any filter, the
// server would deliver the outputs too.
func TestListStatesReadsOnlyStatesThroughOneFilter(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		const keys, outputs = 3, 100
		a := d.startWithState("a", Config{Output: d.stateOutput()}, countOrder)
		d.publish(keys, keys)
		a.awaitTotals(t, keys, 1)
		for range outputs {
			natstest.Must(d.js.Publish(t.Context(), "bills.of.ada", nil))(t)
		}

		client := &consumerRecorder{JetStream: d.js}
		before := client.Conn().Stats().InMsgs
		states := natstest.Must(ListStates[total](t.Context(), a.process.node, Config{Group: "g", JetStream: client}))(t)
		received := client.Conn().Stats().InMsgs - before

		if len(states) != keys {
			t.Errorf("ListStates = %v, want %d states", states, keys)
		}
		if len(client.filters) != 1 || len(client.filters[0]) != 1 {
			t.Errorf("the consumers have the filters %q, want one consumer with one filter", client.filters)
		}
		if received >= outputs {
			t.Errorf("ListStates has received %d messages, want fewer than the %d outputs", received, outputs)
		}
	})
}

// An undercountingLink makes deliveries say that no further message is pending. nats-server does
// that in rare moments while messages replace each other.
type undercountingLink struct{ *natstest.Link }

func (l undercountingLink) InProcessConn() (net.Conn, error) {
	conn, err := l.Link.InProcessConn()
	return undercountingConn{conn}, err
}

type undercountingConn struct{ net.Conn }

var pendingCount = regexp.MustCompile(`(\$JS\.ACK\.\S+\.)\d+ `)

func (c undercountingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return copy(p, pendingCount.ReplaceAll(p[:n], []byte("${1}0 "))), err
}

func TestScansDoNotEndAtAPendingCountOfZero(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		const keys = 20
		a := d.startWithState("a", Config{}, countOrder)
		d.publish(keys, keys)
		a.awaitTotals(t, keys, 1)
		a.stop()
		d.publish(keys, keys)
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(undercountingLink{d.s.Link()})))(t)
		defer nc.Close()
		ctx, node, group := natstest.Within(t, 10*time.Second), a.process.node, Config{Group: "g", JetStream: natstest.JetStream(t, nc)}

		if states, err := ListStates[total](ctx, node, group); len(states) != keys {
			t.Errorf("ListStates = %v, %v, want %d states", states, err, keys)
		}
		if count, err := CountStates(ctx, node, group); count.Keys != keys {
			t.Errorf("CountStates = %+v, %v, want %d keys", count, err, keys)
		}
		group.Start = Start{New: true}
		if plan, err := PlanReset(ctx, node, group); plan.PassedOver != keys {
			t.Errorf("PlanReset = %+v, %v, want %d messages passed over", plan, err, keys)
		}
	})
}

func TestListThatCannotCatchUpSaysSo(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		const keys = 20
		a := d.startWithState("a", Config{}, func(_ context.Context, m *Message, text *string) error {
			*text = strings.Repeat("x", 200<<10) + string(m.Data)
			return nil
		})
		d.publish(keys, keys)
		time.Sleep(2 * time.Second)
		link := d.s.Link()
		nc := natstest.Must(nats.Connect("", nats.InProcessServer(link)))(t)
		defer nc.Close()
		link.Rate(1 << 20)

		// Each second changes twice as many bytes as the link carries.
		var writer sync.WaitGroup
		ctx := natstest.Within(t, 8*time.Second)
		writer.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				_ = d.js.Conn().Publish(fmt.Sprintf("orders.%d.new", i%keys), fmt.Append(nil, "change ", i))
				time.Sleep(100 * time.Millisecond)
			}
		})
		defer writer.Wait()

		_, err := ListStates[string](ctx, a.process.node, Config{Group: "g", JetStream: natstest.JetStream(t, nc)})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "faster connection") {
			t.Errorf("ListStates = %v, want the deadline and the advice to use a faster connection", err)
		}
	})
}
