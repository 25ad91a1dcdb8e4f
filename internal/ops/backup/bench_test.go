//go:build unix

package backup

import (
	"fmt"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// BenchmarkBackup copies 100,000 JSON messages of 1 kB, in turns with the server's own snapshot. The
// server runs in this process, so the processor time is that of both sides.
func BenchmarkBackup(b *testing.B) {
	s := siteOn(b, natstest.Start(b))
	s.createFabric()
	s.create(jetstream.StreamConfig{Name: "S"}, 0)
	random := rand.New(rand.NewPCG(1, 1))
	for n := range 100_000 {
		order := fmt.Appendf(nil, `{"order":%d,"items":[{}`, n)
		for len(order) < 960 {
			order = fmt.Appendf(order, `,{"article":"A-%d","quantity":%d,"cents":%d,"state":"reserved"}`, random.IntN(1e5), random.IntN(9), random.IntN(1e4))
		}
		s.publish("S.a", string(order)+"]}", nil)
	}

	var ourTime, theirTime float64
	var ourBytes, theirBytes byteCounter
	for b.Loop() {
		began := processorSeconds(b)
		natstest.Must(s.source("S").Save(s.ctx(), &ourBytes))(b)
		between := processorSeconds(b)
		s.takeSnapshot("S", &theirBytes)
		ourTime += between - began
		theirTime += processorSeconds(b) - between
	}
	b.ReportMetric(ourTime/float64(b.N), "cpu-s/backup")
	b.ReportMetric(ourTime/theirTime, "cpu/snapshot")
	b.ReportMetric(float64(ourBytes)/float64(theirBytes), "size/snapshot")
}

func (s *site) takeSnapshot(stream string, w io.Writer) {
	ctx := s.ctx()
	chunks := natstest.Must(s.client.Conn.SubscribeSync(s.client.Conn.NewInbox()))(s.t)
	defer chunks.Unsubscribe()
	natstest.Check(s.t, s.client.Request(ctx, "STREAM.SNAPSHOT."+stream, map[string]string{"deliver_subject": chunks.Subject}, nil))
	for {
		chunk := natstest.Must(chunks.NextMsgWithContext(ctx))(s.t)
		if len(chunk.Data) == 0 {
			return
		}
		w.Write(chunk.Data)
		chunk.Respond(nil)
	}
}

type byteCounter int

func (c *byteCounter) Write(p []byte) (int, error) {
	*c += byteCounter(len(p))
	return len(p), nil
}

func processorSeconds(t testing.TB) float64 {
	var usage syscall.Rusage
	natstest.Check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
