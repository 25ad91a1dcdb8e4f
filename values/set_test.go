package values_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

func TestValuesAreReadAsWritten(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer := open(t, s, "a")
		want := state{"db/host.name": "x", "db/empty": "", "..": "dots", strings.Repeat("k", 200): strings.Repeat("\x00\xff", values.MaxSize/2)}
		for _, key := range []string{"db:5432", "app,dev", "a=b", "a.b", "user@host", "two words", "é", "*", ">", `"\`, strings.Repeat("ä", 100)} {
			want[key] = key
		}
		want["long: too"] = strings.Repeat("x", 5000)
		written := map[string]values.Entry{}
		for key, value := range want {
			written[key] = put(t, writer, key, value)
		}

		for _, reader := range []*values.Set{writer, open(t, s, "b"), open(t, s, "c", passive)} {
			for key, value := range want {
				e, err := reader.Get(t.Context(), key)
				if err != nil || e.Key != key || e.Value == nil || string(e.Value) != value || e.Revision != written[key].Revision {
					t.Errorf("Get(%.20q) = %.20q at %d, %v; want %.20q at %d", key, e.Value, e.Revision, err, value, written[key].Revision)
				}
			}
			if !maps.Equal(list(t, reader), want) || !maps.Equal(cached(t, reader), want) {
				t.Errorf("List has %d keys and Cached %d, want the %d written values", len(list(t, reader)), len(cached(t, reader)), len(want))
			}
		}

		if got := stateOf(natstest.Must(writer.List(t.Context(), "db:"))(t)); !maps.Equal(got, state{"db:5432": "db:5432"}) {
			t.Errorf("List(db:) = %v, want only db:5432", got)
		}
		var keys []string
		for _, e := range natstest.Must(writer.List(t.Context(), "db/"))(t) {
			keys = append(keys, e.Key)
		}
		if want := []string{"db/empty", "db/host.name"}; !slices.Equal(keys, want) {
			t.Errorf("List(db/) = %q, want %q", keys, want)
		}
	})
}

func TestSetsAndEnvsAreSeparate(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		put(t, setOf(t, node), "k", "1")

		for name, other := range map[string]*values.Set{
			"another set":      natstest.Must(values.New(node, values.Config{Name: "cfg2"}))(t),
			"another Env":      open(t, s, "b", func(c *fabric.Config) { c.Env = "staging" }),
			"no bucket at all": open(t, s, "c", passive, func(c *fabric.Config) { c.Env = "unused" }),
		} {
			if _, err := other.Get(t.Context(), "k"); !errors.Is(err, values.ErrNotFound) {
				t.Errorf("%s: Get = %v, want ErrNotFound", name, err)
			}
			if got := cached(t, other); len(got) > 0 {
				t.Errorf("%s: Cached = %v, want nothing", name, got)
			}
		}
	})
}

func TestBadInputIsRefused(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, node := t.Context(), join(t, s.Link(), "a")
		set := setOf(t, node)

		illegal := []error{errorOf(values.New(node, values.Config{})), errorOf(values.New(node, values.Config{Name: "a.b"}))}
		for _, key := range []string{"", "a\n", "\x00", "\x7f", "\u0085", "\xff", strings.Repeat("k", 201), strings.Repeat("ä", 101)} {
			illegal = append(illegal, errorOf(set.Get(ctx, key)), errorOf(set.Put(ctx, key, nil)), set.Delete(ctx, key))
		}
		illegal = append(illegal, errorOf(set.List(ctx, "db/*")), errorOf(set.List(ctx, "db.>")), nodetest.FirstError(set.Watch(ctx, "db/*")))
		for i, err := range illegal {
			if _, ok := errors.AsType[*fabric.NameError](err); !ok {
				t.Errorf("illegal name %d: got %v, want a NameError", i, err)
			}
		}

		for name, tt := range map[string]struct{ got, want error }{
			"no node":        {errorOf(values.New(nil, values.Config{Name: "cfg"})), fabric.ErrConfig},
			"no function":    {errorOf(set.Update(ctx, "k", nil)), fabric.ErrConfig},
			"a large value":  {errorOf(set.Put(ctx, "k", make([]byte, values.MaxSize+1))), fabric.ErrTooLarge},
			"a passive node": {errorOf(open(t, s, "p", passive).Put(ctx, "k", nil)), fabric.ErrPassive},
		} {
			if !errors.Is(tt.got, tt.want) {
				t.Errorf("%s: got %v, want %v", name, tt.got, tt.want)
			}
		}
		if got := list(t, set); len(got) > 0 {
			t.Errorf("the set has %v, want nothing", got)
		}
	})
}

func errorOf[T any](_ T, err error) error { return err }

func TestForeignRecordIsNoValue(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, set := t.Context(), open(t, s, "a")
		put(t, set, "k", "1")
		f := follow(t, set, "")
		f.await(t, state{"k": "1"}, time.Second)

		natstest.Request(t, s.Connect(), keyPrefix+"k", []byte(`{"key":"u.cfg.k","exists":true,"data":"OQ=="}`))
		time.Sleep(10 * time.Second)
		f.await(t, state{"k": "1"}, 0)
		for _, err := range []error{errorOf(set.Get(ctx, "k")), errorOf(set.List(ctx, "")), errorOf(set.Update(ctx, "k", increment))} {
			if !errors.Is(err, fabric.ErrForeignRecord) {
				t.Errorf("got %v, want ErrForeignRecord", err)
			}
		}

		put(t, set, "k", "2")
		f.await(t, state{"k": "2"}, time.Second)
	})
}

// A leader that is cut off keeps replying for many seconds after its successor has begun to write.
func TestNoResultComesFromALeaderThatIsCutOff(t *testing.T) {
	natstest.Long(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		writer := setOf(t, joinCluster(t, c.Link(1), "w"))
		reader := setOf(t, joinCluster(t, c.Link(0), "r"))
		put(t, writer, "k", "old")
		time.Sleep(12 * time.Second)
		c.MoveLeaders(0)
		time.Sleep(time.Second)

		c.Isolate(0)
		defer c.Heal()
		latest := put(t, writer, "k", "new")
		put(t, writer, "added", "new")

		const timeout = 200 * time.Millisecond
		for range 10 {
			if e, err := reader.Get(natstest.Within(t, timeout), "k"); err == nil {
				t.Fatalf("Get = %q, want an error", e.Value)
			}
			if entries, err := reader.List(natstest.Within(t, timeout), ""); err == nil {
				t.Fatalf("List = %v, want an error", stateOf(entries))
			}
			if _, err := reader.PutIf(natstest.Within(t, timeout), "k", nil, latest.Revision); errors.Is(err, values.ErrConflict) {
				t.Fatalf("PutIf with the current revision = %v, want no conflict", err)
			}
			if err := reader.Delete(natstest.Within(t, timeout), "added"); errors.Is(err, values.ErrNotFound) {
				t.Fatalf("Delete of a key that exists = %v, want another error", err)
			}
		}
	})
}
