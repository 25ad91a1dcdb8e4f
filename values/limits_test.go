package values_test

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/values"
)

func bucketBytes(t *testing.T, nc *nats.Conn) uint64 {
	return natstest.Stream(t, natstest.JetStream(t, nc), nodetest.Bucket).CachedInfo().State.Bytes
}

// fill adds values of a size until there is no room, and returns their keys.
func fill(t *testing.T, set *values.Set, prefix string, size int) (keys []string) {
	for {
		key := fmt.Sprint(prefix, len(keys))
		if _, err := set.Put(t.Context(), key, make([]byte, size)); err != nil {
			wantError(t, "Put of "+key, err, values.ErrFull)
			return keys
		}
		keys = append(keys, key)
	}
}

func TestValuesLeaveRoomForLeases(t *testing.T) {
	natstest.Long(t)
	const capacity, size = 2 << 20, 8000
	for name, limit := range map[string]func(*testing.T, *natstest.Server) func(*fabric.Config){
		"the bucket has a limit": func(*testing.T, *natstest.Server) func(*fabric.Config) {
			return func(c *fabric.Config) { c.BucketBytes = capacity }
		},
		"the account has a limit": func(t *testing.T, s *natstest.Server) func(*fabric.Config) {
			limits := map[string]server.JetStreamAccountLimits{"": {MaxMemory: -1, MaxStore: capacity, MaxStreams: -1, MaxConsumers: -1}}
			natstest.Check(t, s.Running().GlobalAccount().UpdateJetStreamLimits(limits))
			return func(*fabric.Config) {}
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			tune, nc := limit(t, s), s.Connect()
			nodes := []*fabric.Node{join(t, s.Link(), "a", tune), join(t, s.Link(), "b", tune)}

			// Replaced values keep their pages for a while, so rewriting them all needs room too.
			var wg sync.WaitGroup
			for i := range 40 {
				set := setOf(t, nodes[i%2])
				wg.Go(func() {
					for _, key := range fill(t, set, fmt.Sprint(i, "-"), size) {
						for range 2 {
							wantError(t, "a rewrite", nodetest.Unless(values.ErrFull, errorOf(set.Put(t.Context(), key, make([]byte, size)))), nil)
						}
					}
				})
			}
			wg.Wait()

			if got := bucketBytes(t, nc); got < capacity*4/10 || got > capacity*7/10 {
				t.Errorf("the bucket holds %d of %d bytes, want 40 to 70 %%", got, capacity)
			}
			nodetest.Campaign(t, nodetest.BillingElection(nodes[0]))
			wantError(t, "a value above 1/256 of the limit", errorOf(setOf(t, nodes[0]).Put(t.Context(), "large", make([]byte, 9000))), values.ErrFull)
		})
	}
}

func TestShortValuesThatGrowLeaveRoomForLeases(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const capacity, keys = 1 << 20, 400
		set := open(t, s, "a", smallBucket)
		for i := range keys {
			put(t, set, fmt.Sprint(i), "")
		}

		var wg sync.WaitGroup
		for i := range keys {
			wg.Go(func() {
				wantError(t, "Put", nodetest.Unless(values.ErrFull, errorOf(set.Put(t.Context(), fmt.Sprint(i), make([]byte, 1800)))), nil)
			})
		}
		wg.Wait()

		if got := bucketBytes(t, s.Connect()); got < capacity*45/100 || got > capacity*55/100 {
			t.Errorf("the bucket holds %d of %d bytes, want about half", got, capacity)
		}
	})
}

func TestBurstOfWritesCostsNoLease(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.SlowDisk(natstest.BucketWrites, 50*time.Millisecond)
		node := join(t, s.Link(), "a", nodetest.WithLease(3*time.Second))
		set, incarnation := setOf(t, node), node.Incarnation()
		const writers = 200
		for i := range writers {
			put(t, set, fmt.Sprint(i), "0")
		}

		var wg sync.WaitGroup
		for i := range writers {
			wg.Go(func() { wantError(t, "Put", errorOf(set.Put(t.Context(), fmt.Sprint(i), []byte("1"))), nil) })
		}
		time.Sleep(time.Second)
		began := time.Now()
		nodetest.Campaign(t, nodetest.BillingElection(node))
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("an election took %v during the burst, want at most 2s", took)
		}
		wg.Wait()

		if got := node.Incarnation(); got != incarnation {
			t.Errorf("the node has the incarnation %d, want %d", got, incarnation)
		}
	})
}

func TestReplacedPagesAreDeleted(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		for i := range 4 { // each writer exits, as the command does
			node := join(t, s.Link(), nodetest.NumberedPID(i))
			put(t, setOf(t, node), "k", string(make([]byte, 30_000)))
			nodetest.Leave(t, node)
		}
		time.Sleep(3 * time.Second)

		if got := bucketBytes(t, s.Connect()); got > 60_000 {
			t.Errorf("the bucket holds %d bytes, want one copy of the value", got)
		}
	})
}

func TestFullSetFreesItsDeletedKeys(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := open(t, s, "a"), open(t, s, "b")
		put(t, a, "db:5432", "keys of both stored forms count")
		if got := 1 + len(fill(t, a, "k", 1)); got != values.MaxKeys {
			t.Fatalf("the set took %d keys, want %d", got, values.MaxKeys)
		}
		began := time.Now()
		wantError(t, "a further key", errorOf(a.Put(t.Context(), "further", nil)), values.ErrFull)
		if took := time.Since(began); took > 0 {
			t.Errorf("ErrFull took %v, want no wait", took)
		}
		put(t, a, "k0", "a key that exists can still change")

		natstest.Check(t, b.Delete(t.Context(), "k1"))
		natstest.Check(t, b.Delete(t.Context(), "db:5432"))
		put(t, a, "further", "1")
		put(t, a, "further:2", "the records of freed keys do not count")
		wantError(t, "a third key", errorOf(a.Put(t.Context(), "further:3", nil)), values.ErrFull)
	})
}

// churn creates and deletes keys in a small bucket until it has had to free them.
func churn(t *testing.T, set *values.Set) {
	for i := range 1100 {
		key := fmt.Sprintf("%0200d", i)
		put(t, set, key, "1")
		natstest.Check(t, set.Delete(t.Context(), key))
	}
}

// recordOf returns the last message of a key as it was stored, and nil if there is none.
func recordOf(t *testing.T, nc *nats.Conn, key string) *jetstream.RawStreamMsg {
	m, err := natstest.Stream(t, natstest.JetStream(t, nc), nodetest.Bucket).GetLastMsgForSubject(t.Context(), "$KV.fab_t_production."+bucketkey.SharedValue("cfg", key))
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil
	}
	return natstest.Must(m, err)(t)
}

func TestFreedKeysStayDeleted(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, nc, node := t.Context(), s.Connect(), join(t, s.Link(), "a", smallBucket)
		set, tokens := setOf(t, node), twoTokens(t, node)
		want := state{"kept": string(put(t, set, "kept", "1").Value), "kept:too": string(put(t, set, "kept:too", "1").Value)}
		f := follow(t, open(t, s, "r", passive), "")

		old := map[string]*jetstream.RawStreamMsg{}
		for key, value := range (state{"short": "1", "long": strings.Repeat("1", 4000), "short:b64": "1", "long:b64": strings.Repeat("1", 4000)}) {
			put(t, set, key, value)
			old[key] = recordOf(t, nc, key)
			natstest.Check(t, set.Fenced(tokens[1]).Delete(ctx, key))
		}
		churn(t, set)
		time.Sleep(10 * time.Second)
		if m := recordOf(t, nc, "short"); m != nil {
			t.Fatalf("the deleted key has the record %s, want none", m.Data)
		}
		for key := range old {
			wantError(t, "a former holder's Put of "+key, errorOf(set.Fenced(tokens[0]).Put(ctx, key, nil)), values.ErrFenced)
		}

		// A crash brings back the newest record that is still in a file. Whether that is a value
		// depends on which files the server has compacted, so the test stores the values again. That
		// also gives them new revisions, as a restore would.
		s.RestartAsAfterCrash()
		time.Sleep(10 * time.Second)
		nc = s.Connect()
		for key, m := range old {
			var rev uint64
			if last := recordOf(t, nc, key); last != nil {
				rev = last.Sequence
			}
			m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, fmt.Sprint(rev))
			natstest.Must(natstest.JetStream(t, nc).PublishMsg(ctx, &nats.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data}))(t)
		}

		fresh, began := open(t, s, "b"), time.Now()
		if got := list(t, fresh); !maps.Equal(got, want) || !maps.Equal(cached(t, fresh), want) {
			t.Errorf("List has %d keys and Cached %d, want only %v", len(got), len(cached(t, fresh)), want)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("reading took %v, want no wait for the missing pages", took)
		}
		time.Sleep(10 * time.Second)
		f.await(t, want, 0)

		for key := range old {
			wantError(t, "Get of "+key, errorOf(fresh.Get(ctx, key)), values.ErrNotFound)
			want[key] = string(natstest.Must(fresh.PutIf(ctx, key, []byte("2"), 0))(t).Value)
		}
		f.await(t, want, time.Second)
	})
}

// The key is absent again when the creation is retried, as it was when the call read it.
func TestCreationIsNotRepeatedAfterItsKeyWasFreed(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := open(t, s, "b", smallBucket, nodetest.WithLease(nodetest.UnexpiringLease))
		a, link := joinLosingReply(t, s)
		result := natstest.Go(func() error { return errorOf(a.Put(t.Context(), "k", []byte("1"))) })
		time.Sleep(100 * time.Millisecond)
		link.Sever()

		natstest.Check(t, b.Delete(t.Context(), "k"))
		churn(t, b)
		time.Sleep(3 * time.Second)
		link.Heal()

		wantError(t, "Put", <-result, fabric.ErrUnknownOutcome)
		wantError(t, "Get", errorOf(b.Get(t.Context(), "k")), values.ErrNotFound)
	})
}
