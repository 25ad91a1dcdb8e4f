package stalereads

import (
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// situations are the columns of the table.
var situations = []struct {
	name string
	run  func(*system)
}{
	{"a leader is cut off", func(s *system) { s.cutOffObserver(observerServer, 0) }},
	{"a replica has no leader", func(s *system) { s.cutOffObserver(workerServer, 12*time.Second) }},
	{"the followers are late", (*system).delayFollowers},
	{"the leaders hand over", (*system).handOver},
	{"the streams move", (*system).moveStreams},
}

// cutOffObserver gives all streams to leader, and cuts the observer's server off. The calls begin
// after the others have elected their leaders, and delay has passed.
func (s *system) cutOffObserver(leader int, delay time.Duration) {
	s.MoveLeaders(leader)
	time.Sleep(time.Second) // the leader then stays one for 19 s, which outlasts the election
	s.Isolate(observerServer)
	s.ResetRoutes()
	s.AwaitLeaders()
	s.createObjects()
	time.Sleep(delay)
	s.checkCalls("during the split", namesOutage)

	// The returning server deposes the leaders, so requests can be lost without a known cause.
	s.Heal()
	s.checkCalls("as the split heals", anyError)

	time.Sleep(10 * time.Second)
	s.AwaitLeaders()
	s.checkCalls("after the split", noError)
}

// delayFollowers holds back the followers' replies for longer than the rule believes their leader.
// They still hear its heartbeats, so they begin no election.
func (s *system) delayFollowers() {
	s.createObjects()
	s.MoveLeaders(observerServer)
	time.Sleep(time.Second)

	s.BreakOneWay(0, observerServer)
	s.BreakOneWay(1, observerServer)
	time.Sleep(3100 * time.Millisecond)

	var healing sync.WaitGroup
	healing.Go(func() {
		time.Sleep(time.Second) // longer than the wait for a handover
		s.Heal()
	})
	s.checkCalls("during the delay", noError)
	healing.Wait()
}

func (s *system) handOver() {
	s.createObjects()
	s.Delay(5 * time.Millisecond) // so that a vote takes long enough to be met

	for _, delay := range []time.Duration{0, 8 * time.Millisecond} {
		time.Sleep(time.Second)
		s.StepDownStreams()
		time.Sleep(delay)
		s.checkCalls(delay.String()+" after the leaders have stepped down", noError)
	}
}

// tagWithName lets a placement select a server.
func tagWithName(o *server.Options) { o.Tags.Add(o.ServerName) }

// moveStreams first leaves each stream one replica, because three would have nowhere to go.
func (s *system) moveStreams() {
	s.createObjects()
	s.MoveLeaders(workerServer)
	s.Delay(5 * time.Millisecond)
	streams := []string{"ORDERS", bucketName + "_mail", bucketName + "_dead", "KV_" + bucketName}
	destination := &jetstream.Placement{Tags: []string{s.nc.ConnectedServerName()}}

	for _, step := range []struct {
		when      string
		replicas  int
		placement *jetstream.Placement
	}{
		{"as replicas are removed", 1, nil},
		{"during the move", 1, destination},
		{"after the move", 1, nil},
		{"as replicas are added", memcluster.Size, nil},
	} {
		var updating sync.WaitGroup
		for _, name := range streams {
			cfg := natstest.Stream(s.t, s.js, name).CachedInfo().Config
			cfg.Replicas = step.replicas
			cfg.Placement = step.placement
			updating.Go(func() {
				if _, err := s.js.UpdateStream(s.ctx(), cfg); err != nil {
					s.t.Errorf("%s: update %s: %v", step.when, name, err)
				}
			})
		}
		updating.Wait()

		s.checkCalls(step.when, noError)
		for _, name := range streams {
			s.awaitMove(name)
		}
	}
}

// awaitMove waits until a stream has the replicas that its settings demand.
func (s *system) awaitMove(name string) {
	natstest.Eventually(s.t, "the move of "+name, func() bool {
		time.Sleep(500 * time.Millisecond)
		stream, err := s.js.Stream(natstest.Within(s.t, time.Second), name)
		return err == nil && stream.CachedInfo().Cluster.Desired == nil
	})
}
