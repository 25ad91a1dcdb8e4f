package bandwidth

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"sync"
)

// A batch is a set of numbered messages of one size.
type batch struct {
	messages int
	size     int
	callers  int // how many goroutines send them
}

type sendFunc func(ctx context.Context, data []byte) error

// A receiveFunc calls arrived with each message that it gets, until ctx ends.
type receiveFunc func(ctx context.Context, arrived func(data []byte)) error

func (b batch) bytes() int { return b.messages * b.size }

// message returns random bytes after the number, because the servers compress what they replicate.
func (b batch) message(number int) []byte {
	data := make([]byte, b.size)
	rand.Read(data)
	binary.BigEndian.PutUint32(data, uint32(number))
	return data
}

func numberOf(data []byte) int { return int(binary.BigEndian.Uint32(data)) }

// send sends each message once. A caller stops at its first error.
func (b batch) send(ctx context.Context, send sendFunc) error {
	errs := make([]error, b.callers)
	var callers sync.WaitGroup
	for caller := range b.callers {
		callers.Go(func() {
			for number := caller; number < b.messages && errs[caller] == nil; number += b.callers {
				errs[caller] = send(ctx, b.message(number))
			}
		})
	}
	callers.Wait()
	return cmp.Or(errs...)
}

// receive runs f until each message has arrived at least once.
func (b batch) receive(ctx context.Context, f receiveFunc) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var mu sync.Mutex // guards seen
	seen := map[int]bool{}
	err := f(ctx, func(data []byte) {
		mu.Lock()
		defer mu.Unlock()
		seen[numberOf(data)] = true
		if len(seen) == b.messages {
			cancel()
		}
	})

	mu.Lock()
	defer mu.Unlock()
	if len(seen) < b.messages {
		return fmt.Errorf("only %d of %d messages arrived: %w", len(seen), b.messages, cmp.Or(err, ctx.Err()))
	}
	return nil
}
