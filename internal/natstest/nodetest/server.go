package nodetest

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// RequestJSON sends a request, and decodes the JSON reply.
func RequestJSON(t testing.TB, nc *nats.Conn, m *nats.Msg, answer any) {
	t.Helper()
	reply, err := nc.RequestMsg(m, WaitTimeout)
	if err == nil {
		err = json.Unmarshal(reply.Data, answer)
	}
	if err != nil {
		t.Fatalf("%s: %v", m.Subject, err)
	}
}

// MakeStreams creates the streams ORDERS and BILLS with the given number of replicas.
func MakeStreams(t testing.TB, js jetstream.JetStream, replicas int) {
	t.Helper()
	for name, subject := range map[string]string{"ORDERS": "orders.>", "BILLS": "bills.>"} {
		natstest.CreateStream(t, js, jetstream.StreamConfig{
			Name: name, Subjects: []string{subject}, Replicas: replicas, AllowAtomicPublish: true, AllowRollup: true,
		})
	}
}

// WithServerConfig gives a server the settings of a configuration file.
func WithServerConfig(t testing.TB, conf string) func(*server.Options) {
	return func(o *server.Options) {
		if err := o.ProcessConfigString(conf); err != nil {
			t.Fatalf("%v\n%s", err, conf)
		}
	}
}

// Bucket is the name of the stream behind the bucket of the fabric "t".
const Bucket = "KV_fab_t_production"

// StartWithoutJetStream starts a server without JetStream.
func StartWithoutJetStream(t *testing.T) string {
	t.Helper()
	s := natstest.Must(server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true}))(t)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	if !s.ReadyForConnections(WaitTimeout) {
		t.Fatal("the server is not ready")
	}
	return s.ClientURL()
}

// These describe the superclusters of the tests.
const (
	HomeRegion   = 0 // stores the bucket and all streams
	RemoteRegion = 1

	RegionRoundTrip = 70 * time.Millisecond
	// RegionLease is the lease that the guarantee for superclusters names.
	RegionLease = 15 * time.Second
)
