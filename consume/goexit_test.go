package consume

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Another handler runs until it is told to stop. The next member gets both messages.
func TestGoexitMakesHandlePanic(t *testing.T) {
	natstest.Medium(t)
	for _, in := range []string{"handler", "OnSkip", "straggler"} {
		natstest.RunBubble(t, in, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			a := b.member("a", Config{OnSkip: func(*Message, error) { runtime.Goexit() }})
			handler := func(ctx context.Context, m *Message) error {
				if m.Key == "other" {
					<-fabric.Held(ctx).Done()
					return ctx.Err()
				}
				time.Sleep(5 * time.Second)
				if in != "OnSkip" {
					runtime.Goexit()
				}
				return ErrPermanent
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			recovered := natstest.Go(func() (value any) {
				defer func() { value = recover() }()
				return a.Handle(ctx, handler)
			})
			b.send("ada", "other")
			if in == "straggler" {
				time.Sleep(time.Second)
				b.join("b", Config{}, nil)
				cancel()
			}

			got := fmt.Sprint(natstest.Await(t, "the end of Handle", recovered))
			if !strings.Contains(got, "called runtime.Goexit") || !strings.Contains(got, "goexit_test.go") {
				t.Errorf("Handle has panicked with %s, want the cause and its stack", got)
			}
			b.join("c", Config{}, nil)
			b.await(2)
		})
	}
}
