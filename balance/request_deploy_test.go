package balance

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const shopPartitions = 16

// A shop is a strict group whose carts call stock keys, which call nobody. It checks that each
// partition has one owner, and that no request runs before its partition is loaded.
type shop struct {
	t    *testing.T
	join joinFunc
	keys *Group        // the client's view
	work time.Duration // of a cart, before it calls the stock keys

	mu     sync.Mutex
	owners [shopPartitions]*shopReplica // from a request until the partition is saved
}

// A shopStyle is the way in which the replicas of a shop use the group.
type shopStyle string

const (
	onlyRequests    shopStyle = "only OnRequest"
	savesInOnRevoke shopStyle = "OnRevoke"
	loadsInOnAssign shopStyle = "OnAssign"
	underRun        shopStyle = "Run"
)

// A shopReplica is one process of a shop.
type shopReplica struct {
	*shop
	style   shopStyle
	node    *fabric.Node
	group   *Group // under Run, it comes from Observe
	started chan struct{}
	stop    func() // as the guide to services says

	// shop.mu guards these fields.
	loaded  [shopPartitions]bool
	running [shopPartitions]int
}

func newShop(t *testing.T, join joinFunc, work time.Duration) *shop {
	client, _ := join("client")
	return &shop{t: t, join: join, keys: observeFrom(t, client, "shop"), work: work}
}

func (s *shop) startReplica(pid string, style shopStyle) *shopReplica {
	t := s.t
	r := &shopReplica{shop: s, style: style, started: make(chan struct{})}
	defer close(r.started)
	r.node, _ = s.join(pid)
	r.stop = func() { natstest.Check(t, r.node.Leave(t.Context())) }

	cfg := Config{Group: "shop", Partitions: shopPartitions, OnRequest: r.handle}
	switch style {
	case underRun:
		r.group = observeFrom(t, r.node, "shop")
		ctx, cancel := context.WithCancel(t.Context())
		result := natstest.Go(func() error { return Run(ctx, r.node, cfg, untilCanceled) })
		r.stop = func() {
			cancel()
			<-result
			natstest.Check(t, r.node.Leave(ctx))
		}
		return r
	case loadsInOnAssign:
		cfg.OnAssign = r.load
		cfg.OnRevoke = r.save
	case savesInOnRevoke:
		cfg.OnRevoke = r.save
	}
	r.group = natstest.Must(Join(t.Context(), r.node, cfg))(t)
	return r
}

func (r *shopReplica) load(_ context.Context, partitions []int) {
	time.Sleep(30 * time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range partitions {
		r.loaded[p] = true
	}
}

func (r *shopReplica) save(_ context.Context, partitions []int) {
	time.Sleep(200 * time.Millisecond)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range partitions {
		r.loaded[p] = false
		if r.running[p] > 0 {
			r.t.Errorf("%s has saved partition %d beside a running request", r.node.PID(), p)
		}
		if r.owners[p] == r {
			r.owners[p] = nil
		}
	}
}

// handle takes the data of a request for the number of stock keys to call.
func (r *shopReplica) handle(ctx context.Context, m *fabric.Message) ([]byte, error) {
	<-r.started
	defer r.use(indexOfKey(KeyOf(m), shopPartitions))()
	if len(m.Data) == 0 {
		return nil, nil
	}

	if err := pause.For(ctx, r.work); err != nil {
		return nil, err
	}
	for _, p := range rand.Perm(shopPartitions)[:m.Data[0]] {
		if _, err := r.group.Request(ctx, keyInPartition("stock", p), nil); err != nil {
			return nil, fmt.Errorf("%s calls partition %d: %w", r.node.PID(), p, err)
		}
	}
	return nil, nil
}

// use records a running request, until done is called.
func (r *shopReplica) use(partition int) (done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if owner := r.owners[partition]; owner != nil && owner != r {
		r.t.Errorf("%s serves partition %d, which %s still has", r.node.PID(), partition, owner.node.PID())
	}
	if r.style == loadsInOnAssign && !r.loaded[partition] {
		r.t.Errorf("%s serves partition %d, which it has not loaded", r.node.PID(), partition)
	}
	r.owners[partition] = r
	r.running[partition]++

	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.running[partition]--
		keepsState := r.style == savesInOnRevoke || r.style == loadsInOnAssign
		if r.running[partition] == 0 && !keepsState {
			r.owners[partition] = nil
		}
	}
}

func keyInPartition(prefix string, partition int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, i); indexOfKey(key, shopPartitions) == partition {
			return key
		}
	}
}

// checkOutDuring calls move while one cart in each partition works, and then calls all stock keys.
func (s *shop) checkOutDuring(move func()) {
	var carts sync.WaitGroup
	defer carts.Wait()
	for p := range shopPartitions {
		carts.Go(func() {
			if _, err := s.keys.Request(within(s.t, 4*time.Second), keyInPartition("cart", p), []byte{shopPartitions}); err != nil {
				s.t.Errorf("the cart in partition %d: %v", p, err)
			}
		})
	}
	time.Sleep(20 * time.Millisecond)
	move()
}

func TestFinishingHandlersReachEveryKey(t *testing.T) {
	natstest.Medium(t)
	drain := func(r *shopReplica) { natstest.Check(r.t, r.group.Drain(within(r.t, 5*time.Second), nil)) }
	leave := func(r *shopReplica) { r.stop() }
	leaveGroup := func(r *shopReplica) { natstest.Check(r.t, r.group.Leave(r.t.Context())) }

	for _, tt := range []struct {
		name   string
		style  shopStyle
		first  func(*shopReplica)
		second func(*shopReplica) // may be nil
	}{
		{name: "a member that loads its partitions leaves", style: loadsInOnAssign, first: leave},
		{name: "a member that loads its partitions drains", style: loadsInOnAssign, first: drain},
		{name: "a member leaves only its group", style: savesInOnRevoke, first: leaveGroup},
		{name: "two members leave", style: savesInOnRevoke, first: leave, second: leave},
		{name: "two members drain", style: savesInOnRevoke, first: drain, second: drain},
		{name: "two members without callbacks leave", style: onlyRequests, first: leave, second: leave},
		{name: "two calls of Run end", style: underRun, first: leave, second: leave},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, server *natstest.Server) {
			s := newShop(t, joinOneServer(t, server), time.Second)
			s.startReplica("stayer", tt.style)
			first, second := s.startReplica("first", tt.style), s.startReplica("second", tt.style)
			time.Sleep(5 * time.Second)

			s.checkOutDuring(func() {
				var stops sync.WaitGroup
				defer stops.Wait()
				stops.Go(func() { tt.first(first) })
				if tt.second != nil {
					time.Sleep(150 * time.Millisecond)
					tt.second(second)
				}
			})
		})
	}
}

// The first steps of the move have no running handler, so their OnRevoke returns before a later
// step waits for one.
func TestHandlerReachesKeysOfEarlierSteps(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, server *natstest.Server) {
		s := newShop(t, joinOneServer(t, server), time.Second)
		s.startReplica("stayer", loadsInOnAssign)
		old := s.startReplica("old", loadsInOnAssign)
		time.Sleep(5 * time.Second)

		own := old.group.Partitions().Mine()
		cart := natstest.Go(func() error {
			_, err := s.keys.Request(within(t, 4*time.Second), keyInPartition("cart", own[len(own)/2]), []byte{shopPartitions})
			return err
		})
		time.Sleep(20 * time.Millisecond)
		natstest.Check(t, old.group.Drain(t.Context(), nil))

		natstest.Check(t, <-cart)
	})
}

// The leaver's cart calls an order of the member that stays. That order is busy with an earlier
// request, which calls a stock key of the leaver.
func TestHandoverReachesThroughABusyKey(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join := func(pid string) *testMember {
			var self atomic.Pointer[testMember]
			self.Store(joinGroup(t, s, pid, Config{
				Mode: StrictIndex, Partitions: 2, OnRevoke: func(context.Context, []int) {},
				OnRequest: func(ctx context.Context, m *fabric.Message) (_ []byte, err error) {
					if len(m.Data) > 0 {
						time.Sleep(time.Second)
						_, err = self.Load().Request(ctx, string(m.Data), nil)
					}
					return nil, err
				},
			}))
			return self.Load()
		}
		stayer, leaver := join("stayer"), join("leaver")
		time.Sleep(time.Second)
		order, ofLeaver := keysOf(stayer.Partitions(), "stayer", 1)[0], keysOf(stayer.Partitions(), "leaver", 2)
		cart, stock := ofLeaver[0], ofLeaver[1]

		var requests sync.WaitGroup
		defer requests.Wait()
		for key, calls := range map[string]string{cart: order, order: stock} {
			requests.Go(func() {
				if _, err := stayer.Request(within(t, 3*time.Second), key, []byte(calls)); err != nil {
					t.Errorf("%s calls %s: %v", key, calls, err)
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		natstest.Check(t, leaver.node.Leave(t.Context()))
	})
}

func TestRollingDeployFailsNoRequestToAKey(t *testing.T) {
	natstest.Long(t)
	deployShop(t, savesInOnRevoke, 2)
}

func TestThirtyRollingDeploysFailNoRequestToAKey(t *testing.T) {
	natstest.Slow(t)
	for _, style := range []shopStyle{onlyRequests, savesInOnRevoke, loadsInOnAssign, underRun} {
		t.Run(string(style), func(t *testing.T) { deployShop(t, style, 30) })
	}
}

// deployShop replaces each of three busy replicas on three servers that many times. In every other
// deploy, the successor starts before its predecessor stops.
func deployShop(t *testing.T, style shopStyle, deploys int) {
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		c.Delay(2 * time.Millisecond) // so that requests cross an unsubscribe
		s := newShop(t, joinThreeServers(t, c), 150*time.Millisecond)
		replicas := make([]*shopReplica, 3)
		for i := range replicas {
			replicas[i] = s.startReplica(fmt.Sprint("first-", i), style)
		}
		time.Sleep(3 * time.Second)

		traffic, endTraffic := context.WithCancel(t.Context())
		defer endTraffic()
		var clients sync.WaitGroup
		var sent, failed atomic.Int64
		for range 6 {
			clients.Go(func() {
				for traffic.Err() == nil {
					sent.Add(1)
					_, err := s.keys.Request(within(t, 10*time.Second), fmt.Sprint("cart", rand.N(1000)), []byte{1})
					if err != nil && failed.Add(1) == 1 {
						t.Errorf("the first request that has failed: %v", err)
					}
				}
			})
		}

		var longestStop time.Duration
		for deploy := range deploys {
			for i, old := range replicas {
				pid, surge := fmt.Sprint("r", deploy, "-", i), deploy%2 == 1
				if surge {
					replicas[i] = s.startReplica(pid, style)
				}
				time.Sleep(rand.N(500 * time.Millisecond))
				if style == loadsInOnAssign { // a stop may stall while the last start still moves partitions
					time.Sleep(3 * time.Second)
				}

				began := time.Now()
				old.stop()
				longestStop = max(longestStop, time.Since(began))
				if !surge {
					replicas[i] = s.startReplica(pid, style)
				}
			}
		}
		endTraffic()
		clients.Wait()

		t.Logf("%d of %d requests have failed in %d deploys, and the longest stop took %v", failed.Load(), sent.Load(), deploys, longestStop)
		if longestStop >= fabric.DefaultFinishTimeout {
			t.Errorf("the longest stop took %v, want less than FinishTimeout", longestStop)
		}
	})
}

// A sender that has not seen the new view yet must get a refusal, because a NATS cluster drops a
// request that crosses the unsubscribe.
func TestNodeStaysReachableAfterItsKeysHaveMoved(t *testing.T) {
	for name, tt := range map[string]struct {
		members int
		idle    bool          // the member has had no request
		limit   time.Duration // of Leave
		want    time.Duration
	}{
		"another member takes over":  {members: 2, limit: time.Minute, want: staleViewTimeout},
		"Leave has a near deadline":  {members: 2, limit: time.Second, want: time.Second / 2},
		"the first request may come": {members: 2, idle: true, limit: time.Minute, want: staleViewTimeout},
		"the last member":            {members: 1, limit: time.Minute, want: 0},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var leaver *testMember
			for i := range tt.members {
				leaver = joinGroup(t, s, fmt.Sprint("m", i), Config{Mode: StrictIndex, Partitions: 2, OnRequest: replyNothing})
			}
			time.Sleep(time.Second)
			if !tt.idle {
				key := keysOf(leaver.Partitions(), leaver.node.PID(), 1)[0]
				natstest.Must(leaver.Request(t.Context(), key, nil))(t)
			}

			began := time.Now()
			natstest.Check(t, leaver.node.Leave(within(t, tt.limit)))

			if got := time.Since(began).Round(100 * time.Millisecond); got != tt.want {
				t.Errorf("Leave took %v, want %v", got, tt.want)
			}
		})
	}
}

// The second request waits for its key while the queue stops, and returns to the queue only after that.
func TestRequestBehindABusyKeyIsRefusedWhenItsQueueStops(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, server *natstest.Server) {
		join := joinOneServer(t, server)
		owner, _ := join("owner")
		client, _ := join("client")
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		route := inside.RouteGroup[*fabric.Message](ctx, owner, "shop")
		defer route.Close()
		go route.Handle(ctx, 2, func(context.Context, *fabric.Message) ([]byte, error) {
			time.Sleep(2 * fabric.DefaultFinishTimeout)
			return []byte("done"), nil
		})
		request := func() error {
			header := nats.Header{wire.HeaderGroupKey: {"shop/cart"}, wire.HeaderGroupOwner: {"owner"}}
			_, err := client.RequestMsg(within(t, time.Minute), &fabric.Message{To: "owner", Header: header})
			return err
		}

		first := natstest.Go(request)
		time.Sleep(100 * time.Millisecond)
		second := natstest.Go(request)
		time.Sleep(100 * time.Millisecond)
		stop()

		natstest.Check(t, <-first)
		if err := <-second; !provesUnhandled(err) {
			t.Errorf("the request that has waited for its key: %v, want a refusal", err)
		}
	})
}
