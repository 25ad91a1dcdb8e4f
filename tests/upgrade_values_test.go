//go:build unix

package tests

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

// The previous release frees the deleted keys of a set that also has keys in the encoded form.
func TestPreviousReleaseKeepsEncodedKeys(t *testing.T) {
	t.Parallel()
	old, s, ctx := previousRelease.fabricNode(t), natstest.Start(t), t.Context()
	runOld := func(args ...string) (string, error) {
		out, err := exec.Command(old, append(args, "-s", s.URL(), "-k", "t")...).CombinedOutput()
		return string(out), err
	}
	node := nodetest.Join(t, s.URL(), "a", func(c *fabric.Config) { c.BucketBytes = 1 << 20 })
	set := natstest.Must(values.New(node, values.Config{Name: "cfg"}))(t)
	kept := map[string]int{"plain": 1, "db:5432": 1, "long value": 4000}
	for key, size := range kept {
		natstest.Must(set.Put(ctx, key, make([]byte, size)))(t)
	}

	// The deletion gains no room, so the next write must free the key.
	natstest.Must(set.Put(ctx, "deleted", nil))(t)
	filler := natstest.Must(values.New(node, values.Config{Name: "filler"}))(t)
	for i := 0; ; i++ {
		_, err := filler.Put(ctx, fmt.Sprint(i), make([]byte, 1800))
		if errors.Is(err, values.ErrFull) {
			break
		}
		natstest.Check(t, err)
	}
	natstest.Check(t, set.Delete(ctx, "deleted"))
	out, _ := runOld("value", "set", "cfg", "added", "1") // the set may stay full
	bucket := natstest.Stream(t, natstest.JetStream(t, s.Connect()), nodetest.Bucket)
	if _, err := bucket.GetLastMsgForSubject(ctx, "$KV.fab_t_production.u.cfg._.freed"); err != nil {
		t.Fatalf("the previous release has freed no key: %v; it printed %s", err, out)
	}

	for key, size := range kept {
		if e, err := set.Get(ctx, key); err != nil || len(e.Value) != size {
			t.Errorf("Get(%q) = %d bytes, %v; want %d", key, len(e.Value), err, size)
		}
	}
	if out, err := runOld("value", "list", "cfg"); err != nil || !strings.Contains(out, "db:5432") {
		t.Errorf("the previous release lists %q, %v; want the key db:5432 too", out, err)
	}
	if out, _ := runOld("doctor"); strings.Contains(out, "u.cfg.") {
		t.Errorf("the previous doctor prints %q, want no complaint about a record of the set", out)
	}
}
