package workerpool

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// otherBatchPollInterval is how often a host checks whether the hosts of another batch have left.
const otherBatchPollInterval = 100 * time.Millisecond

// A batchIdentity tells the hosts of one batch from those of another in the same group, which would
// take a part of the indices and do other items with them. Each host puts a digest of its command
// line into its Meta before it joins the group, so every announcement comes with one.
type batchIdentity struct {
	group  string
	digest string // the command line itself may have a secret
}

func newBatchIdentity(group string, argv []string) batchIdentity {
	return batchIdentity{group: group, digest: fmt.Sprintf("%.4x", sha256.Sum256(fmt.Appendf(nil, "%q", argv)))}
}

func (id batchIdentity) metaKey() string { return "batch." + id.group }

// conflictsWith reports whether m is a host of another batch in the group.
func (id batchIdentity) conflictsWith(m fabric.Member) bool {
	digest, ok := m.Meta[id.metaKey()]
	return ok && digest != id.digest
}

// conflictError is the result of a host that has met m, a host of another batch.
func (id batchIdentity) conflictError(m fabric.Member) error {
	return exit.Usagef("%s runs a batch with another command line in the group %s, so each would do only a part of its items; "+
		"give each batch its own --group, or if this is one batch, give all hosts the same command, "+
		"and put what differs into a script or an environment variable", m.PID, id.group)
}

// publish puts the digest into the Meta of node.
func (id batchIdentity) publish(ctx context.Context, node *fabric.Node) error {
	return pause.Retry(ctx, isTemporaryMetaError, func() error { return node.SetMetaKey(ctx, id.metaKey(), id.digest) })
}

func isTemporaryMetaError(err error) bool { return !errors.Is(err, fabric.ErrConfig) }

// awaitOtherBatch waits until the group has no host of another batch, and fails if ctx ends first.
// It does not fail at once, because the previous batch may have ended on this host a moment before
// it does on the others, or one of its hosts may have crashed.
func (p *pool) awaitOtherBatch(ctx context.Context, node *fabric.Node, id batchIdentity) error {
	noteAt := time.Now().Add(waitNoteDelay)
	noted := false
	for {
		members := node.View().Members
		i := slices.IndexFunc(members, id.conflictsWith)
		if i < 0 {
			return nil
		}

		if !noted && time.Now().After(noteAt) {
			noted = true
			p.app.Note("waiting for %s, which runs a batch with another command line in the group %s", members[i].PID, id.group)
		}
		if pause.For(ctx, otherBatchPollInterval) != nil {
			return id.conflictError(members[i])
		}
	}
}
