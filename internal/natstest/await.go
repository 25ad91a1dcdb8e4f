package natstest

import (
	"context"
	"testing"
	"time"
)

// waitTimeout is how long a test waits for something that must happen, allowing for a busy machine.
const waitTimeout = time.Minute

// Check fails the test at once if err is not nil.
func Check(t testing.TB, err error) {
	if err != nil {
		t.Helper() // only here, because benchmarks call Check in their loops
		t.Fatal(err)
	}
}

// Must is [Check] for a call with a result. Go passes two results only as the sole arguments, so t follows
// in a second call:
//
//	sub := natstest.Must(nc.SubscribeSync("a"))(t)
func Must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		if err != nil {
			t.Helper()
			t.Fatal(err)
		}
		return v
	}
}

// Within returns a context that is canceled after d, or during the test's cleanup. A cleanup function may
// call it, too.
func Within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), d)
	t.Cleanup(cancel)
	return ctx
}

// Go calls f in a goroutine, and sends its result to a buffered channel.
func Go[T any](f func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- f() }()
	return result
}

// Await returns the next value of ch. It fails the test if none arrives within a minute.
func Await[T any](t testing.TB, what string, ch <-chan T) T {
	t.Helper()
	return AwaitWithin(t, waitTimeout, what, ch)
}

// AwaitWithin is [Await] with a timeout that is part of what the test asserts.
func AwaitWithin[T any](t testing.TB, limit time.Duration, what string, ch <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-ch:
	case <-time.After(limit):
		t.Fatalf("waited %v for %s", limit, what)
	}
	return v
}

// Eventually polls ok until it returns true, with a backoff of up to 10 ms. It fails the test after a
// minute.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(waitTimeout)
	for pause := time.Millisecond; !ok(); pause = min(2*pause, 10*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited %v for %s", waitTimeout, what)
		}
		time.Sleep(pause)
	}
}
