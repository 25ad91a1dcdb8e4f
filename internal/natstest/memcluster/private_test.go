package memcluster

import (
	"net"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestServerHasThePrivateNames(t *testing.T) {
	if _, err := internalsOf(&server.Server{}); err != nil {
		t.Error(err)
	}
}

func TestMissingPrivateNameIsNamed(t *testing.T) {
	var listener *net.Listener
	_, noFunction := findFunction[func()](createRouteName + "Renamed")
	for name, err := range map[string]error{
		"createRouteRenamed": noFunction,
		"Server.renamed":     findField(&server.Server{}, "renamed", &listener),
		"Server.rnMu":        findField(&server.Server{}, "rnMu", &listener), // it has another type
	} {
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("got error %v, want one that names %s", err, name)
		}
	}
}
