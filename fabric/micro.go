package fabric

import (
	"context"
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A node with Config.Micro implements the NATS micro protocol (ADR-32), so that `nats micro` lists it. It
// uses the types of package micro, but not its services. Those publish their reply to whatever reply
// subject a request names, with their own permissions, so any client could make them delete a stream or
// write a key. A node replies only to subjects that begin with _INBOX.
const (
	// microVersion is the version of the wire format, as the semantic version that the micro protocol
	// requires.
	microVersion = wire.Version + ".0.0"
	// microInbox is the name of the endpoint that stands for the node itself.
	microInbox = "inbox"
)

// microName returns the service name that all nodes of a fabric share. microID returns the ID of one
// node.
func microName(cluster string) string { return "fab-" + cluster }
func microID(c Config) string         { return names.WriteSpace(c.Env, "") + names.WritePID(string(c.PID)) }

// microTopics returns the three subjects on which a node receives one verb: for all services, for the nodes
// of its fabric, and for its own ID.
func microTopics(c Config, verb micro.Verb) [3]string {
	every := micro.APIPrefix + "." + verb.String()
	name := every + "." + microName(c.Cluster)
	return [3]string{every, name, name + "." + microID(c)}
}

// microSubjects returns all micro subjects that a node subscribes to.
func microSubjects(c Config) (all []string) {
	for _, verb := range [...]micro.Verb{micro.PingVerb, micro.InfoVerb, micro.StatsVerb} {
		topics := microTopics(c, verb)
		all = append(all, topics[:]...)
	}
	return all
}

// registerMicro subscribes to the requests of the micro protocol.
func (n *Node) registerMicro() error {
	who := micro.ServiceIdentity{Name: microName(n.cfg.Cluster), ID: microID(n.cfg), Version: microVersion}
	started := time.Now().UTC()
	for verb, answer := range map[micro.Verb]func(micro.ServiceIdentity) any{
		micro.PingVerb: func(who micro.ServiceIdentity) any {
			return micro.Ping{ServiceIdentity: who, Type: micro.PingResponseType}
		},
		micro.InfoVerb: func(who micro.ServiceIdentity) any {
			info := micro.Info{
				ServiceIdentity: who, Type: micro.InfoResponseType, Endpoints: []micro.EndpointInfo{},
				Description: "A node of the fabric " + n.cfg.Cluster + "/" + n.cfg.Env,
			}
			for _, e := range n.endpoints() {
				info.Endpoints = append(info.Endpoints, micro.EndpointInfo{Name: e.Name, Subject: e.Subject, QueueGroup: e.QueueGroup})
			}
			return info
		},
		micro.StatsVerb: func(who micro.ServiceIdentity) any {
			return micro.Stats{ServiceIdentity: who, Type: micro.StatsResponseType, Started: started, Endpoints: n.endpoints()}
		},
	} {
		for _, subject := range microTopics(n.cfg, verb) {
			if _, err := n.transport.scope.Subscribe(subject, func(m *nats.Msg) { n.replyMicro(m, who, answer) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// replyMicro replies to m. It drops m if m did not come from a plain NATS client, and ignores m while the
// node is not a member.
func (n *Node) replyMicro(m *nats.Msg, who micro.ServiceIdentity, answer func(micro.ServiceIdentity) any) {
	if !wire.IsInboxAddress(m.Reply) || wire.MadeByServer(m.Header) {
		n.transport.inbound.drop(m)
		return
	}
	session := n.sessionPtr.Load()
	if session == nil {
		return
	}
	st, _ := session.State()
	if st.Hold == nil {
		return
	}
	who.Metadata = map[string]string{
		"cluster": n.cfg.Cluster, "env": n.cfg.Env, "pid": string(n.cfg.PID),
		"incarnation": strconv.FormatUint(st.Hold.Incarnation, 10), "epoch": n.transport.nonce,
	}
	data, err := json.Marshal(answer(who))
	if err == nil {
		err = n.transport.nc.Publish(m.Reply, data)
	}
	if err != nil {
		n.cfg.Logger.Debug("cannot reply to a micro request", "pid", n.cfg.PID, "err", err)
	}
}

// endpoints returns the inbox, unless it is off, and the services. Services of the same name are one
// endpoint. Each endpoint has the subject at which a plain NATS client reaches it.
func (n *Node) endpoints() []*micro.EndpointStats {
	tp := n.transport
	all := []*micro.EndpointStats{}
	if !tp.inbound.off {
		inbox := &micro.EndpointStats{Name: microInbox, Subject: tp.subj.External(tp.subj.Peer(string(tp.cfg.pid)))}
		var stats Stats
		tp.inbound.inbox.stats(&stats)
		inbox.NumRequests = int(min(stats.Received, math.MaxInt))
		inbox.Data, _ = json.Marshal(n.Stats()) // Stats has only integers: this does not fail
		all = append(all, inbox)
	}
	byName := make(map[string]*micro.EndpointStats)
	for _, q := range tp.queues.all() {
		if q.kind != serviceQueue {
			continue
		}
		e := byName[q.name]
		if e == nil {
			e = &micro.EndpointStats{
				Name:    strings.ReplaceAll(q.name, ".", "_"), // the micro protocol allows no dots
				Subject: tp.subj.External(tp.subj.Service(q.name)), QueueGroup: tp.subj.QueueGroup(),
			}
			byName[q.name] = e
			all = append(all, e)
		}
		q.calls.addTo(e)
	}
	return all
}

// callStats counts the calls of a service's handler.
type callStats struct {
	mu               sync.Mutex // guards the fields below
	requests, errors int
	lastError        string
	busy             time.Duration
}

// measure wraps f so that its calls, errors and duration are recorded.
func (s *callStats) measure(f handler) handler {
	return func(ctx context.Context, m *Message) ([]byte, error) {
		began := time.Now()
		data, err := f(ctx, m)
		took := time.Since(began)
		text := ""
		if err != nil {
			text = err.Error() // this is the program's code, so call it without the lock
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		s.requests++
		s.busy += took
		if err != nil {
			s.errors++
			s.lastError = text
		}
		return data, err
	}
}

func (s *callStats) addTo(e *micro.EndpointStats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.NumRequests += s.requests
	e.NumErrors += s.errors
	e.ProcessingTime += s.busy
	if e.NumRequests > 0 {
		e.AverageProcessingTime = e.ProcessingTime / time.Duration(e.NumRequests)
	}
	if s.lastError != "" {
		e.LastError = s.lastError
	}
}
