package main

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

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
	if err := <-ended; err != nil {
		t.Errorf("serve = %v, want nil", err)
	}
}
