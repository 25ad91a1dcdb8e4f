package streamcopy

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

const (
	// maxCopyAttempts is how often a stream is copied if its consumers lose their positions, or an
	// unlisted copy is in the way.
	maxCopyAttempts = 3
	// slowReplicasDelay is when [Copy.OnSlowReplicas] is called.
	slowReplicasDelay = 10 * time.Second
)

// A Copy describes a stream to create.
type Copy struct {
	Name      string
	Replicas  int
	Consumers []Consumer // those in the snapshot

	// Send calls [Client.SendSnapshot]. It is called again for each attempt.
	Send func() error
	// Delete removes the result of a failed attempt, unless someone has used it.
	Delete func() error
	// OnSlowReplicas may be nil. It is called in another goroutine if the replicas take long.
	OnSlowReplicas func()
}

// Create makes a copy, and returns when all its replicas are current. The servers can lose the
// positions of consumers while they add replicas. In that case Create deletes the copy and retries.
func (c Client) Create(ctx context.Context, cp Copy) error {
	for attempt := 1; ; attempt++ {
		if err := retryPlacement(ctx, cp.Send); err != nil {
			return err
		}
		copied, err := c.replicate(ctx, cp)
		if err != nil {
			return err
		}

		err = checkPositions(AckFloors(cp.Consumers), AckFloors(copied))
		if err == nil || attempt == maxCopyAttempts {
			return err
		}
		if err := cp.Delete(); err != nil {
			return err
		}
	}
}

// checkPositions returns an error if a consumer of the copy is behind that of the source.
func checkPositions(before, after map[string]uint64) error {
	for consumer, seq := range after {
		if seq < before[consumer] {
			return fmt.Errorf("consumer %s stands at %d, was at %d", consumer, seq, before[consumer])
		}
	}
	return nil
}

// AwaitUnlisted reports whether to list the streams and copy them again, after an attempt has ended
// with err. If so, it first waits. A cluster lists a stream only a moment after it has accepted its
// snapshot, so the list may have lacked the copy that an interrupted run had just begun.
func AwaitUnlisted(ctx context.Context, attempt int, err error) bool {
	if !jsapi.HasCode(err, jsapi.RestoreNameInUse) || attempt == maxCopyAttempts {
		return false
	}
	return pause.For(ctx, firstReplyTimeout) == nil
}
