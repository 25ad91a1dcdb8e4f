package natstest

import (
	"context"
	"testing"
	"time"
)

// patience is how long a test waits for something that must happen, on a machine that may be busy.
const patience = time.Minute

// Check ends the test if a step has failed without which the test shows nothing.
func Check(t testing.TB, err error) {
	if err != nil {
		t.Helper() // only here, because benchmarks call Check in their loops
		t.Fatal(err)
	}
}

// Must is [Check] for a step that has a result. Go passes two results only as the sole arguments, so t comes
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

// Within returns a context that ends after d, or as a cleanup of the test. A cleanup may call it, too.
func Within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), d)
	t.Cleanup(cancel)
	return ctx
}

// Go calls f in a goroutine. The channel gets the result, also if nobody waits for it.
func Go[T any](f func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- f() }()
	return result
}

// Await returns the next value of ch. It ends the test if none comes for a minute.
func Await[T any](t testing.TB, what string, ch <-chan T) T {
	t.Helper()
	return AwaitWithin(t, patience, what, ch)
}

// AwaitWithin is [Await] with a limit that is part of what the test shows.
func AwaitWithin[T any](t testing.TB, limit time.Duration, what string, ch <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-ch:
	case <-time.After(limit):
		t.Fatalf("waited %v for %s", limit, what)
	}
	return v
}

// Eventually calls ok until it returns true, with pauses that grow to 10 ms. It ends the test after a minute.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(patience)
	for pause := time.Millisecond; !ok(); pause = min(2*pause, 10*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited %v for %s", patience, what)
		}
		time.Sleep(pause)
	}
}
