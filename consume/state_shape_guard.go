package consume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// maxLoggedFields limits the memory of a shapeGuard, because a marshaler can write any names.
const maxLoggedFields = 100

// errShapeUnknown means that an attempt does not count, because its change could not be checked.
var errShapeUnknown = errors.New("cannot read the newest shape of the states")

// A lostFieldError refuses a change that would lose a field of a later release. The key waits,
// without using an attempt.
type lostFieldError struct{ key, field string }

// Error has the key last, because a cursor stores only the start of the text, beside the key.
// The link fits into that start if the name of the field has at most 38 bytes.
func (e *lostFieldError) Error() string {
	return fmt.Sprintf("field %s of a later release would be lost: deploy that release again, or see docs/streams.md; key %q waits",
		e.field, e.key)
}

// A shapeGuard decides which unknown fields a change of a state may drop. A field that the group's
// newest shape has belongs to a later release, and must stay. The program has removed any other.
//
// A member stores its shape before it handles a partition. So a read that begins after a state was
// read finds the shape of that state's writer, or a newer shape.
type shapeGuard struct {
	client   streamClient
	progress string
	logger   *slog.Logger
	own      *consumerecord.Shape
	subject  string // of the record of own
	data     []byte

	reads atomic.Uint64 // counts the reads of the newest shape that have begun
	// sem has capacity 1 and is full during such a read. It guards the next two fields.
	sem      chan struct{}
	later    *consumerecord.Shape // the newest shape; nil if that is own
	lastRead uint64               // the number of the read that has set later

	mu     sync.Mutex      // guards logged; no other lock is taken while it is held
	logged map[string]bool // the names of the fields that were dropped
}

func newShapeGuard(client streamClient, cfg Config, own *consumerecord.Shape) *shapeGuard {
	g := &shapeGuard{
		client: client, progress: cfg.Output.Progress, logger: cfg.Logger.With("group", cfg.Group), own: own,
		sem: make(chan struct{}, 1), logged: map[string]bool{},
	}
	g.subject, g.data = own.Encode(g.progress)
	return g
}

// storeOwn stores the member's shape, unless the stream has it already.
func (g *shapeGuard) storeOwn(ctx context.Context) error {
	stored, err := g.client.getMsg(ctx, map[string]any{"last_by_subj": g.subject})
	if err != nil || stored.Seq != 0 {
		return err
	}

	// The read may be stale, and a second copy would make a former release the newest.
	m := newLastingRecord(g.subject, streamrecord.KindStateShape, g.data)
	m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, "0")
	err = g.client.storeRecord(ctx, m)
	if jsapi.HasCode(err, jetstream.JSErrCodeStreamWrongLastSequence) {
		return nil
	}
	return err
}

// checkDropped returns a *lostFieldError if the state of key must keep one of the dropped fields.
// Otherwise it logs each field that is dropped for the first time.
func (g *shapeGuard) checkDropped(ctx context.Context, key string, dropped []unknownField) error {
	var lacked []unknownField
	for _, field := range dropped {
		lacked = append(lacked, field.lackedBy(g.own)...)
	}
	if len(lacked) == 0 {
		return nil
	}

	later, err := g.readLater(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", errShapeUnknown, err)
	}
	if later != nil {
		if i := slices.IndexFunc(lacked, func(field unknownField) bool { return field.mattersTo(later) }); i >= 0 {
			return &lostFieldError{key: key, field: lacked[i].nameIn(g.own)}
		}
	}

	for _, field := range lacked {
		if name := field.nameIn(g.own); !field.isZero() && g.markLogged(name) {
			g.logger.Warn("dropping a stored field that the newest type of the states does not have; this is logged once for each field",
				"field", name, "key", key)
		}
	}
	return nil
}

// readLater returns the group's newest shape, or nil if that is the member's own. The workers that
// arrive during one read share the next read.
func (g *shapeGuard) readLater(ctx context.Context) (*consumerecord.Shape, error) {
	begunBefore := g.reads.Load()
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	select {
	case g.sem <- struct{}{}:
		defer func() { <-g.sem }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if g.lastRead > begunBefore {
		return g.later, nil
	}

	read := g.reads.Add(1)
	newest, err := g.client.currentMsg(ctx, consumerecord.AllShapes(g.progress))
	if err != nil {
		return nil, err
	}
	var later *consumerecord.Shape
	if newest.Seq != 0 && newest.Subject != g.subject {
		var ok bool
		if later, ok = consumerecord.ParseShape(newest.Data); !ok {
			return nil, fmt.Errorf("the record is invalid; delete it: %s", advice.Target{}.NATS("stream rmm %s %d", g.client.name, newest.Seq))
		}
	}

	g.later = later
	g.lastRead = read
	return later, nil
}

// markLogged reports whether the drop of a field is yet to be logged.
func (g *shapeGuard) markLogged(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.logged[name] || len(g.logged) == maxLoggedFields {
		return false
	}
	g.logged[name] = true
	return true
}
