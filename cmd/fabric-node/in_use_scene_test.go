package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const (
	userHome     = 0 // the server of the processes that use the targets
	operatorHome = 2 // the server of the calls that delete, while it runs

	deletionLease    = 5 * time.Second
	deletionTimeout  = 8 * time.Second
	deletionInterval = 700 * time.Millisecond
)

// A deletionScene is the cluster of TestDeletionsRefuseWhatIsInUse, with one target for each row.
type deletionScene struct {
	*memcluster.Cluster
	t           *testing.T
	js          jetstream.JetStream
	credentials string // the file with the system user's password

	userLink     *memcluster.Link
	operatorLink *memcluster.Link
	operator     *fabric.Node // makes the calls of the library in the shared fabric
	targets      []*deletionTarget
}

func newDeletionScene(t *testing.T) *deletionScene {
	s := &deletionScene{t: t, credentials: filepath.Join(t.TempDir(), "server.json")}
	passwords, _, err := servercreds.ReadOrCreate(s.credentials)
	natstest.Check(t, err)
	s.Cluster = memcluster.Start(t, func(o *server.Options) {
		system := server.NewAccount(server.DEFAULT_SYSTEM_ACCOUNT)
		o.Accounts = []*server.Account{system}
		o.SystemAccount = system.Name
		o.Users = []*server.User{{Username: "app"}, {Username: servercreds.SystemUser, Password: passwords.System, Account: system}}
		o.NoAuthUser = "app"
	})

	s.js = natstest.JetStream(t, s.Connect(userHome))
	natstest.CreateStream(t, s.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: memcluster.Size})
	natstest.CreateStream(t, s.js, jetstream.StreamConfig{
		Name: "BILLS", Subjects: []string{"bills.>"}, Replicas: memcluster.Size, AllowAtomicPublish: true, AllowRollup: true,
	})

	// The operator is nearer to its server, so that it wins a race with the users.
	s.userLink = s.Link(userHome)
	s.userLink.Delay(5 * time.Millisecond)
	s.operatorLink = s.Link(operatorHome)
	s.join(s.config("shop", "coordinator", s.userLink))
	s.operator = s.join(s.config("shop", "operator", s.operatorLink))
	return s
}

func (s *deletionScene) ctx() context.Context { return natstest.Within(s.t, time.Minute) }

func (s *deletionScene) config(fabricName, pid string, link *memcluster.Link) fabric.Config {
	return fabric.Config{
		Cluster: fabricName, PID: fabric.PID(pid), Lease: deletionLease,
		URL: memcluster.URLs, NATS: link.Options(), Logger: slog.New(slog.DiscardHandler),
	}
}

func (s *deletionScene) join(cfg fabric.Config) *fabric.Node {
	node := natstest.Must(fabric.Join(s.ctx(), cfg))(s.t)
	s.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		node.Leave(ctx)
	})
	return node
}

// background runs f until stop is called or the test ends.
func (s *deletionScene) background(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

func (s *deletionScene) addTarget(row deletionRow) {
	d := &deletionTarget{deletionScene: s, row: row, fabricName: "shop", name: fmt.Sprint("target-", len(s.targets))}
	if row.ownFabric {
		d.fabricName = d.name
	}
	d.check = row.use(d)
	s.targets = append(s.targets, d)
}

// eachTarget calls f for all targets at once, and waits for it.
func (s *deletionScene) eachTarget(f func(*deletionTarget)) {
	var running sync.WaitGroup
	for _, d := range s.targets {
		running.Go(func() { f(d) })
	}
	running.Wait()
}

// checkRefusals shows on a healthy cluster that each call gets as far as its refusal. Otherwise a
// mistake in a row would pass for a failure that the event has caused.
func (s *deletionScene) checkRefusals() {
	s.eachTarget(func(d *deletionTarget) {
		if err := d.row.call(d); err != errDeletionRefused {
			d.errorf("got %v, want a refusal", err)
		}
	})
}

// whileCalling repeats each row's call until event returns, and waits for the last calls.
func (s *deletionScene) whileCalling(event func()) {
	began := time.Now()
	stop := s.background(func(ctx context.Context) {
		s.eachTarget(func(d *deletionTarget) {
			for ctx.Err() == nil {
				if d.row.call(d) == nil {
					d.errorf("succeeded after %v, want a refusal or a failure", time.Since(began))
					return
				}
				time.Sleep(deletionInterval)
			}
		})
	})
	defer stop()
	event()
}

func (s *deletionScene) checkTargets() {
	s.eachTarget(func(d *deletionTarget) { d.check() })
}

var errDeletionRefused = errors.New("refused, because it is in use")

// A deletionCall tries once to delete a target. It returns nil if it has done so,
// errDeletionRefused, or another failure.
type deletionCall func(*deletionTarget) error

func libraryCall(call func(context.Context, *deletionTarget) error, refusal error) deletionCall {
	return func(d *deletionTarget) error {
		err := call(natstest.Within(d.t, deletionTimeout), d)
		if errors.Is(err, refusal) {
			return errDeletionRefused
		}
		return err
	}
}

// commandCall runs a command line, which prints refusal if the target is in use.
func commandCall(line, refusal string) deletionCall {
	return func(d *deletionTarget) error {
		root := func(a *cli.App) *cobra.Command {
			a.NATS = d.operatorLink.Options()
			return newRoot(a)
		}
		args := []string{"-k", d.fabricName, "-s", memcluster.URLs}
		placeholders := strings.NewReplacer("NAME", d.name, "CREDENTIALS", d.credentials)
		for word := range strings.FieldsSeq(line) {
			args = append(args, placeholders.Replace(word))
		}

		var out output
		code, _ := cli.Run(natstest.Within(d.t, deletionTimeout), root, args, strings.NewReader(""), &out, &out)
		switch {
		case strings.Contains(out.String(), refusal):
			return errDeletionRefused
		case code != 0:
			return fmt.Errorf("exit code %d: %s", code, out.String())
		}
		d.t.Logf("%s: %s", d.row.name, out.String())
		return nil
	}
}
