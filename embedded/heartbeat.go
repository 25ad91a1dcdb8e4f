package embedded

// nats-server counts the bytes of a message only when it is complete, so a route looks silent while
// a large message arrives, and the reply to a ping waits behind that message. The servers therefore
// send each other heartbeats on a route that carries nothing else.

import (
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

const (
	// heartbeatAccount carries only heartbeats. nats-server assigns an account to a route
	// of its pool by a hash of the name, and this name gets another route than the clients' account
	// does. TestLargeMessagesStartNoElection pins that. The option for a dedicated route is of no
	// use, because servers with and without it refuse each other, as in a rolling restart.
	heartbeatAccount = "natsfabric"
	heartbeatUser    = "natsfabric-heartbeat" // accepted only in this process
	heartbeatSubject = "heartbeat"

	// announceSubject carries, in the system account, the ID of a server that sends heartbeats.
	announceSubject  = "fabric.server.heartbeats"
	announceInterval = time.Second
)

// heartbeats sends this server's heartbeats, and subscribes to those of its peers. Nothing reads
// them: they only count as bytes on their routes.
type heartbeats struct {
	serverID string
	conn     *nats.Conn // in heartbeatAccount
	system   *nats.Conn

	announcedAt time.Time // used only by send

	// Only handleAnnouncement uses these fields.
	announced map[string]bool // by server ID
	sub       *nats.Subscription
}

// newHeartbeats returns heartbeats that work until the caller closes the two connections.
func newHeartbeats(serverID string, conn, system *nats.Conn) (*heartbeats, error) {
	h := &heartbeats{serverID: serverID, conn: conn, system: system, announced: map[string]bool{}}
	_, err := system.Subscribe(announceSubject, h.handleAnnouncement)
	return h, err
}

// send sends one heartbeat to all peers.
func (h *heartbeats) send() {
	_ = h.conn.Publish(heartbeatSubject, []byte{0}) // only the payload is counted

	if time.Since(h.announcedAt) >= announceInterval {
		h.announcedAt = time.Now()
		_ = h.system.Publish(announceSubject, []byte(h.serverID))
	}
}

// handleAnnouncement subscribes again for each peer that has started. A peer's routes may connect
// before it has the account, and it then drops the account's subscriptions.
func (h *heartbeats) handleAnnouncement(msg *nats.Msg) {
	serverID := string(msg.Data)
	if h.announced[serverID] {
		return
	}
	h.announced[serverID] = true

	// These calls fail only while the server stops.
	if h.sub != nil {
		_ = h.sub.Unsubscribe()
	}
	h.sub, _ = h.conn.Subscribe(heartbeatSubject, func(*nats.Msg) {})
}

// registerHeartbeatAccount returns heartbeatAccount, and adds it if srv lacks it. srv must have
// started, because a server that starts with another account gives the default one no JetStream.
func registerHeartbeatAccount(srv *server.Server) *server.Account {
	account, _ := srv.LookupOrRegisterAccount(heartbeatAccount)
	return account
}
