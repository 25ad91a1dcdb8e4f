package workerpool

import (
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A batchSite is one server or three, on which a test starts the hosts of batches in the group g.
type batchSite struct {
	t       *testing.T
	connect func() fabric.Config
}

// onOneAndThreeServers runs f twice, in fake time.
func onOneAndThreeServers(t *testing.T, f func(t *testing.T, site batchSite)) {
	const lease = 10 * time.Second
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		f(t, batchSite{t: t, connect: func() fabric.Config {
			return fabric.Config{NATS: s.Link().Options(), Lease: lease}
		}})
	})
	t.Run("three servers", func(t *testing.T) {
		natstest.Medium(t)
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			links := 0
			f(t, batchSite{t: t, connect: func() fabric.Config {
				links++
				return fabric.Config{URL: memcluster.URLs, NATS: c.Link(links % 3).Options(), Lease: lease}
			}})
		})
	})
}

// itemsThatTake returns a batch that one worker does in the given time, without failures.
func itemsThatTake(total time.Duration) *batchItems {
	b := &batchItems{left: map[int]time.Duration{}}
	for item := range batchSize {
		b.left[item] = total / batchSize
	}
	return b
}

// start starts a host with one worker, and returns its result. The test fails if the host succeeds
// while items are left.
func (site batchSite) start(pid fabric.PID, command string, items *batchItems) <-chan error {
	host := &batchHost{
		pid: pid, argv: strings.Fields(command), items: items, lastRuns: map[int]workerRun{},
		cfg:   balance.Config{Group: "g", Workers: 1, Mode: balance.StrictEpoch},
		flags: &Flags{onChange: ChangeRestart, restartPolicy: policyNever},
	}
	connection := site.connect()
	return natstest.Go(func() error {
		err := host.run(site.t, connection)
		items.mu.Lock()
		defer items.mu.Unlock()
		if err == nil && len(items.left) > 0 {
			site.t.Errorf("%s has exited with 0, but %d items are left", pid, len(items.left))
		}
		return err
	})
}

// joinAsHost joins the fabric with the Meta of a host of a batch. The node runs no pool.
func (site batchSite) joinAsHost(pid fabric.PID, command, announcement string) *fabric.Node {
	id := newBatchIdentity("g", strings.Fields(command))
	cfg := site.connect()
	cfg.Cluster = "c"
	cfg.PID = pid
	cfg.Meta = map[string]string{id.metaKey(): id.digest, "done.g": announcement}
	return natstest.Must(fabric.Join(site.t.Context(), cfg))(site.t)
}

func isConflict(err error) bool {
	return exit.Code(err) == exit.Usage && strings.Contains(err.Error(), "another command line")
}

func TestSecondBatchInAGroupIsRefused(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, site batchSite) {
		june := site.start("a", "import june", itemsThatTake(otherBatchTimeout+20*time.Second))
		time.Sleep(5 * time.Second)

		july := site.start("b", "import july", itemsThatTake(time.Minute))

		if err := <-july; !isConflict(err) {
			t.Errorf("the second batch has ended with %v, want a refusal", err)
		}
		if err := <-june; err != nil {
			t.Errorf("the first batch has ended with %v, want nil", err)
		}
	})
}

// The other host has checked the group before this one was there, or has been cut off since then.
func TestBatchFailsWhenAnotherAppears(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, site batchSite) {
		june := site.start("a", "import june", itemsThatTake(time.Minute))
		time.Sleep(5 * time.Second)

		other := site.joinAsHost("b", "import july", "0 of 1")
		defer other.Leave(t.Context())

		if err := <-june; !isConflict(err) {
			t.Errorf("the batch has ended with %v, want a refusal", err)
		}
	})
}

func TestBatchWaitsForTheEndOfThePreviousOne(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, site batchSite) {
		june := site.start("a", "import june", itemsThatTake(10*time.Second))
		time.Sleep(5 * time.Second)

		items := itemsThatTake(10 * time.Second)
		july := site.start("b", "import july", items)
		julyToo := site.start("c", "import july", items)

		for host, result := range map[string]<-chan error{"a": june, "b": july, "c": julyToo} {
			if err := <-result; err != nil {
				t.Errorf("%s has ended with %v, want nil", host, err)
			}
		}
	})
}

// A host of the previous batch is still a member, and has announced the index that the slow host of
// this batch has now. Both batches have one command line.
func TestAnnouncementOfThePreviousBatchDoesNotCount(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, site batchSite) {
		previous := site.joinAsHost("previous", "import", "1 of 2")
		defer previous.Leave(t.Context())
		items := itemsThatTake(10 * time.Second)
		items.left[1] = 20 * time.Second

		quick := site.start("a", "import", items)
		time.Sleep(2 * time.Second)
		slow := site.start("b", "import", items)

		for host, result := range map[string]<-chan error{"a": quick, "b": slow} {
			if err := <-result; err != nil {
				t.Errorf("%s has ended with %v, want nil", host, err)
			}
		}
	})
}

func TestWhichMembersConflictWithABatch(t *testing.T) {
	hostOf := func(group string, argv ...string) fabric.Member {
		id := newBatchIdentity(group, argv)
		return fabric.Member{Meta: map[string]string{id.metaKey(): id.digest}}
	}
	id := newBatchIdentity("g", []string{"import", "a b"})

	for _, tt := range []struct {
		name   string
		member fabric.Member
		want   bool
	}{
		{"the same command line", hostOf("g", "import", "a b"), false},
		{"the same words in other arguments", hostOf("g", "import", "a", "b"), true},
		{"a batch in another group", hostOf("h", "export"), false},
		{"a member without a digest", fabric.Member{}, false},
	} {
		if got := id.conflictsWith(tt.member); got != tt.want {
			t.Errorf("%s: conflictsWith = %t, want %t", tt.name, got, tt.want)
		}
	}
}
