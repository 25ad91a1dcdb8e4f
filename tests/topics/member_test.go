package topics

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A member is a node that records its events Missed, its rejoins and its warnings.
type member struct {
	*fabric.Node
	t    *testing.T
	link *natstest.Link

	mu       sync.Mutex // guards the fields below
	missed   [][]string // the topics of each event
	rejoins  int
	warnings []string
}

// joinServer joins a member of a single server.
func joinServer(t *testing.T, s *natstest.Server, pid fabric.PID, tune ...func(*fabric.Config)) *member {
	link := s.Link()
	return join(t, "", pid, link, append([]func(*fabric.Config){nodetest.WithLink(link)}, tune...)...)
}

// joinCluster joins a member on one server of a cluster.
func joinCluster(t *testing.T, c *memcluster.Cluster, server int, pid fabric.PID) *member {
	link := c.Link(server)
	return join(t, memcluster.URLs, pid, link.Link, func(cfg *fabric.Config) { cfg.NATS = link.Options() })
}

func join(t *testing.T, url string, pid fabric.PID, link *natstest.Link, tune ...func(*fabric.Config)) *member {
	t.Helper()
	m := &member{t: t, link: link}
	m.Node = nodetest.Join(t, url, pid, append(tune, func(c *fabric.Config) { c.Logger = natstest.OnLog(m.recordLog) })...)

	events := m.Events(t.Context())
	m.background(func(context.Context) {
		for e := range events {
			m.recordEvent(e)
		}
	})
	return m
}

func (m *member) recordEvent(e fabric.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if missed, ok := errors.AsType[*fabric.MissedError](e.Err); ok && e.Kind == fabric.Missed {
		m.missed = append(m.missed, missed.Topics)
	}
	if e.Kind == fabric.Rejoined {
		m.rejoins++
	}
}

func (m *member) recordLog(r slog.Record) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r.Level == slog.LevelWarn {
		m.warnings = append(m.warnings, r.Message)
	}
}

// background runs f until the test ends.
func (m *member) background(f func(context.Context)) {
	var wg sync.WaitGroup
	wg.Go(func() { f(m.t.Context()) })
	m.t.Cleanup(wg.Wait)
}

// subscribe joins the topics, and waits until the subscriptions are owed all messages.
func (m *member) subscribe(topics ...string) {
	m.t.Helper()
	for _, topic := range topics {
		natstest.Must(m.JoinTopic(m.t.Context(), topic))(m.t)
	}
	time.Sleep(time.Second)
}

func (m *member) publish(topic string) {
	m.t.Helper()
	natstest.Check(m.t, m.Publish(m.t.Context(), topic, nil))
}

// anyTopics is the Topics of an event for any topic.
var anyTopics []string

// expectMissed checks the topics of each event Missed since the previous call.
func (m *member) expectMissed(want ...[]string) {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !reflect.DeepEqual(m.missed, want) {
		m.t.Errorf("%s got Missed for %q, want %q", m.PID(), m.missed, want)
	}
	m.missed = nil
}

// expectNoRejoin checks that the member has never rejoined. A rejoin causes Missed without any
// report, so that event would prove nothing about the reports.
func (m *member) expectNoRejoin() {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.rejoins != 0 {
		m.t.Errorf("%s has rejoined %d times after a lost lease, want 0", m.PID(), m.rejoins)
	}
}

// countWarnings returns how many warnings contain text.
func (m *member) countWarnings(text string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(m.warnings), func(w string) bool { return !strings.Contains(w, text) }))
}
