package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

// Carts keep their items when they move to a process that joins, and when their process leaves.
func TestCartsMove(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		start := func(pid fabric.PID) *shop {
			s, err := open(t.Context(), f.Config(pid))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = s.node.Leave(t.Context()) })
			return s
		}
		fill := func(s *shop, want int) {
			t.Helper()
			for i := range 20 {
				if cart, err := s.add(t.Context(), fmt.Sprint("customer-", i), "apple"); err != nil || len(cart) != want {
					t.Fatalf("customer %d has %v, %v, want %d items", i, cart, err, want)
				}
			}
		}
		a := start("a")
		fill(a, 1)
		b := start("b")
		time.Sleep(10 * time.Second) // until the carts are divided evenly
		fill(a, 2)
		if err := a.node.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		fill(b, 3)
	})
}
