package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// start runs the service. stop does what a signal does, and returns the number of handled messages.
func start(t *testing.T, f *fabrictest.Fabric) (stop func() int32) {
	ctx, cancel := context.WithCancel(t.Context())
	cfg := f.Config("service")
	var handled atomic.Int32
	ended := make(chan error, 1)
	go func() {
		ended <- serve(ctx, cfg, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			reply, err := greet(ctx, m)
			if err == nil {
				handled.Add(1)
			}
			return reply, err
		})
	}()
	time.Sleep(5 * time.Second)

	return func() int32 {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("serve = %v, want the cause of its context", err)
		}
		return handled.Load()
	}
}

func sendReliable(t *testing.T, from *fabric.Node, count int) {
	for range count {
		if err := from.SendMsg(t.Context(), &fabric.Message{To: "service", Mode: fabric.Reliable}); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(50 * time.Millisecond) // all have arrived, and none is finished
}

func TestStopFinishesAcceptedMessages(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		caller := f.Join("caller")
		stop := start(t, f)

		var requests sync.WaitGroup
		defer requests.Wait()
		for range 20 {
			requests.Go(func() {
				reply, err := caller.Anycast(t.Context(), "greet", []byte("Ada"))
				if err != nil || string(reply.Data) != "hello Ada" {
					t.Errorf("Anycast = %v, %v, want hello Ada", reply, err)
				}
			})
		}
		sendReliable(t, caller, 30)
		if got := stop(); got != 50 {
			t.Errorf("handled %d messages, want 50", got)
		}
	})
}

// While the service finishes a slow request, a broadcast could invalidate what that request reads.
func TestBroadcastsAreHandledUntilTheServiceLeaves(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		caller, cfg := f.Join("caller"), f.Config("service")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var broadcasts atomic.Int32
		ended := make(chan error, 1)
		go func() {
			ended <- serve(ctx, cfg, func(_ context.Context, m *fabric.Message) ([]byte, error) {
				if m.IsRequest() {
					cancel()
					time.Sleep(3 * time.Second)
				} else {
					broadcasts.Add(1)
				}
				return nil, nil
			})
		}()
		time.Sleep(5 * time.Second)

		time.AfterFunc(time.Second, func() { _ = caller.Broadcast(t.Context(), nil) })
		if _, err := caller.Anycast(t.Context(), "greet", nil); err != nil {
			t.Errorf("Anycast = %v, want a reply", err)
		}
		<-ended

		if got := broadcasts.Load(); got != 1 {
			t.Errorf("handled %d broadcasts during the shutdown, want 1", got)
		}
	})
}

func TestStopWhileNATSIsDown(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		caller := f.Join("caller")
		stop := start(t, f)
		sendReliable(t, caller, 30)
		f.StopServer()
		defer f.StartServer()

		began := time.Now()
		if got := stop(); got != 30 {
			t.Errorf("handled %d messages, want 30", got)
		}
		if took := time.Since(began); took > 25*time.Second {
			t.Errorf("stopped after %v, want at most 25s", took)
		}
	})
}

func TestSendersLearnOfUnfinishedMessages(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		caller := f.Join("caller")
		cfg := f.Config("service")
		hang := func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- serve(ctx, cfg, hang) }()
		time.Sleep(5 * time.Second)
		sendReliable(t, caller, 30)

		cancel()
		<-ended
		time.Sleep(time.Second)
		if got := caller.Stats().Undeliverable; got != 30 {
			t.Errorf("the sender has learned of %d unfinished messages, want 30", got)
		}
	})
}

func TestErrorOfServeEndsTheProgram(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cfg := fabrictest.New(t).Config("service")
		cfg.Inbox.Off = true

		err := serve(ctx, cfg, greet)
		if _, ok := errors.AsType[*fabric.ConfigError](err); !ok {
			t.Errorf("serve = %v, want the ConfigError of Serve", err)
		}
	})
}

// The service is stopped while it handles a request, and still replies.
func TestService(t *testing.T) { fabrictest.FakeTime(t, testService) }

func testService(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	f := fabrictest.New(t)
	asker, cfg := f.Join("asker"), f.Config("service")

	serving, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- serve(serving, cfg, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			if string(m.Data) == "Bob" {
				stop()
			}
			return greet(ctx, m)
		})
	}()
	for {
		answer, err := asker.Anycast(ctx, "greet", []byte("Ada"))
		if err == nil {
			if string(answer.Data) != "hello Ada" {
				t.Errorf("greet answers %q, want hello Ada", answer.Data)
			}
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond) // the service has not started yet
	}
	if _, err := asker.Anycast(ctx, "greet", []byte("Bob")); err != nil {
		t.Errorf("a request that had begun was lost: %v", err)
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("serve = %v, want the cause of its context", err)
	}
}
