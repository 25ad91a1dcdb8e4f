package natstest

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// A server misses the creation of a stream, a message, and the removal of the stream's subject
// transform. It then stores the message under another subject than the others, which the comparison
// must find.
func TestCompareReplicasFindsAnotherSubject(t *testing.T) {
	Slow(t)
	t.Parallel()
	c := StartCluster(t, 3)
	c.Stop(2)
	c.WaitReady()

	js := JetStream(t, c.Connect())
	cfg := jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"sent.*"}, Replicas: 3,
		SubjectTransform: &jetstream.SubjectTransformConfig{Source: "sent.*", Destination: "stored.{{wildcard(1)}}"},
	}
	c.retry("stream is not created", func(ctx context.Context) error {
		_, err := js.CreateStream(ctx, cfg)
		return err
	})
	c.retry("message is not stored", func(ctx context.Context) error {
		_, err := js.Publish(ctx, "sent.1", nil)
		return err
	})
	cfg.SubjectTransform = nil
	UpdateStream(t, js, cfg)
	c.Start(2)
	c.WaitReady()

	if err := c.compareAllReplicas(); !strings.Contains(fmt.Sprint(err), "sent.1") {
		t.Errorf("comparison = %v, want an error that names sent.1", err)
	}
}
