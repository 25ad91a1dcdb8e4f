package raft_test

import (
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	cluster "github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A program of vibhor1403/Raft: it names servers by the pids of config.json, sends before all of them are
// there, closes the outboxes, reads until the silence, and begins again with the same pids. It never leaves.
func TestProgramThatNeverLeaves(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	conf := filepath.Join(t.TempDir(), "config.json")
	if err := os.WriteFile(conf, []byte("\uFEFF"+`{"object": {"total": 3, "Servers": [
		{"mypid": 1, "url": "127.0.0.1:100001"}, {"mypid": 2, "url": "127.0.0.1:100002"}, {"mypid": 3, "url": "127.0.0.1:100003"}]}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	const lease = time.Minute
	open := func(pid int) cluster.Server {
		pids := natstest.Must(cluster.Pids(conf))(t)
		s, err := cluster.Open(t.Context(), fabric.Config{Cluster: "c", PID: fabric.PID(strconv.Itoa(pid)), URL: url, Lease: lease},
			cluster.Config{Peers: pids, Await: true, Silence: 4 * time.Second}) // longer than anything else takes
		natstest.Check(t, err)
		return s
	}
	long := make([]byte, 1_000_000)
	for round := range 2 {
		began := time.Now()
		servers := []cluster.Server{open(1), open(2)}
		for i := range 100 {
			for _, s := range servers {
				s.Outbox() <- &cluster.Envelope{SendTo: cluster.BROADCAST, SendBy: s.Pid(), MsgId: int64(i), Msg: "hello"}
			}
		}
		servers[0].Outbox() <- &cluster.Envelope{SendTo: 3, MsgId: 100, Msg: long}
		servers = append(servers, open(3))
		var wg sync.WaitGroup
		got := make([]map[int]int64, len(servers))
		for i, s := range servers {
			close(s.Outbox())
			wg.Go(func() {
				got[i] = map[int]int64{}
				for e := range s.Inbox() {
					if e.MsgId != got[i][e.SendBy] {
						t.Errorf("%d gets message %d of %d, want %d", s.Pid(), e.MsgId, e.SendBy, got[i][e.SendBy])
					}
					got[i][e.SendBy]++
				}
			})
		}
		wg.Wait()
		if got[0][2] != 100 || got[1][1] != 100 || got[2][1] != 101 || got[2][2] != 100 {
			t.Errorf("round %d: got %v, want 100 from each other, and 101 from 1 at 3", round, got)
		}
		if d := time.Since(began); d > lease {
			t.Errorf("round %d took %v: the pids were not given back", round, d)
		}
	}
}
