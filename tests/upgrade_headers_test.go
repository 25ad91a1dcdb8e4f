//go:build unix

package tests

import (
	"fmt"
	"reflect"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const headerTestLease = 10 * time.Second

// numberedHeader returns the header of message i, and what must arrive of it.
func numberedHeader(i int) (sent, want nats.Header) {
	switch i % 4 {
	case 0:
		return nil, nil
	case 1:
		return nats.Header{"Tenant": nil}, nil
	}
	sent = nats.Header{"traceparent": {fmt.Sprintf("00-%032x-%016x-01", i, i)}, "K": {"", strconv.Itoa(i)}}
	return sent, sent
}

// TestHeadersReachEarlierReleases sends bursts of messages with headers to a member of each release,
// in each mode and as requests. It repeats a burst until the messages have shared a frame.
func TestHeadersReachEarlierReleases(t *testing.T) {
	t.Parallel()
	buildReleases(t)
	for _, r := range testedReleases() {
		t.Run(r.version, func(t *testing.T) {
			s := natstest.Start(t)
			old := joinControlledMember(t, r, controlledMemberConfig{PID: "old", URL: s.URL(), Lease: headerTestLease, Mailbox: true})
			sender := nodetest.Join(t, s.URL(), "new", func(c *fabric.Config) { c.Lease = headerTestLease })
			awaitMembership(t, sender, "old", true)
			observer := s.Connect()

			for _, way := range []string{"fast", "reliable", "acked", "durable", "request"} {
				publishes := natstest.Must(observer.SubscribeSync("fab.t.production.*.old.new"))(t)
				natstest.Flush(t, observer)
				round := 0
				natstest.Eventually(t, "a frame with a header in the way "+way, func() bool {
					round++
					sendHeaderBurst(t, sender, old, way, round)
					natstest.Flush(t, observer)
					return hasFrameWithHeader(publishes)
				})
				publishes.Unsubscribe()
			}
		})
	}
}

// sendHeaderBurst sends concurrent messages to old, and checks their headers there.
func sendHeaderBurst(t *testing.T, sender *fabric.Node, old *memberController, way string, round int) {
	t.Helper()
	const messages = 100
	modes := map[string]fabric.Mode{"reliable": fabric.Reliable, "acked": fabric.Acked, "durable": fabric.Durable}
	text := func(i int) string { return fmt.Sprint(way, " ", round, " ", i) }
	ctx := natstest.Within(t, nodetest.WaitTimeout)
	var wg sync.WaitGroup
	for i := range messages {
		m := &fabric.Message{To: old.pid, Mode: modes[way], Data: []byte(text(i))}
		m.Header, _ = numberedHeader(i)
		wg.Go(func() {
			var err error
			if way == "request" {
				_, err = sender.RequestMsg(ctx, m)
			} else {
				err = sender.SendMsg(ctx, m)
			}
			if err != nil {
				t.Errorf("%s: %v", m.Data, err)
			}
		})
	}
	wg.Wait()

	for i := range messages {
		report := old.await(text(i), func(w memberReport) bool { return w.Kind == "message" && w.Text == text(i) })
		got := nats.Header(report.Header)
		if _, want := numberedHeader(i); len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %s gets the header %q, want %q", text(i), old, got, want)
		}
	}
}

// hasFrameWithHeader reads the pending publishes until one is a frame of several messages, of which
// one has a header.
func hasFrameWithHeader(publishes *nats.Subscription) bool {
	for {
		m, err := publishes.NextMsg(0)
		if err != nil {
			return false
		}
		items, headers := 0, 0
		frame := wire.NewFrameReader(m.Data)
		for it := (wire.Item{}); frame.Next(&it); items++ {
			headers += len(it.Header)
		}
		if !frame.Bad && items > 1 && headers > 0 {
			return true
		}
	}
}

// TestHeaderWithoutValuesFromEarlierReleases: earlier releases put such a header into their frames,
// although they refuse it themselves. It must not block their link to this build.
func TestHeaderWithoutValuesFromEarlierReleases(t *testing.T) {
	withMixedReleases(t, func(t *testing.T, _ string, ps []*memberController) {
		for _, from := range ps {
			from.awaitView(ps...)
			for _, to := range ps {
				if from.release == thisBuild || to.release != thisBuild {
					continue
				}
				from.do(memberCommand{Do: "send", To: to.pid, Mode: fabric.Reliable, Text: "no values", Header: nats.Header{"Tenant": nil}})
				to.await("the message", func(w memberReport) bool { return w.Kind == "message" && w.From == from.pid })
			}
		}
	})
}
