package wake

import (
	"slices"
	"testing"
	"testing/synctest"
)

func TestQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, got, done := NewQueue[int](), make(chan []int), make(chan struct{})
		defer close(done)
		q.Add(1)
		go q.Run(done, func(values []int) { got <- values })
		synctest.Wait()
		if q.Idle() {
			t.Error("Idle() = true while a value is being handled")
		}
		if taken := []bool{q.Offer(2, 2), q.Offer(3, 2), q.Offer(4, 2)}; !slices.Equal(taken, []bool{true, true, false}) {
			t.Errorf("three offers with a limit of 2 = %v, want the last refused", taken)
		}
		for _, want := range [][]int{{1}, {2, 3}} {
			if values := <-got; !slices.Equal(values, want) {
				t.Errorf("Run passed %v, want %v", values, want)
			}
		}
		synctest.Wait()
		if !q.Idle() {
			t.Error("Idle() = false after all values were handled")
		}
	})
}
