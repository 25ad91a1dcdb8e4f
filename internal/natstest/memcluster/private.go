package memcluster

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"reflect"
	"runtime"
	"sync"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"
)

// This file has all private names of nats-server that the package uses. They are looked up while a
// test runs. With go:linkname, a server that lacks one would keep whole test programs from linking.
// TestServerHasThePrivateNames fails with the missing name. A changed signature of createRoute
// cannot be detected, and would crash the tests.
//
// The listeners are needed to end their calls of Accept, during which fake time stands still, and
// raftNodes to find and move the leaders of all Raft groups.

const createRouteName = "github.com/nats-io/nats-server/v2/server.(*Server).createRoute"

// A createRouteFunc makes conn a route of s. The server that has dialed passes the other's URL,
// and the account whose traffic has this route to itself, if any.
type createRouteFunc func(
	s *server.Server, conn net.Conn, dialed *url.URL, kind server.RouteType, gossip byte, account string,
) unsafe.Pointer

// serverInternals gives access to the private parts of one server.
type serverInternals struct {
	createRoute createRouteFunc

	// These point to the server's fields. The listeners are set once the server has started.
	clientListener *net.Listener
	routeListener  *net.Listener
	raftMu         *sync.RWMutex // guards raftNodes
	raftNodes      *map[string]server.RaftNode
}

var findCreateRoute = sync.OnceValues(func() (createRouteFunc, error) {
	return findFunction[createRouteFunc](createRouteName)
})

// internalsOf returns an error that names whatever this version of nats-server lacks.
func internalsOf(s *server.Server) (*serverInternals, error) {
	createRoute, err := findCreateRoute()
	in := &serverInternals{createRoute: createRoute}
	err = errors.Join(err,
		findField(s, "listener", &in.clientListener),
		findField(s, "routeListener", &in.routeListener),
		findField(s, "rnMu", &in.raftMu),
		findField(s, "raftNodes", &in.raftNodes),
	)
	if err != nil {
		return nil, fmt.Errorf("nats-server %s lacks a private name that the cluster in fake time needs: "+
			"adapt internal/natstest/memcluster/private.go:\n%w", server.VERSION, err)
	}
	return in, nil
}

// raftGroups returns the server's members of all Raft groups, by the group's name.
func (in *serverInternals) raftGroups() map[string]server.RaftNode {
	in.raftMu.RLock()
	defer in.raftMu.RUnlock()
	return maps.Clone(*in.raftNodes)
}

// findField sets *field to the address of a private field of s.
func findField[T any](s *server.Server, name string, field **T) error {
	value := reflect.ValueOf(s).Elem().FieldByName(name)
	if !value.IsValid() || value.Type() != reflect.TypeFor[T]() {
		return fmt.Errorf("there is no field Server.%s of type %v", name, reflect.TypeFor[T]())
	}
	*field = (*T)(value.Addr().UnsafePointer())
	return nil
}

// findFunction returns a private function of a package that this one imports. F must be its type,
// which cannot be checked.
//
// The linker puts a package's code after that of its imports. So the search starts in this package,
// and goes back through the runtime's table of functions.
func findFunction[F any](name string) (F, error) {
	here, _, _, _ := runtime.Caller(0)
	for f := runtime.FuncForPC(here); f != nil; f = runtime.FuncForPC(f.Entry() - 1) {
		// At other addresses than its entry, a function can have the name of an inlined one.
		entry := f.Entry()
		if runtime.FuncForPC(entry).Name() == name {
			closure := &entry // a func value points to the address of its code
			return *(*F)(unsafe.Pointer(&closure)), nil
		}
	}

	var none F
	return none, fmt.Errorf("there is no function %s", name)
}
