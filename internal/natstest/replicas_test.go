package natstest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// A replica that returns after a subject transform was removed stores the message that it has
// missed under another subject than the others. The comparison must find that.
func TestCompareReplicasFindsAnotherSubject(t *testing.T) {
	Slow(t)
	t.Parallel()
	c := StartCluster(t, 3)
	js := JetStream(t, c.Connect())
	cfg := jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"sent.*"}, Replicas: 3,
		SubjectTransform: &jetstream.SubjectTransformConfig{Source: "sent.*", Destination: "stored.{{wildcard(1)}}"},
	}
	CreateStream(t, js, cfg)
	Request(t, js.Conn(), "sent.1", nil)
	if err := c.compareAllReplicas(); err != nil {
		t.Fatalf("comparison of equal replicas = %v, want nil", err)
	}

	lagging := (c.LeaderOf(cfg.Name) + 1) % 3
	c.Stop(lagging)
	c.WaitReady()
	js = JetStream(t, c.Connect())
	Request(t, js.Conn(), "sent.2", nil)
	cfg.SubjectTransform = nil
	UpdateStream(t, js, cfg)
	c.Start(lagging)
	c.WaitReady()

	if err := c.compareAllReplicas(); !strings.Contains(fmt.Sprint(err), "sent.2") {
		t.Errorf("comparison = %v, want an error that names sent.2", err)
	}
}
