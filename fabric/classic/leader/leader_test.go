package leader_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	Raft "github.com/natsfabric/natsfabric/fabric/classic/leader"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// waitTimeout is how long a test waits for what should come within a lease.
const waitTimeout = time.Minute

func open(t *testing.T, url string, pid int) Raft.Server {
	t.Helper()
	s, err := Raft.Open(t.Context(), fabric.Config{Cluster: "c", PID: fabric.PID(strconv.Itoa(pid)), URL: url}, Raft.Config{Peers: []int{1, 2, 3, 4, 5}})
	natstest.Check(t, err)
	return s
}

// awaitLeader waits until a server other than those in not leads, and returns it. It fails if two servers
// lead.
func awaitLeader(t *testing.T, servers []Raft.Server, not ...Raft.Server) Raft.Server {
	t.Helper()
	for began := time.Now(); time.Since(began) < waitTimeout; time.Sleep(time.Millisecond) {
		var all []Raft.Server
		for _, s := range servers {
			if s.State() == Raft.LEADER {
				all = append(all, s)
			}
		}
		if len(all) > 1 && all[0].State() == Raft.LEADER { // still, so they lead at the same time
			t.Fatalf("%d and %d lead", all[0].Pid(), all[1].Pid())
		}
		if len(all) == 1 && !slices.Contains(not, all[0]) {
			return all[0]
		}
	}
	t.Fatal("nobody leads")
	return nil
}

// The test does what programs of vibhor1403/Leader do. One of five servers leads. The leader is closed, and
// started again. Then it is cut off, and comes back.
func TestLeader(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	var servers []Raft.Server
	for pid := 1; pid <= 5; pid++ {
		servers = append(servers, open(t, url, pid))
	}
	for range 2 {
		old := awaitLeader(t, servers)
		old.Error() <- true
		if !<-old.ServerStopped() || old.State() != Raft.CLOSEDSTATE {
			t.Errorf("%d is in state %d, want closed", old.Pid(), old.State())
		}
		for began := time.Now(); ; time.Sleep(time.Millisecond) {
			next, other := awaitLeader(t, servers), servers[old.Pid()%5] // two that live
			if other.Leader() == next.Pid() {
				break
			}
			if time.Since(began) > waitTimeout {
				t.Fatalf("%d thinks that %d leads, want %d", other.Pid(), other.Leader(), next.Pid())
			}
		}
		servers[old.Pid()-1] = open(t, url, old.Pid())
	}

	cut := awaitLeader(t, servers)
	for _, pid := range cut.Peers() {
		cut.UnsetPartitionValue(pid - 1)
	}
	if links := cut.PartitionArray(); len(links) != 6 || !links[cut.Pid()] || links[cut.Peers()[0]] {
		t.Errorf("the links are %v", links)
	}
	awaitLeader(t, servers, cut)
	for _, pid := range cut.Peers() {
		cut.SetPartitionValue(pid - 1)
	}
	back := []int{Raft.FOLLOWER, Raft.LEADER} // it leads again if the others lose their leases on a busy machine
	for began := time.Now(); !slices.Contains(back, cut.State()) || cut.Leader() != awaitLeader(t, servers).Pid(); time.Sleep(time.Millisecond) {
		if time.Since(began) > waitTimeout {
			t.Fatalf("%d is in state %d, and thinks that %d leads", cut.Pid(), cut.State(), cut.Leader())
		}
	}
	for _, s := range servers {
		s.Error() <- true
		<-s.ServerStopped()
	}
	if _, err := Raft.Open(t.Context(), fabric.Config{Cluster: "c", PID: "one", URL: url}, Raft.Config{}); err == nil {
		t.Error("a pid that is no number is accepted")
	}
}

// A server whose node has ended by itself is closed, and says so.
func TestServerOfANodeThatEnded(t *testing.T) {
	t.Parallel()
	nc := natstest.Start(t).Connect()
	s := natstest.Must(Raft.Open(t.Context(), fabric.Config{Cluster: "c", PID: "1", Conn: nc}, Raft.Config{}))(t)
	nc.Close()
	natstest.Await(t, "the end of the server", s.ServerStopped())
	if s.State() != Raft.CLOSEDSTATE {
		t.Errorf("the state is %d, want closed", s.State())
	}
	select {
	case s.Error() <- true: // a program that ends closes the server, even if that has ended
	case <-time.After(waitTimeout):
		t.Error("nobody reads the channel of Error any more, and a program that closes the server hangs")
	}
}

func TestRandomTimer(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		for range 100 {
			began := time.Now()
			<-Raft.RandomTimer(time.Second)
			if d := time.Since(began); d < time.Second || d >= 2*time.Second {
				t.Fatalf("RandomTimer(1s) took %v", d)
			}
		}
		<-Raft.RandomTimer(0)
	})
}

// Any process may join the fabric under a PID that is a large number.
func TestPartitionArrayIgnoresHugePIDs(t *testing.T) {
	t.Parallel()
	url := natstest.Start(t).URL()
	other := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "4611686018427387904", URL: url}))(t)
	defer other.Leave(t.Context())
	m := natstest.Must(Raft.Open(t.Context(), fabric.Config{Cluster: "c", PID: "2", URL: url}, Raft.Config{}))(t)
	defer m.Close(t.Context())

	if got := m.PartitionArray(); len(got) != 3 {
		t.Errorf("PartitionArray has %d elements, want 3", len(got))
	}
}

// A Member has no call that reads its inbox, so what others have sent to it is no error of Close.
func TestCloseIgnoresUnreadMessages(t *testing.T) {
	t.Parallel() // in real time, because Open subscribes to signals
	url := natstest.Start(t).URL()
	m := natstest.Must(Raft.Open(t.Context(), fabric.Config{Cluster: "c", PID: "1", URL: url}, Raft.Config{}))(t)
	other := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "other", URL: url}))(t)
	defer other.Leave(t.Context())
	natstest.Check(t, other.SendMsg(t.Context(), &fabric.Message{To: "1", Mode: fabric.Acked}))

	natstest.Check(t, m.Close(t.Context()))
}
