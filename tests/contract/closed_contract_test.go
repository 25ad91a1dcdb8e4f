package contract

import (
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/lock"
	"github.com/natsfabric/natsfabric/status/prom"
)

var (
	// refusedWhileLeaving has the calls that fail as soon as Leave has begun. They would start
	// work, or need a membership, which has ended by then. The others serve the work that is finishing.
	refusedWhileLeaving = strings.Fields(`
		fabric.Node.SetMeta fabric.Node.SetMetaKey fabric.Node.DeleteMetaKey
		election.Election.Campaign election.Election.Try election.Election.Lead election.Election.Delete
		election.Election.Once election.Election.OnceAt election.Election.RunNow election.Election.Each
		election.Election.EachPeriod
		lock.Locker.Acquire lock.Locker.TryAcquire lock.Locker.Do
		balance.Join balance.Run balance.Group.Changes balance.Group.Shares balance.Group.SetWorkers
		balance.Group.SetReady balance.Group.Drain balance.Group.Request balance.Group.RequestMsg
		consume.Join consume.Consumer.Handle consume.ResetGroup consume.DeleteGroup`)

	// endedWhileLeaving has the calls that report the end of their term or share while the node leaves.
	endedWhileLeaving = map[string]error{
		"election.Term.Confirm": election.ErrResigned, "election.Term.Transfer": election.ErrResigned,
		"election.Step": election.ErrResigned, "election.FenceStream": election.ErrFenced,
		"balance.Group.Put": balance.ErrNotHeld, "balance.Group.PutWithToken": balance.ErrNotHeld,
		"balance.Task.Put": balance.ErrNotHeld,
	}

	// succeedAfterLeave has the calls that have nothing left to do, or no error to return.
	succeedAfterLeave = strings.Fields(`
		fabric.Node.Leave election.Election.Done lock.Lock.Release balance.Group.Leave consume.Consumer.Leave`)

	// notEndedByLeave has the calls that wait on a connection of the caller, and Leave itself.
	notEndedByLeave = strings.Fields(`
		fabric.Node.Leave election.FenceStream election.StreamPublisher.Publish election.StreamPublisher.PublishMsg`)
)

// TestClosedContract checks "Calls behave alike on a node that has left" of the guarantees for every
// public call that takes a context. It runs the rows of TestOutageContract in other situations.
func TestClosedContract(t *testing.T) {
	natstest.Gate(t)
	for _, row := range outageRows {
		if row.want == dialCall || row.name == "status.Read with Conn" { // they need no open node
			continue
		}

		natstest.RunBubble(t, row.name+"/leaving", func(t *testing.T, s *natstest.Server) {
			err := row.call(newOutageCell(t, s, (*outageCell).leaving))
			want := endedWhileLeaving[row.name]
			if slices.Contains(refusedWhileLeaving, row.name) {
				want = fabric.ErrClosed
			} else if waitsForOthers(row.name, row.want) {
				want = context.DeadlineExceeded
			}
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})

		natstest.RunBubble(t, row.name+"/left", func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, (*outageCell).left)
			want := fabric.ErrClosed
			if slices.Contains(succeedAfterLeave, row.name) {
				want = nil
			}
			c.checkEndsWithNode(row.call(c), want)
		})

		if !slices.Contains(notEndedByLeave, row.name) {
			natstest.RunBubble(t, row.name+"/leaves before the reply", func(t *testing.T, s *natstest.Server) {
				c := newOutageCell(t, s, (*outageCell).leavesBeforeReply)
				err := row.call(c)
				if ended := endedWhileLeaving[row.name]; ended != nil { // it may return before the node has closed
					err = nodetest.Unless(ended, err)
				}
				c.checkEndsWithNode(nodetest.Unless(fabric.ErrClosed, err), nil) // some calls need no reply
			})
		}
	}
}

// waitsForOthers reports whether a call lasts until its deadline if no other process acts.
func waitsForOthers(name string, c callContract) bool {
	switch name {
	case "fabric.Node.Serve", "fabric.Node.HandleTopic", "fabric.Node.Tap": // a drain refuses them
		return true
	case "fabric.Node.Drain": // it waits only in the situation "draining"
		return false
	}
	return c.draining == isContext || c.draining == wrapsContext
}

// TestWaitingCallsEndWithTheNode closes the node while a call waits for another process.
func TestWaitingCallsEndWithTheNode(t *testing.T) {
	natstest.Gate(t)
	calls := map[string]func(*outageCell) error{
		"election.Election.Campaign":  func(c *outageCell) error { return errorOf(c.election().Campaign(c.withSlow(runLead).begin())) },
		"election.Election.AskResign": func(c *outageCell) error { return errorOf(c.election().AskResign(c.withSlow(runLead).begin())) },
		"election.Election.AskCancel": func(c *outageCell) error { return errorOf(c.election().AskCancel(c.withSlow(runOnce).begin())) },
		"election.Election.Once":      func(c *outageCell) error { return runOnce(c.withSlow(runOnce).begin(), c.a, noWork) },
		"lock.Locker.Acquire":         func(c *outageCell) error { return errorOf(workLocker(c.a).Acquire(c.withSlow(runDo).begin(), "work")) },
		"lock.Revoke":                 func(c *outageCell) error { return errorOf(lock.Revoke(c.withSlow(runDo).begin(), c.a, "work")) },
		"balance.Evict":               func(c *outageCell) error { return balance.Evict(c.withSlow(runTasks).begin(), c.a, "work", "b", nil) },
		"election.Election.AskRun":    func(c *outageCell) error { return errorOf(c.election().AskRun(c.withJob().begin())) },
	}
	for _, row := range outageRows {
		if waitsForOthers(row.name, row.want) {
			calls[row.name] = row.call
		}
	}

	for name, call := range calls {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			c := newOutageCell(t, s, (*outageCell).leavesSoon)
			c.checkEndsWithNode(call(c), fabric.ErrClosed)
		})
	}
}

// withSlow makes b run work that takes a minute, even if it is asked to finish.
func (c *outageCell) withSlow(run func(context.Context, *fabric.Node, workFunc) error) *outageCell {
	c.background(func(ctx context.Context) {
		run(ctx, c.b, func(context.Context) error {
			select {
			case <-time.After(time.Minute):
			case <-ctx.Done():
			}
			return nil
		})
	})
	time.Sleep(time.Second)
	return c
}

// leaving starts a Leave that waits for the function of Lead until after the call.
func (c *outageCell) leaving() context.Context {
	c.background(func(ctx context.Context) {
		must(election.New(c.a, election.Config{Name: "slow"})).Lead(ctx, func(context.Context, *election.Term) error {
			time.Sleep(2 * outageCallTimeout)
			return nil
		})
	})
	c.background(func(ctx context.Context) { c.a.Leave(context.WithoutCancel(ctx)) })
	return natstest.Within(c.t, outageCallTimeout)
}

func (c *outageCell) left() context.Context {
	natstest.Check(c.t, c.a.Leave(natstest.Within(c.t, time.Minute)))
	return natstest.Within(c.t, outageCallTimeout)
}

// leavesSoon closes the node within a second.
func (c *outageCell) leavesSoon() context.Context {
	c.background(func(context.Context) {
		time.Sleep(500 * time.Millisecond)
		c.a.Leave(natstest.Within(c.t, 100*time.Millisecond))
	})
	return natstest.Within(c.t, outageCallTimeout)
}

func (c *outageCell) leavesBeforeReply() context.Context {
	c.link.CutReplies()
	return c.leavesSoon()
}

func (c *outageCell) checkEndsWithNode(err, want error) {
	c.t.Helper()
	if took := time.Since(c.began); !errors.Is(err, want) || took > time.Second {
		c.t.Errorf("got %v after %v, want %v as soon as the node has closed", err, took, want)
	}
}

// closedObjects has the objects that belong to a node. Their methods without parameters need no rows.
var closedObjects = map[string]func(*outageCell) any{
	"fabric.Node":       func(c *outageCell) any { return c.a },
	"fabric.Topic":      func(c *outageCell) any { return must(c.a.JoinTopic(c.t.Context(), "news")) },
	"fabric.Message":    func(c *outageCell) any { return c.request() },
	"fabric.OutStream":  func(c *outageCell) any { return c.outStream() },
	"fabric.InStream":   func(c *outageCell) any { return c.inStream() },
	"election.Election": func(c *outageCell) any { return c.election() },
	"election.Term":     func(c *outageCell) any { return c.job() },
	"lock.Lock":         func(c *outageCell) any { return must(workLocker(c.a).Acquire(c.t.Context(), "work")) },
	"balance.Group":     func(c *outageCell) any { return c.group(c.a) },
	"balance.Pin":       func(c *outageCell) any { return c.group(c.a).Pin() },
	"balance.Task":      func(c *outageCell) any { return c.task() },
	"consume.Consumer":  func(c *outageCell) any { return c.consumer() },
}

// closedRows has the other calls that use a node, and take no context. Each returns an error of the
// call, or nil. want is for a node that has left.
var closedRows = []struct {
	name string
	want error
	call func(*outageCell) error
}{
	{"fabric.OutStream.Write", fabric.ErrClosed, func(c *outageCell) error {
		s := c.outStream()
		c.begin()
		return errorOf(s.Write([]byte("x")))
	}},
	{"fabric.InStream.Read", fabric.ErrClosed, func(c *outageCell) error {
		s := c.inStream()
		c.begin()
		return errorOf(io.ReadAll(s))
	}},
	{"election.New", nil, func(c *outageCell) error {
		c.begin()
		return errorOf(election.New(c.a, election.Config{Name: "work"}))
	}},
	{"election.Term.Fail", nil, func(c *outageCell) error {
		term := c.term()
		c.begin()
		term.Fail(errWorkFailed)
		return nil
	}},
	{"lock.New", fabric.ErrClosed, func(c *outageCell) error {
		c.begin()
		return errorOf(lock.New(c.a, lock.Config{}))
	}},
	{"balance.Group.Token", nil, func(c *outageCell) error {
		g := c.group(c.a)
		c.begin()
		return nodetest.Unless(balance.ErrNotHeld, errorOf(g.Token(0)))
	}},
	{"balance.Task.Has", nil, func(c *outageCell) error {
		task := c.task()
		c.begin()
		task.Has("k")
		return nil
	}},
	{"status/prom.Handler", nil, func(c *outageCell) error {
		c.begin()
		prom.Handler(c.a, prom.Fabric(c.a)).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		return nil
	}},
}

func (c *outageCell) outStream() *fabric.OutStream {
	return natstest.Must(c.a.OpenStream(c.t.Context(), "b", "", -1))(c.t)
}

func (c *outageCell) inStream() *fabric.InStream {
	natstest.Must(c.b.OpenStream(c.t.Context(), "a", "", -1))(c.t)
	return natstest.Must(c.a.AcceptStream(c.t.Context()))(c.t)
}

// TestClosedContractWithoutContext is TestClosedContract for the remaining calls. None may panic.
// While the node is leaving, each may succeed or fail with ErrClosed.
func TestClosedContractWithoutContext(t *testing.T) {
	natstest.Gate(t)
	for name, situation := range map[string]func(*outageCell) context.Context{"leaving": (*outageCell).leaving, "left": (*outageCell).left} {
		for _, row := range closedRows {
			natstest.RunBubble(t, row.name+"/"+name, func(t *testing.T, s *natstest.Server) {
				c := newOutageCell(t, s, situation)
				if err := row.call(c); name == "left" {
					c.checkEndsWithNode(err, row.want)
				} else {
					natstest.Check(t, nodetest.Unless(fabric.ErrClosed, err))
				}
			})
		}

		for typ, create := range closedObjects {
			natstest.RunBubble(t, typ+"/"+name, func(t *testing.T, s *natstest.Server) {
				c := newOutageCell(t, s, situation)
				object := create(c)
				c.begin()
				callMethodsWithoutParameters(t, object)
			})
		}
	}
}

func callMethodsWithoutParameters(t *testing.T, object any) {
	for method, bound := range reflect.ValueOf(object).Methods() {
		if bound.Type().NumIn() > 0 {
			continue
		}
		for _, result := range bound.Call(nil) {
			if err, ok := reflect.TypeAssert[error](result); ok && !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("%s = %v, want nil or ErrClosed", method.Name, err)
			}
		}
	}
}

// closedExemptions are the calls without a context, or packages of them, that need no row.
var closedExemptions = map[string]string{
	"embedded":              "it is the server",
	"election/fence":        "it has no node",
	"fabric/classic":        "it passes on the calls of a node, and their errors",
	"fabric/middleware":     "it passes on the calls of a node, and their errors",
	"fabric/typed":          "it passes on the calls of a node, and their errors",
	"fabric/otelfabric":     "it reads the same metrics as status/prom",
	"status/prom.Collector": "the row of Handler calls it",
	"status/prom.Fabric":    "the row of Handler calls it",
	"status/probe":          "its own tests check what it serves after Leave",
	"status/web":            "it shows what status.Watch returns",
}

// TestClosedContractIsComplete covers the calls without a context. TestOutageContractIsComplete
// covers the others.
func TestClosedContractIsComplete(t *testing.T) {
	natstest.Gate(t)
	api := publicFuncs(t)
	usesNode := map[string]bool{} // the types that have I/O, an end or a lease
	for _, f := range api {
		method := strings.TrimPrefix(f.name, f.receiver+".")
		if f.receiver != "" && !f.isField && (f.takesContext() || slices.Contains([]string{"Leave", "Close", "Valid"}, method)) {
			usesNode[f.receiver] = true
		}
	}

	var rows []string
	for _, row := range closedRows {
		rows = append(rows, row.name)
	}
	checkTableIsComplete(t, api, "closedRows or closedObjects", rows, closedExemptions, func(f publicFunc) bool {
		calledByReflection := len(f.params) == 0 && closedObjects[f.receiver] != nil
		return !f.takesContext() && !calledByReflection && (usesNode[f.receiver] || slices.Contains(f.params, "fabric.Node"))
	})
}
