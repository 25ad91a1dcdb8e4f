package fabric_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDeploysUseUpNoAttempt: jobs take 20 s, and their process is replaced in order each 35. None becomes
// a dead letter for that, whichever way the process ends its work.
func TestDeploysUseUpNoAttempt(t *testing.T) {
	natstest.Slow(t)
	for _, how := range []string{"Leave", "Drain", "the context of Handle", "Receive"} {
		natstest.RunBubble(t, how, func(t *testing.T, s *natstest.Server) {
			const jobs = 12
			web := join(t, s, "web")
			for i := range jobs {
				mustSendMsg(t, t.Context(), web, &fabric.Message{To: "worker", Mode: fabric.Durable, Data: fmt.Append(nil, i)})
			}
			done := 0
			for range 2 * jobs {
				w := join(t, s, "worker", mailbox)
				ctx, stop := context.WithCancel(t.Context())
				end := make(chan error)
				go func() {
					work := func(ctx context.Context, m *fabric.Message) ([]byte, error) {
						select {
						case <-time.After(20 * time.Second):
							done++
							return nil, nil
						case <-ctx.Done():
							return nil, ctx.Err()
						}
					}
					if how != "Receive" {
						end <- w.Handle(ctx, 1, work)
						return
					}
					for {
						m, err := w.Receive(ctx)
						if err == nil {
							_, err = work(ctx, m)
						}
						if err != nil {
							end <- err // m is not done
							return
						}
						if err := m.Done(ctx, nil); err != nil {
							t.Error(err)
						}
					}
				}()
				time.Sleep(35 * time.Second)
				if how == "the context of Handle" || how == "Receive" {
					stop()
				}
				if how == "Drain" { // it has less time than a job takes
					if err := w.Drain(within(t, time.Second)); err == nil && done < jobs {
						t.Error("Drain does not report the job that has not ended")
					}
				} else if err := w.Leave(t.Context()); err != nil {
					t.Fatal(err)
				}
				<-end
				stop()
			}
			for d, err := range web.DeadLetters(t.Context()) {
				natstest.Check(t, err)
				t.Errorf("job %s is a dead letter after %d attempts: %s", d.Message.Data, d.Attempts, d.Reason)
			}
			if done < jobs {
				t.Errorf("%d of %d jobs are done", done, jobs)
			}
		})
	}
}
