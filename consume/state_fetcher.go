package consume

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

const (
	// maxFetchKeys stays below the server's limit of 1,024 messages in one reply.
	maxFetchKeys = 500
	// maxFetchBytes limits a reply, so that it cannot hold up the connection for long.
	maxFetchBytes = 1 << 20
	// fetchTimeout is short, because the caller has another way to read.
	fetchTimeout = time.Second
	// fetchPause is how long no fetch is tried after one has got no reply.
	fetchPause = 30 * time.Second
)

// A stateFetcher reads the states of all waiting workers with one direct get, which costs a small
// part of a STREAM.MSG.GET for each. It serves only the stream that Join has created, because a
// user's stream may not allow direct gets. Neither do the printed permissions, so it first asks.
//
// Any replica may reply, with a snapshot of any age. So each request also asks for a cursor that
// the member knows to be stored. A snapshot with that cursor, or with a later one, has all states
// that were stored before. Any other is dropped, and the workers ask the leader.
type stateFetcher struct {
	client   streamClient
	progress string

	// sem has capacity 1 and is full during a request, while the keys for the next one gather. It
	// guards the next three fields, and the results in each stateFetch.
	sem         chan struct{}
	asked       bool // permitted is known
	permitted   bool
	pausedUntil time.Time

	mu      sync.Mutex // guards waiting
	waiting []*stateFetch
}

// A stateFetch is the read of one worker.
type stateFetch struct {
	subject string
	// The cursor with the sequence cursorSeq is the last one of the key's partition. That sequence
	// is 0 if there is none.
	partition int
	cursorSeq uint64

	done   bool // a request has included this read
	ok     bool // it has given a result
	result storedState
}

// fetch returns the state under subject. ok is false if the caller must ask the leader.
func (f *stateFetcher) fetch(ctx context.Context, subject string, partition int, cursorSeq uint64) (_ storedState, ok bool) {
	own := &stateFetch{subject: subject, partition: partition, cursorSeq: cursorSeq}
	f.mu.Lock()
	f.waiting = append(f.waiting, own)
	f.mu.Unlock()

	f.sem <- struct{}{}
	defer func() { <-f.sem }()
	for !own.done {
		f.serve(ctx, f.takeWaiting())
	}
	return own.result, own.ok
}

func (f *stateFetcher) takeWaiting() []*stateFetch {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := min(len(f.waiting), maxFetchKeys)
	list := f.waiting[:n:n]
	f.waiting = f.waiting[n:]
	return list
}

// serve makes one request for list, and sets the results. The caller has acquired f.sem.
func (f *stateFetcher) serve(ctx context.Context, list []*stateFetch) {
	newest := list[0]
	subjects := make([]string, 0, len(list)+1)
	for _, read := range list {
		read.done = true
		subjects = append(subjects, read.subject)
		if read.cursorSeq > newest.cursorSeq {
			newest = read
		}
	}
	if !f.asked {
		f.asked = true
		f.permitted = f.mayGetDirectly(ctx)
	}
	if !f.permitted || time.Now().Before(f.pausedUntil) {
		return
	}

	cursor := consumerecord.OutputSubject(f.progress, newest.partition)
	found, err := f.lastMessages(ctx, append(subjects, cursor))
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrNoResponders) {
		f.pausedUntil = time.Now().Add(fetchPause)
	}
	if err != nil || found[cursor].version.seq < newest.cursorSeq {
		return
	}

	absent := newStoredState(rawMsg{})
	for _, read := range list {
		stored, exists := found[read.subject]
		if !exists {
			stored = absent
		}
		read.result, read.ok = stored, true
	}
}

// mayGetDirectly reports whether the server says that the user may send direct gets. Trying one
// would be logged as a violation, and would look like the cause of later timeouts.
func (f *stateFetcher) mayGetDirectly(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	m, err := conn.Request(ctx, f.client.js.Conn(), "$SYS.REQ.USER.INFO", nil)
	if err != nil {
		return false
	}

	var reply struct {
		User struct {
			Permissions struct {
				Publish struct {
					Allow []string `json:"allow"`
					Deny  []string `json:"deny"`
				} `json:"publish"`
			} `json:"permissions"`
		} `json:"data"`
	}
	if jsapi.Decode(m.Data, &reply) != nil {
		return false
	}
	subject, rules := f.client.apiSubject("DIRECT.GET"), reply.User.Permissions.Publish
	matches := func(filter string) bool { return names.Matches(subject, filter) }
	allowed := len(rules.Allow) == 0 || slices.ContainsFunc(rules.Allow, matches)
	return allowed && !slices.ContainsFunc(rules.Deny, matches)
}

// errIncompleteFetch means that the reply of a direct get may lack messages.
var errIncompleteFetch = errors.New("the reply of a direct get is incomplete")

// lastMessages returns the last message of those subjects that have one, as one replica has them.
func (f *stateFetcher) lastMessages(ctx context.Context, subjects []string) (map[string]storedState, error) {
	query, err := json.Marshal(map[string]any{"multi_last": subjects, "max_bytes": maxFetchBytes})
	if err != nil {
		return nil, err
	}
	replies, err := f.client.requestMany("DIRECT.GET", query, len(subjects)+1)
	if err != nil {
		return nil, err
	}
	defer replies.close()

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	found := map[string]storedState{}
	var previous uint64
	for {
		m, err := replies.next(ctx)
		if err != nil {
			return nil, err
		}

		// Each message, and the status at the end, names the message before it. That shows a loss.
		continues := m.Header.Get(jetstream.LastSequenceHeader) == strconv.FormatUint(previous, 10)
		switch status := m.Header.Get("Status"); {
		case status == "404" && m.Header.Get("Description") == "No Results":
			return nil, nil
		case status == "204" && continues && m.Header.Get("Nats-Num-Pending") == "0":
			return found, nil
		case status != "" || !continues || m.Header.Get(jetstream.StreamHeader) != f.client.name: // a mirror can reply too
			return nil, errIncompleteFetch
		}

		previous, err = strconv.ParseUint(m.Header.Get(jetstream.SequenceHeader), 10, 64)
		if err != nil {
			return nil, err
		}
		found[m.Header.Get(jetstream.SubjectHeader)] = storedStateOf(previous, m)
	}
}

// storedStateOf returns the state in a reply of a direct get.
func storedStateOf(seq uint64, m *nats.Msg) storedState {
	data := bytes.Clone(m.Data) // m.Data would keep the headers in memory
	stored := newStoredState(rawMsg{Seq: seq, Data: data})
	stored.stamp = consumerecord.ParseStateStamp(m.Header)
	return stored
}
