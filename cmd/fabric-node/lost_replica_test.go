package main

import (
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// newShopInFakeTime creates the fabric shop with all its streams. It returns a function that runs a
// command line there, and returns all that it prints.
func newShopInFakeTime(t *testing.T, url string, options ...nats.Option) func(line string) string {
	t.Helper()
	creator := joinShop(t, url, "web-1", withMailbox, func(cfg *fabric.Config) { cfg.NATS = options })
	natstest.Check(t, creator.Leave(t.Context()))

	root := func(a *cli.App) *cobra.Command {
		a.NATS = options
		return newRoot(a)
	}
	return func(line string) string {
		var out output
		cli.Run(t.Context(), root, strings.Fields(line+" -k shop -s "+url), strings.NewReader(""), &out, &out)
		return out.String()
	}
}

// reportReplicas describes a stream as if it had three replicas, until stop is called. In a report
// for which isUnheard returns true, the one on s2 seems never to have replied. Real servers cannot
// show that for a healthy replica in fake time, where no time passes while they build a report.
func reportReplicas(s *natstest.Server, info jetstream.StreamInfo, isUnheard func() bool) (stop func()) {
	info.Config.Replicas = 3
	elected := time.Now().Add(-time.Hour)
	return s.Intercept("$JS.API.STREAM.INFO."+info.Config.Name, func([]byte) []byte {
		follower := &jetstream.PeerInfo{Name: "s2", Lag: 1, Active: time.Millisecond}
		if isUnheard() {
			follower.Active = 0
		}

		report := info
		report.TimeStamp = time.Now()
		report.Cluster = &jetstream.ClusterInfo{
			Leader: "s0", LeaderSince: &elected,
			Replicas: []*jetstream.PeerInfo{{Name: "s1", Current: true}, follower},
		}
		return must(json.Marshal(report))
	})
}

// A busy follower seems unheard in a report now and then. The advice to replace its server, or to
// delete its copy of the history, must not rest on one report.
func TestOneReportLosesNoReplica(t *testing.T) {
	natstest.Medium(t)
	bucket := kv.Name("shop", "production")
	mail := names.MailStreams(bucket)
	const unreachable = "s2 is unreachable"

	for _, tt := range []struct{ command, stream, warning string }{
		{command: "status", stream: names.BucketStream(bucket), warning: unreachable},
		{command: "status", stream: mail[0], warning: unreachable},
		{command: "status", stream: mail[1], warning: unreachable},
		{command: "doctor", stream: names.BucketStream(bucket), warning: unreachable},
		{command: "doctor", stream: mail[0], warning: unreachable},
		{command: "doctor", stream: mail[1], warning: unreachable},
		{command: "doctor", stream: names.HistoryStream(bucket), warning: "s2 is running, but"},
	} {
		t.Run(tt.command+" "+tt.stream, func(t *testing.T) {
			startSignalHandling()
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				// Nothing dials this address. The default one would use the user's saved login.
				shop := newShopInFakeTime(t, "nats://127.0.0.1:1", nats.InProcessServer(s.Provider()))

				const everyReport = 0
				var reports, wrongReport atomic.Int64
				js := natstest.JetStream(t, s.Connect())
				for _, stream := range names.Streams(bucket) {
					defer reportReplicas(s, *natstest.Stream(t, js, stream).CachedInfo(), func() bool {
						wrong := wrongReport.Load()
						return stream == tt.stream && (reports.Add(1) == wrong || wrong == everyReport)
					})()
				}

				// A follower that stays unheard is lost.
				wrongReport.Store(everyReport)
				contains(t, "the output", shop(tt.command), tt.warning)

				// Each of the command's requests gets the wrong report in turn.
				for wrong := range reports.Load() {
					reports.Store(0)
					wrongReport.Store(wrong + 1)
					if got := shop(tt.command); strings.Contains(got, tt.warning) {
						t.Errorf("if only report %d is wrong, the output is\n%s\nwant it without %q", wrong+1, got, tt.warning)
					}
				}
			})
		})
	}
}

// A successor has never heard from the crashed leader, so that looks like a busy follower. It must
// be reported as soon as any other crashed server, even if it lacks only a few writes.
func TestCrashedLeaderIsReportedPromptly(t *testing.T) {
	natstest.Medium(t)
	startSignalHandling()
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		shop := newShopInFakeTime(t, memcluster.URLs, c.Link(1).Options()...)
		c.MoveLeaders(0)

		c.Kill(0)
		c.AwaitLeaders()
		elected := time.Now() // at the latest

		time.Sleep(replicas.ContactTimeout + time.Millisecond)
		contains(t, "the output of doctor", shop("doctor"), "the bucket on s0 is unreachable")

		const replicaLossDelay = 20 * time.Second // as in package status
		time.Sleep(time.Until(elected.Add(replicaLossDelay)))
		contains(t, "the output of status", shop("status"), "s0 is unreachable")
	})
}
