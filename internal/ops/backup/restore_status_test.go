package backup

import (
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// The backup has the members a and b. The first process after the restore records their failures,
// by which time their replacements have usually joined.
func TestStatusAfterARestoreWarnsOnlyOfMissingMembers(t *testing.T) {
	natstest.Long(t)
	tests := map[string]struct {
		started     []fabric.PID
		wantMissing int
	}{
		"both are replaced at once":       {started: []fabric.PID{"c", "d"}},
		"one returns and one is replaced": {started: []fabric.PID{"a", "c"}},
		"only one is replaced":            {started: []fabric.PID{"c"}, wantMissing: 1},
		"only one returns":                {started: []fabric.PID{"a"}, wantMissing: 1},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				a, b := s.joinGroup("a"), s.joinGroup("b")
				file := s.save(s.source())
				natstest.Check(t, a.Leave(s.ctx()))
				natstest.Check(t, b.Leave(s.ctx()))
				s.loseAndRestore(file)

				for _, pid := range tt.started {
					s.joinGroup(pid)
				}
				time.Sleep(30 * time.Second)

				missing := s.memberWarnings()
				if len(missing) != tt.wantMissing {
					t.Errorf("after the start of %q, got the warnings %+v, want %d", tt.started, missing, tt.wantMissing)
				}
			})
		})
	}
}

// A restore renumbers the record of a crash, so revisions no longer show who has joined since.
func TestRestoreKeepsWhetherAnEarlierCrashWasReplaced(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		replaced     bool
		wantWarnings int
	}{
		"the member was replaced":      {replaced: true},
		"only an older member is left": {wantWarnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				// The crashed member joins first, so the other has the higher incarnation.
				nc := s.server.Connect()
				s.joinGroupWith(fabric.Config{Cluster: "shop", PID: "crashed", Conn: nc})
				running := []*fabric.Node{s.joinGroup("older")}
				time.Sleep(fabric.DefaultLease)
				nc.Close()
				time.Sleep(2 * fabric.DefaultLease)
				if tt.replaced {
					running = append(running, s.joinGroup("successor"))
				}
				if got := s.memberWarnings(); len(got) != tt.wantWarnings {
					t.Fatalf("before the backup, got the warnings %+v, want %d", got, tt.wantWarnings)
				}

				file := s.save(s.source())
				for _, node := range running {
					natstest.Check(t, node.Leave(s.ctx()))
				}
				s.loseAndRestore(file)
				for _, node := range running {
					s.joinGroup("new-" + node.PID())
				}
				time.Sleep(30 * time.Second)

				if got := s.memberWarnings(); len(got) != tt.wantWarnings {
					t.Errorf("after the restore, got the warnings %+v, want %d", got, tt.wantWarnings)
				}
			})
		})
	}
}

// memberWarnings returns the warnings of status about failed members.
func (s *site) memberWarnings() []status.Problem {
	f := natstest.Must(status.Read(s.ctx(), status.Config{Conn: s.client.Conn, Cluster: "shop"}))(s.t)
	return slices.DeleteFunc(f.Problems, func(p status.Problem) bool { return p.Code != status.CodeMemberFailed })
}

// joinGroup starts a member of a balance group. It has no mailbox, which would wait for its PID.
func (s *site) joinGroup(pid fabric.PID) *fabric.Node {
	cfg := s.fabric
	cfg.PID = pid
	return s.joinGroupWith(cfg)
}

func (s *site) joinGroupWith(cfg fabric.Config) *fabric.Node {
	node := natstest.Must(fabric.Join(s.ctx(), cfg))(s.t)
	s.t.Cleanup(func() { node.Leave(s.ctx()) })
	natstest.Must(balance.Join(s.ctx(), node, balance.Config{Group: "g", Mode: balance.Overlap}))(s.t)
	return node
}
