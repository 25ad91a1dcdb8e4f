package pause

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stopped := errors.New("stopped")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(3*time.Second, func() { cancel(stopped) })
		for _, tt := range []struct {
			wait, want time.Duration
			err        error
		}{{wait: time.Second, want: time.Second}, {wait: time.Minute, want: 2 * time.Second, err: stopped}, {wait: time.Second, err: stopped}} {
			began := time.Now()
			if err := For(ctx, tt.wait); err != tt.err || time.Since(began) != tt.want {
				t.Errorf("For(%v) = %v after %v, want %v after %v", tt.wait, err, time.Since(began), tt.err, tt.want)
			}
		}
	})
}

func TestEvery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		began := time.Now()
		var got []time.Duration
		Every(ctx, time.Second, func() {
			got = append(got, time.Since(began))
			time.Sleep(100 * time.Millisecond) // must not delay the next call
		})
		if want := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second}; !slices.Equal(got, want) {
			t.Errorf("Every called f after %v, want %v", got, want)
		}
	})
}
