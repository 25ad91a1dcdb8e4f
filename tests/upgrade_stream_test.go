//go:build unix

package tests

import (
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// TestMixedStreams: the streams of this build work with each release up to 0.3.0 at the other end. TestMixedMessages
// covers the transfer of data.
func TestMixedStreams(t *testing.T) {
	t.Parallel()
	buildReleases(t)
	for _, r := range testedReleases() {
		if r.level > 3 { // such a release has the streams of this build
			continue
		}
		t.Run(r.version, func(t *testing.T) {
			t.Parallel()
			s, ctx := natstest.Start(t), natstest.Within(t, nodetest.WaitTimeout)
			old := joinControlledMember(t, r, controlledMemberConfig{PID: "old", URL: s.URL(), Lease: 5 * time.Second})

			// The old reader takes 64 streams that have no data yet, rejects the next, and learns of the writer's Leave.
			writer := nodetest.Join(t, s.URL(), "writer")
			for range 64 {
				natstest.Check(t, natstest.Must(writer.OpenStream(ctx, "old", "idle", -1))(t).AwaitAccept(ctx))
			}
			if err := natstest.Must(writer.OpenStream(ctx, "old", "", -1))(t).AwaitAccept(ctx); !errors.Is(err, fabric.ErrStreamAborted) {
				t.Errorf("AwaitAccept of stream 65 = %v, want ErrStreamAborted", err)
			}
			nodetest.Leave(t, writer)
			if w := old.await("the end of a stream", func(w memberReport) bool { return w.Kind == "stream" }); !strings.Contains(w.Err, "aborted") {
				t.Errorf("the old reader got %q, want an abort", w.Err)
			}

			// A new reader learns from its view that the old writer has crashed.
			reader := nodetest.Join(t, s.URL(), "reader")
			old.start(memberCommand{Do: "stream", To: "reader", Name: "file", Text: "stream", Size: 16 << 20})
			in := natstest.Must(reader.AcceptStream(ctx))(t)
			natstest.Check(t, old.cmd.Process.Signal(syscall.SIGKILL))
			if _, err := io.Copy(io.Discard, in); !errors.Is(err, fabric.ErrStreamAborted) {
				t.Errorf("Read after the old writer's crash = %v, want ErrStreamAborted", err)
			}
		})
	}
}
