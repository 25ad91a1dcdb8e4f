package natstest

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// deleteHistoryStreams deletes the history streams of all fabrics from a server that is about to stop. A
// stopping server sleeps while it holds a lock that a sourcing stream may wait for, which would stop fake
// time permanently. So no history is recorded after a restart.
func deleteHistoryStreams(srv *server.Server) {
	if !srv.JetStreamEnabled() {
		return
	}
	nc, err := nats.Connect("", nats.InProcessServer(srv), nats.NoReconnect(), nats.Timeout(time.Second))
	if err != nil { // the server requires credentials
		return
	}
	defer nc.Close()
	answer, err := nc.Request("$JS.API.STREAM.NAMES", nil, time.Second)
	if err != nil {
		return
	}
	var list struct{ Streams []string }
	if json.Unmarshal(answer.Data, &list) != nil {
		return
	}
	for _, name := range list.Streams {
		if strings.HasPrefix(name, "fab_") && strings.HasSuffix(name, "_history") {
			nc.Request("$JS.API.STREAM.DELETE."+name, nil, time.Second) // on failure, the test hangs visibly
			time.Sleep(time.Millisecond)                                // returns when the server is idle, so it has deleted the source's consumer too
		}
	}
}
