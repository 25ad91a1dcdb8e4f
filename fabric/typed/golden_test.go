package typed

import (
	"path"
	"reflect"
	"testing"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/election/fence"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/fabric/classic/clustertalk"
	"github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestGoldenTypeNames checks that releases agree on what values of this module's types are called on the wire. The name has
// the package's path in it, so a type that moves, and leaves an alias behind, would be refused
// by older releases.
func TestGoldenTypeNames(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/typed.txt")
	for _, typ := range []reflect.Type{
		reflect.TypeFor[balance.Change](),
		reflect.TypeFor[balance.Config](),
		reflect.TypeFor[balance.ConfigError](),
		reflect.TypeFor[balance.Layout](),
		reflect.TypeFor[balance.Mode](),
		reflect.TypeFor[balance.Pin](),
		reflect.TypeFor[balance.Placed](),
		reflect.TypeFor[balance.Share](),
		reflect.TypeFor[balance.Standing](),
		reflect.TypeFor[election.Config](),
		reflect.TypeFor[election.ConfigError](),
		reflect.TypeFor[election.Failover](),
		reflect.TypeFor[election.Leader](),
		reflect.TypeFor[election.Listed](),
		reflect.TypeFor[election.State](),
		reflect.TypeFor[fence.StaleError](),
		reflect.TypeFor[fabric.Ack](),
		reflect.TypeFor[fabric.BucketChange](),
		reflect.TypeFor[fabric.Change](),
		reflect.TypeFor[fabric.ChangeKind](),
		reflect.TypeFor[fabric.ConfigError](),
		reflect.TypeFor[fabric.DeadLetter](),
		reflect.TypeFor[fabric.DrainError](),
		reflect.TypeFor[fabric.Event](),
		reflect.TypeFor[fabric.EventKind](),
		reflect.TypeFor[fabric.Inbox](),
		reflect.TypeFor[fabric.MailCount](),
		reflect.TypeFor[fabric.Mailbox](),
		reflect.TypeFor[fabric.Member](),
		reflect.TypeFor[fabric.Message](),
		reflect.TypeFor[fabric.Mode](),
		reflect.TypeFor[fabric.Offline](),
		reflect.TypeFor[fabric.PID](),
		reflect.TypeFor[fabric.PIDInUseError](),
		reflect.TypeFor[fabric.Permissions](),
		reflect.TypeFor[fabric.Policy](),
		reflect.TypeFor[fabric.Reason](),
		reflect.TypeFor[fabric.RemoteError](),
		reflect.TypeFor[fabric.Role](),
		reflect.TypeFor[fabric.Scope](),
		reflect.TypeFor[fabric.Stats](),
		reflect.TypeFor[fabric.StreamError](),
		reflect.TypeFor[fabric.Subjects](),
		reflect.TypeFor[fabric.Traffic](),
		reflect.TypeFor[fabric.Undeliverable](),
		reflect.TypeFor[fabric.View](),
		reflect.TypeFor[cluster.Message](),
		reflect.TypeFor[cluster.Remote](),
		reflect.TypeFor[clustertalk.Envelope](),
		reflect.TypeFor[clustertalk.Member](),
		reflect.TypeFor[clustertalk.Stats](),
		reflect.TypeFor[raft.Envelope](),
		reflect.TypeFor[raft.Member](),
		reflect.TypeFor[Stats](),
		reflect.TypeFor[TypeError](),
	} {
		name := GoName(typ)
		g.Bytes(path.Base(typ.PkgPath())+"."+typ.Name(), []byte(name+" "+Label(JSON{}, name)))
	}
	for _, typ := range []reflect.Type{
		reflect.TypeFor[string](), reflect.TypeFor[[]byte](), reflect.TypeFor[map[string][2]*int](), reflect.TypeFor[struct {
			A int `json:"a"`
		}](),
	} {
		name := GoName(typ)
		g.Bytes(typ.Kind().String(), []byte(name+" "+Label(Gob{}, name)))
	}
}
