package valueusage_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/valueusage"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/values"
)

func bucketOf(node *fabric.Node) *kv.Bucket { return inside.Host(node).Session.Bucket() }

func wantSets(t *testing.T, r *valueusage.Reader, want ...valueusage.Set) {
	t.Helper()
	if got := natstest.Must(r.Sets(t.Context()))(t); !slices.Equal(got, want) {
		t.Errorf("Sets = %v, want %v", got, want)
	}
}

func TestSetsAreCountedWithoutTheirValues(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct{ keys, size, maxBytesPerKey int }{
		"a few long values are read by their heads": {keys: 4, size: 60_000, maxBytesPerKey: 7000},
		"many values are read by their headers":     {keys: 100, size: 4000, maxBytesPerKey: 600},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			ctx, writer := t.Context(), nodetest.Join(t, "", "writer", nodetest.WithLink(s.Link()))
			rules := natstest.Must(values.New(writer, values.Config{Name: "rules"}))(t)
			for i := range tt.keys {
				natstest.Must(rules.Put(ctx, fmt.Sprint(i), make([]byte, tt.size)))(t)
			}
			flags := natstest.Must(values.New(writer, values.Config{Name: "flags"}))(t)
			natstest.Must(flags.Put(ctx, "empty", nil))(t)

			link, down := s.Link(), natstest.NewLine(1e9)
			observer := nodetest.Join(t, "", "observer", nodetest.WithLink(link), func(c *fabric.Config) { c.Passive = true })
			link.UseLines(natstest.NewLine(1e9), down)
			r := valueusage.NewReader(bucketOf(observer))
			wantSets(t, r, valueusage.Set{Name: "flags", Keys: 1}, valueusage.Set{Name: "rules", Keys: tt.keys, Bytes: int64(tt.keys * tt.size)})
			if got, limit := down.Carried(), tt.keys*tt.maxBytesPerKey; got > limit {
				t.Errorf("the reader has received %d bytes, want at most %d", got, limit)
			}

			// The next call follows the changes, and leaves out a set that has only deleted keys.
			natstest.Check(t, flags.Delete(ctx, "empty"))
			natstest.Must(rules.Put(ctx, "0", make([]byte, tt.size+1)))(t)
			wantSets(t, r, valueusage.Set{Name: "rules", Keys: tt.keys, Bytes: int64(tt.keys*tt.size + 1)})
		})
	}
}

// Release 0.22.0 stores no labels.
func TestRecordsWithoutLabelsAreCounted(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := bucketOf(nodetest.Join(t, "", "a", nodetest.WithLink(s.Link())))
		store := func(key string, value []byte) {
			natstest.Must(b.Put(t.Context(), kv.Write{Key: key, Value: value}))(t)
		}
		freed := valuerecord.Freed{Key: bucketkey.FreedValuesFor("u.short.k"), Horizon: 10}
		store(freed.Key, freed.Encode())
		for _, r := range []valuerecord.Record{
			{Key: "u.long.k", Exists: true, Data: make([]byte, 60_000)},
			{Key: "u.short.k", Base: 10, Exists: true, Data: make([]byte, 5)},
			{Key: "u.short.deleted", Base: 10},
			{Key: "u.short.obsolete", Base: 9, Exists: true},
		} {
			store(r.Key, r.Encode())
		}

		got := natstest.Must(valueusage.NewReader(b).Sets(t.Context()))(t)
		if len(got) != 2 {
			t.Fatalf("Sets = %v, want long and short", got)
		}
		if got[0].Keys != 1 || got[0].Bytes < 57_000 || got[0].Bytes > 63_000 {
			t.Errorf("got %v, want one key of about 60,000 bytes", got[0])
		}
		if want := (valueusage.Set{Name: "short", Keys: 1, Bytes: 5}); got[1] != want {
			t.Errorf("got %v, want %v", got[1], want)
		}
	})
}
