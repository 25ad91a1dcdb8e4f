package kv

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// An Identity distinguishes a bucket from other buckets of the same name: from one that was lost before it, and
// from one in another JetStream. The zero Identity stands for a bucket that does not exist.
type Identity struct {
	Created time.Time `json:"created,omitzero"`
	// Domain is the JetStream domain that stores the bucket. It is only shown to people, because separate
	// JetStreams need not have a domain.
	Domain string `json:"domain,omitempty"`
}

// Exists reports whether id stands for a bucket.
func (id Identity) Exists() bool { return !id.Created.IsZero() }

// Same reports whether both identities stand for the same bucket, or both for none.
func (id Identity) Same(other Identity) bool { return id.Created.Equal(other.Created) }

// Identity reads the identity of the bucket that exists now, which may differ from the one that was opened.
func (b *Bucket) Identity(ctx context.Context) (Identity, error) {
	var id Identity
	err := b.readAPI(ctx, verbInfo+b.stream(), "", &id)
	if err != nil && !errors.Is(err, ErrNoBucket) {
		return Identity{}, fmt.Errorf("bucket %s: %w", b.cfg.Name, err)
	}
	return id, nil
}

// Created returns the creation time of the bucket that was opened last, or the zero time before the first opening.
func (b *Bucket) Created() time.Time { return b.createdAt() }
