package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

const (
	// maxLeaderLag is how long before a read its leader must have heard from a majority. No
	// successor can have stored anything before that contact. The time is shorter than the silence
	// after which embedded servers begin an early election.
	maxLeaderLag = 500 * time.Millisecond
	// contactPollInterval is how often a read asks whether the leader has had that contact.
	contactPollInterval = 50 * time.Millisecond
)

// A storedState is the state of a key as the stream has it. It has no data if the key has none.
type storedState struct {
	data    []byte
	stamp   consumerecord.StateStamp
	version stateVersion
}

func newStoredState(m rawMsg) storedState {
	stored := storedState{data: m.Data, version: stateVersion{seq: m.Seq, empty: len(m.Data) == 0, seenAt: time.Now()}}
	if len(m.Header) > 0 {
		stored.stamp = consumerecord.ParseStateStamp(m.message(0).Header)
	}
	return stored
}

// replacesExpired reports whether s says the same as the earlier version old: that the key has no
// state. An expired deletion marker leaves nothing, or a marker of the server, which has no stamp.
func (s storedState) replacesExpired(old stateVersion) bool {
	return old.empty && s.version.empty && s.stamp.Seq == 0
}

// readState reads a state with one request. A deposed leader can reply with an old one.
func (s streamClient) readState(ctx context.Context, subject string) (storedState, error) {
	m, err := s.getMsg(ctx, map[string]any{"last_by_subj": subject})
	return newStoredState(m), err
}

// readCurrentState is readState without stale reads: see currentMsg.
func (s streamClient) readCurrentState(ctx context.Context, subject string) (storedState, error) {
	m, err := s.currentMsg(ctx, subject)
	return newStoredState(m), err
}

// currentMsg returns the last message with a subject. No newer one was stored more than
// maxLeaderLag before the call. If that cannot be shown, the error wraps errStaleRead.
//
// A reply of STREAM.MSG.GET does not name its server. So the request is sent between two replies of
// the same confirmed leader, which therefore gets it too. If a deposed leader is reachable as well,
// there are two replies.
func (s streamClient) currentMsg(ctx context.Context, subject string) (rawMsg, error) {
	query := map[string]any{"last_by_subj": subject}
	before, err := s.awaitLeaderContact(ctx)
	if err != nil {
		return rawMsg{}, err
	}
	if !isReplicated(before) {
		return s.getMsg(ctx, query)
	}

	request, err := json.Marshal(query)
	if err != nil {
		return rawMsg{}, err
	}
	replies, err := s.requestMany("STREAM.MSG.GET", request, 2)
	if err != nil {
		return rawMsg{}, err
	}
	defer replies.close()
	limited, cancel := context.WithTimeout(ctx, sendTimeout(MaxStateBytes))
	defer cancel()
	reply, err := replies.next(limited)
	if err != nil {
		return rawMsg{}, s.explainRefusal(err)
	}

	after, err := s.info(ctx)
	if err != nil {
		return rawMsg{}, err
	}
	if len(replies.msgs) > 0 || leaderOf(after.Cluster) != leaderOf(before.Cluster) {
		return rawMsg{}, fmt.Errorf("%w: stream %s is changing its leader", errStaleRead, s.name)
	}
	return parseRawMsg(reply.Data)
}

// awaitLeaderContact returns the stream's state from a leader that has heard from a majority since
// maxLeaderLag before the call. The leader of an idle stream does so at its next heartbeat.
func (s streamClient) awaitLeaderContact(ctx context.Context) (*jetstream.StreamInfo, error) {
	began := time.Now()
	for {
		waited := time.Since(began) // the leader builds its reply later than this
		info, err := s.info(ctx)
		if err != nil || replicas.HasMajority(info.Cluster, waited+maxLeaderLag) {
			return info, err
		}
		if waited > leaderCheckDelay {
			return nil, fmt.Errorf("%w: %s has lost contact with the other replicas of stream %s", errStaleRead, info.Cluster.Leader, s.name)
		}
		if err := pause.For(ctx, contactPollInterval); err != nil {
			return nil, err
		}
	}
}

// A replyQueue has the replies to one request.
type replyQueue struct {
	sub  *nats.Subscription
	msgs chan *nats.Msg // if it is full, nats.go drops further replies
}

// requestMany sends a request about the stream, and keeps up to size replies. The caller must close
// the result.
func (s streamClient) requestMany(verb string, query []byte, size int) (*replyQueue, error) {
	nc := s.js.Conn()
	msgs := make(chan *nats.Msg, size)
	sub, err := nc.ChanSubscribe(nc.NewInbox(), msgs)
	if err != nil {
		return nil, err
	}
	if err := nc.PublishRequest(s.apiSubject(verb), sub.Subject, query); err != nil {
		sub.Unsubscribe()
		return nil, err
	}
	return &replyQueue{sub: sub, msgs: msgs}, nil
}

func (q *replyQueue) next(ctx context.Context) (*nats.Msg, error) {
	select {
	case m := <-q.msgs:
		if m.Header.Get("Status") == "503" {
			return nil, nats.ErrNoResponders
		}
		return m, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (q *replyQueue) close() { q.sub.Unsubscribe() }
