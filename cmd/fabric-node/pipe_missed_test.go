//go:build unix

package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A publisher reports a message that has never arrived.
func TestPipePrintsMissed(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	s := natstest.Start(t)
	p := startPipe(t, s.URL(), "-k", "shop", "-i", "subscriber")
	p.sendAndAwaitResult(`{"op":"join","id":1,"topic":"prices"}`)
	time.Sleep(time.Second) // a new subscription is owed nothing

	report := wire.TopicReport{
		Nonce: "nonce1", State: wire.PublisherGone, Runs: []wire.TopicRun{{Topic: wire.HashTopic("prices"), First: 1, Last: 1, Count: 1}},
	}
	natstest.Publish(t, s.Connect(), wire.NewSubjects("shop", fabric.DefaultEnv, "publisher").TopicReports(), report.Append(nil))

	if got := p.awaitLine(fields{"type": "missed"}); fmt.Sprint(got["topics"]) != "[prices]" {
		t.Errorf("got %v, want the topics [prices]", got)
	}
}
