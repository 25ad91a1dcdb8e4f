//go:build unix

package web_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/status/web"
	"github.com/natsfabric/natsfabric/values"
)

func TestPageShowsAFullSetAsAProblem(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", Conn: c.s.Connect(), Lease: waitTimeout, BucketBytes: 8 << 20}))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	setOf := func(name string) *values.Set { return natstest.Must(values.New(node, values.Config{Name: name}))(t) }
	flags, documents := setOf("flags"), setOf("documents")
	natstest.Must(flags.Put(t.Context(), "secret-key", []byte("secret-value")))(t)
	b := open(t, c.url)
	b.until("#sets", "flags1 of 4,09612")
	b.until("#headline", "All is well")

	// A set has all the keys that it can have.
	var writers errgroup.Group
	writers.SetLimit(16)
	for i := range values.MaxKeys - 1 {
		writers.Go(func() error {
			_, err := flags.Put(t.Context(), fmt.Sprint(i), nil)
			return err
		})
	}
	natstest.Check(t, writers.Wait())
	b.until("#headline", "The set flags has 4096 of at most 4096 keys")
	b.until("#sets .full", "4,096 of 4,096")
	b.becomes("document.title", "(1) shop")

	// Another set uses up the room of all.
	var err error
	for i := 0; err == nil; i++ {
		_, err = documents.Put(t.Context(), fmt.Sprint(i), make([]byte, 16_000))
	}
	if !errors.Is(err, values.ErrFull) {
		t.Fatalf("Put = %v, want ErrFull", err)
	}
	b.until("#problems", "The room for shared values is ")
	b.until("#sets", "documents")
	b.until("#value-totals.full", "of their room used")
	b.pictures("values")

	b.search("docu")
	b.hasChildren("sets", 1)
	b.becomes("'^' + document.getElementById('sets').textContent", "^documents")
	b.lacks("Nothing matches", "4,096 of 4,096", "secret")
	for _, path := range []string{"status.json", "status.txt"} {
		if _, _, text := c.fetch(http.MethodGet, path, ""); !strings.Contains(text, "documents") || strings.Contains(text, "secret") {
			t.Errorf("%s is %q, want the sets without keys or values", path, text)
		}
	}
	b.checkConsole()
}

func TestPageSaysThatValuesAreStillBeingCounted(t *testing.T) {
	natstest.Slow(t)
	c := newTestFabric(t, web.Config{})
	node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: "a", Conn: c.s.Connect(), Lease: waitTimeout}))(t)
	t.Cleanup(func() { node.Leave(context.WithoutCancel(t.Context())) })
	b := open(t, c.url)
	b.until("#headline", "All is well")

	// Records without a label take a request each, so their count lasts for several snapshots.
	c.link.Delay(100 * time.Millisecond)
	bucket := inside.Host(node).Session.Bucket()
	for i := range 3000 {
		natstest.Must(bucket.Put(t.Context(), kv.Write{Key: bucketkey.SharedValue("rules", fmt.Sprint(i)), Value: []byte("{}")}))(t)
	}
	b.until("section:not([hidden]) #sets", "The keys are still being counted")
	b.until("#value-totals", "of their room used")
	b.lacks("0 sets")

	// The search does not deny that a set exists.
	b.search("rules")
	b.hasChildren("rows", 0)
	b.lacks("Nothing matches")
	b.checkConsole()
}
