package tests

import (
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A placedFabric has its bucket in the first region. Everything else is done from the second.
type placedFabric struct {
	t         *testing.T
	cluster   *natstest.Cluster
	js        jetstream.JetStream
	placement *jetstream.Placement // that the operator has given the bucket
	remote    fabric.Config
	prefix    string // of the names of its streams
}

// JetStream stores a new stream in the cluster of the client, unless it has a placement. The streams
// of a fabric follow its bucket, wherever the process runs that creates or edits them.
func TestStreamsFollowTheBucket(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	c := natstest.StartSupercluster(t, 0, 1, 1)
	for env, placement := range map[string]*jetstream.Placement{"pinned": {Cluster: c.RegionName(0)}, "unpinned": nil} {
		t.Run(env, func(t *testing.T) {
			tune := func(cfg *fabric.Config) {
				cfg.Env = env
				cfg.Replicas = 1 // each region has one server
				cfg.Mailbox.Bytes = 1 << 20
			}
			f := &placedFabric{
				t: t, cluster: c, js: natstest.JetStream(t, natstest.Dial(t, c.RegionURL(0))), placement: placement,
				remote: nodetest.Config(c.RegionURL(1), "admin", tune), prefix: "fab_t_" + env,
			}
			nodetest.Leave(t, nodetest.Join(t, c.RegionURL(0), "creator", tune))
			bucket := f.configOf("KV_" + f.prefix)
			bucket.Placement = placement
			natstest.UpdateStream(t, f.js, bucket)

			f.checkMail()
			f.checkHistory()
			if placement != nil {
				nodetest.Join(t, c.RegionURL(1), "survivor", tune)
				natstest.DeleteStream(t, f.js, bucket.Name)
				f.checkPlace("after its loss", bucket.Name)
			}
		})
	}
}

func (f *placedFabric) checkMail() {
	mail, dead := f.prefix+"_mail", f.prefix+"_dead"
	natstest.Check(f.t, fabric.CreateMailboxes(natstest.Within(f.t, nodetest.WaitTimeout), f.remote, "a"))
	f.checkPlace("when it is new", mail)
	f.checkPlace("when it is new", dead)

	highNumbers := f.configOf(dead)
	highNumbers.FirstSeq = 1 << 40
	natstest.DeleteStream(f.t, f.js, dead)
	natstest.CreateStream(f.t, f.js, highNumbers)
	if changes := natstest.Must(fabric.RenewMail(natstest.Within(f.t, nodetest.WaitTimeout), f.remote, false))(f.t); len(changes) != 1 {
		f.t.Errorf("RenewMail = %v, want one change", changes)
	}
	f.checkPlace("after RenewMail", dead)
}

func (f *placedFabric) checkHistory() {
	history := f.prefix + "_history"
	natstest.Check(f.t, fabric.Record(natstest.Within(f.t, nodetest.WaitTimeout), f.remote, 0)) // the creator may have left too soon
	natstest.DeleteStream(f.t, f.js, history)
	natstest.Check(f.t, fabric.Record(natstest.Within(f.t, nodetest.WaitTimeout), f.remote, 0))
	f.checkPlace("when it is new", history)

	edited := f.configOf(history)
	edited.MaxAge = 30 * 24 * time.Hour
	natstest.UpdateStream(f.t, f.js, edited)
	const size = 2 << 20
	natstest.Check(f.t, fabric.Record(natstest.Within(f.t, nodetest.WaitTimeout), f.remote, size))
	f.checkPlace("after a change of its size", history)
	if got := f.configOf(history); got.MaxAge != edited.MaxAge || got.MaxBytes != size {
		f.t.Errorf("the history keeps %d bytes for %v, want %d for the operator's %v", got.MaxBytes, got.MaxAge, size, edited.MaxAge)
	}
}

// infoOf waits until a stream exists.
func (f *placedFabric) infoOf(stream string) (info *jetstream.StreamInfo) {
	f.t.Helper()
	nodetest.Until(f.t, func() error {
		st, err := f.js.Stream(natstest.Within(f.t, 2*time.Second), stream)
		if err == nil {
			info = st.CachedInfo()
		}
		return err
	})
	return info
}

func (f *placedFabric) configOf(stream string) jetstream.StreamConfig { return f.infoOf(stream).Config }

// checkPlace checks that a stream is in the first region, with the operator's placement and no other.
func (f *placedFabric) checkPlace(when, stream string) {
	f.t.Helper()
	info := f.infoOf(stream)
	if got, want := info.Cluster.Name, f.cluster.RegionName(0); got != want {
		f.t.Errorf("%s, %s is in %s, want %s", when, stream, got, want)
	}
	if got := info.Config.Placement; !reflect.DeepEqual(got, f.placement) {
		f.t.Errorf("%s, %s has the placement %+v, want %+v", when, stream, got, f.placement)
	}
}
