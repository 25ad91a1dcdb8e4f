package kv_test

import (
	"bytes"
	"context"
	"reflect"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// JetStream prefers the cluster of the client, both for a new stream and for one whose placement
// has changed. The bucket must stay in its own, wherever the repair runs.
func TestMoveKeepsTheBucketInItsCluster(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	const home, remote = 0, 1
	c := natstest.StartSupercluster(t, 0, 1, 1)
	tags := []string{"!slow"} // all servers match
	tagged := &jetstream.Placement{Tags: tags}
	pinned := &jetstream.Placement{Cluster: c.RegionName(home)}
	both := &jetstream.Placement{Cluster: c.RegionName(home), Tags: tags}

	for _, tc := range []struct {
		name               string
		set, want          *jetstream.Placement
		beginsIn, finishIn int
	}{
		{name: "none", beginsIn: remote, finishIn: remote},
		{name: "none-resumed-remotely", beginsIn: home, finishIn: remote},
		{name: "cluster", set: pinned, want: pinned, beginsIn: remote, finishIn: remote},
		{name: "tags", set: tagged, want: both, beginsIn: remote, finishIn: remote},
		{name: "tags-at-home", set: tagged, want: tagged, beginsIn: home, finishIn: home},
		{name: "tags-resumed-remotely", set: tagged, want: both, beginsIn: home, finishIn: remote},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			f := newMovedFabric(t, natstest.Dial(t, c.RegionURL(home)), tc.name, 1)
			f.settings.Placement = tc.set
			natstest.UpdateStream(t, f.js, f.settings)

			if tc.beginsIn != tc.finishIn {
				f.interruptAtDeletion(t, c.RegionURL(tc.beginsIn))
			}
			b := f.handle(t, natstest.Dial(t, c.RegionURL(tc.finishIn)))
			natstest.Must(b.RaiseRevision(within(t, moveTimeout), f.minRev, false))(t)

			// The move ends with a wait of one lease, in which JetStream could relocate the bucket.
			info := natstest.Stream(t, f.js, f.settings.Name).CachedInfo()
			if got, want := info.Cluster.Name, c.RegionName(home); got != want {
				t.Errorf("the bucket is in %s, want %s", got, want)
			}
			if got := info.Config.Placement; !reflect.DeepEqual(got, tc.want) {
				t.Errorf("the placement is %+v, want %+v", got, tc.want)
			}
			f.checkRecords(t, b)
		})
	}
}

// interruptAtDeletion begins a move at the server url, and ends it when it has deleted the bucket.
func (f *movedFabric) interruptAtDeletion(t *testing.T, url string) {
	ctx, kill := context.WithCancel(within(t, moveTimeout))
	defer kill()
	nc := natstest.Dial(t, url, nats.SetCustomDialer(tapDialer{tap: func(written []byte) {
		isProbe := bytes.Contains(written, []byte("permission probe"))
		if bytes.Contains(written, []byte("STREAM.DELETE.KV_")) && !isProbe {
			kill()
		}
	}}))
	if _, err := f.handle(t, nc).RaiseRevision(ctx, f.minRev, false); err == nil {
		t.Fatal("the move was not interrupted")
	}
}
