package stalereads

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/values"
)

// callTimeout is longer than the wait for late followers, and than the retry of a lost request.
const callTimeout = 15 * time.Second

// calls are the rows of the table. Each reports whether its result has what createObjects added.
var calls = map[string]func(context.Context, *system) (current bool, err error){
	"status.Read": func(ctx context.Context, s *system) (bool, error) {
		return readStatus(ctx, status.Config{Cluster: "shop", Conn: s.nc})
	},
	"status.Read with a node's cache": func(ctx context.Context, s *system) (bool, error) {
		return readStatus(ctx, status.Config{Node: s.observer})
	},
	"election.List": func(ctx context.Context, s *system) (bool, error) {
		elections, err := election.List(ctx, s.observer)
		return len(elections) == 1, err
	},
	"lock.List": func(ctx context.Context, s *system) (bool, error) {
		list, err := lock.List(ctx, s.observer, 10)
		return len(list.Locks) == 1, err
	},
	"values.Set.Get": func(ctx context.Context, s *system) (bool, error) {
		_, err := s.flags(s.observer).Get(ctx, "checkout")
		if errors.Is(err, values.ErrNotFound) {
			return false, nil
		}
		return true, err
	},
	"values.Set.List": func(ctx context.Context, s *system) (bool, error) {
		entries, err := s.flags(s.observer).List(ctx, "")
		return len(entries) == 1, err
	},
	"balance.CheckDelete": func(ctx context.Context, s *system) (bool, error) {
		err := balance.CheckDelete(ctx, s.observer, "pool")
		if errors.Is(err, balance.ErrInUse) {
			return true, nil
		}
		return false, err
	},
	"Node.Mail": func(ctx context.Context, s *system) (bool, error) {
		counts, err := s.observer.Mail(ctx)
		return slices.Contains(counts, fabric.MailCount{PID: "absent", Waiting: 1}), err
	},
	"Node.DeadLetters": func(ctx context.Context, s *system) (bool, error) {
		for _, err := range s.observer.DeadLetters(ctx) {
			return true, err
		}
		return false, nil
	},
	"consume.ListGroups": func(ctx context.Context, s *system) (bool, error) {
		groups, err := consume.ListGroups(ctx, s.observer)
		return slices.ContainsFunc(groups, func(g consume.GroupInfo) bool { return g.Name == "billing" }), err
	},
	"consume.ReadLag": func(ctx context.Context, s *system) (bool, error) {
		lag, err := consume.ReadLag(ctx, s.observer, idleGroup)
		return lag.Behind == 1, err
	},
	"consume.PlanReset": func(ctx context.Context, s *system) (bool, error) {
		cfg := idleGroup
		cfg.Start.New = true
		plan, err := consume.PlanReset(ctx, s.observer, cfg)
		return plan.Sequence == 2, err
	},
	"consume.Join with Start.New": func(ctx context.Context, s *system) (bool, error) {
		cfg := groupConfig(nuid.Next())
		cfg.Start.New = true

		// Join waits until the node has left a server that is cut off, which outlasts callTimeout.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		if err := createGroup(ctx, s.consumer, cfg); err != nil {
			return false, err
		}
		lag, err := consume.ReadLag(ctx, s.worker, cfg)
		return lag.Behind == 0, err
	},
	"a backup": func(ctx context.Context, s *system) (bool, error) {
		source := backup.Source{Client: streamcopy.Client{Conn: s.nc}, Bucket: bucketName, Warn: func(string, ...any) {}}
		manifest, err := source.Save(ctx, io.Discard)
		return err == nil && manifest.Stream(bucketName+"_mail").Messages == 1, err
	},
	"a restore's check for leftovers": func(ctx context.Context, s *system) (bool, error) {
		_, kind, err := streamcopy.Client{Conn: s.nc}.Inspect(ctx, "ORDERS", streamcopy.Restore)
		return kind == streamcopy.UsedCopy, err
	},
}

func readStatus(ctx context.Context, cfg status.Config) (current bool, err error) {
	f, err := status.Read(ctx, cfg)
	if err != nil {
		return false, err
	}
	if len(f.Unread) > 0 {
		return false, fmt.Errorf("unread parts: %v", f.Unread)
	}
	return f.Member("worker") != nil && len(f.Elections) == 1 && f.Locks.Held == 1 && f.DeadLetters == 1, nil
}

func TestReadsAreCurrentOrFail(t *testing.T) {
	natstest.Long(t)
	for _, situation := range situations {
		t.Run(situation.name, func(t *testing.T) {
			natstest.FakeTime(t, func(t *testing.T) {
				situation.run(newSystem(t, memcluster.Start(t, tagWithName)))
			})
		})
	}
}

// checkCalls makes all calls at once. Each must be current, or return an error that is allowed.
func (s *system) checkCalls(when string, allowed func(error) bool) {
	var wg sync.WaitGroup
	for name, call := range calls {
		wg.Go(func() {
			current, err := call(natstest.Within(s.t, callTimeout), s)
			switch {
			case err == nil && !current:
				s.t.Errorf("%s, %s: got an outdated result and no error", name, when)
			case err != nil && !allowed(err):
				s.t.Errorf("%s, %s: unexpected error: %v", name, when, err)
			case err != nil:
				s.t.Logf("%s, %s: %v", name, when, err)
			}
		})
	}
	wg.Wait()
}

func noError(error) bool  { return false }
func anyError(error) bool { return true }

func namesOutage(err error) bool {
	_, explained := errors.AsType[*status.OutageError](err)
	return explained || kv.IsNoLeader(err) || strings.Contains(err.Error(), "no leader")
}
