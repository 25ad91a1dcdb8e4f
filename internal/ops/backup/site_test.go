package backup

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

const (
	bucketName   = "fab_shop_production"
	bucketStream = "KV_" + bucketName
	mailStream   = bucketName + "_mail"
	testTimeout  = 3 * time.Minute
)

// A site is a server or a cluster with the fabric shop.
type site struct {
	t        testing.TB
	server   *natstest.Server // nil for a cluster
	fabric   fabric.Config
	client   streamcopy.Client
	js       jetstream.JetStream
	warnings []string
}

func newSite(t testing.TB, nc *nats.Conn, cfg fabric.Config) *site {
	cfg.Cluster = "shop"
	cfg.Logger = slog.New(slog.DiscardHandler)
	return &site{t: t, fabric: cfg, client: streamcopy.Client{Conn: nc}, js: natstest.JetStream(t, nc)}
}

func siteOn(t testing.TB, s *natstest.Server) *site {
	st := newSite(t, s.Connect(), fabric.Config{NATS: s.Link().Options()})
	st.server = s
	return st
}

// bubble begins at the real time, with which the server compares the age of restored mail.
func bubble(t *testing.T, f func(t *testing.T, server *natstest.Server)) {
	natstest.BubbleAt(t, time.Now(), t.TempDir(), f)
}

// withFabric runs f in fake time, on a fabric that has no members.
func withFabric(t *testing.T, f func(t *testing.T, s *site)) {
	bubble(t, func(t *testing.T, server *natstest.Server) {
		s := siteOn(t, server)
		s.createFabric()
		f(t, s)
	})
}

func (s *site) ctx() context.Context { return natstest.Within(s.t, testTimeout) }

func (s *site) createFabric() {
	natstest.Check(s.t, s.join("first").Leave(s.ctx()))
	time.Sleep(time.Millisecond) // so that a backup is younger, also in fake time
}

func (s *site) join(pid fabric.PID) *fabric.Node {
	cfg := s.fabric
	cfg.PID = pid
	cfg.Mailbox = fabric.Mailbox{On: true, Attempts: 60}
	return natstest.Must(fabric.Join(s.ctx(), cfg))(s.t)
}

func (s *site) warn(format string, args ...any) {
	s.warnings = append(s.warnings, fmt.Sprintf(format, args...))
}

// wantWarnings checks that each warning since the last call has the corresponding text.
func (s *site) wantWarnings(texts ...string) {
	s.t.Helper()
	if !slices.EqualFunc(s.warnings, texts, strings.Contains) {
		s.t.Errorf("got the warnings %q, want those with %q", s.warnings, texts)
	}
	s.warnings = nil
}

func (s *site) source(extra ...string) Source {
	return Source{Client: s.client, Bucket: bucketName, Extra: extra, Warn: s.warn}
}

// relayed returns a client whose requests first go to take, with their endpoints. If take returns
// true, the server does not get the request.
func (s *site) relayed(take func(endpoint string, m *nats.Msg) bool) streamcopy.Client {
	c := streamcopy.Client{Conn: s.client.Conn, Domain: natstest.RelayDomain}
	s.server.RelayAPI(func(m *nats.Msg) bool { return take(strings.TrimPrefix(m.Subject, c.Subject("")), m) })
	return c
}

func (s *site) save(src Source) []byte {
	s.t.Helper()
	var file bytes.Buffer
	natstest.Must(src.Save(s.ctx(), &file))(s.t)
	return file.Bytes()
}

func open(t testing.TB, data []byte) *File {
	t.Helper()
	return natstest.Must(Open(t.Context(), bytes.NewReader(data), int64(len(data))))(t)
}

func (s *site) target(keep ...string) Target {
	return Target{Client: s.client, Fabric: s.fabric, Keep: keep, Warn: s.warn, Note: func(string, ...any) {}}
}

// loseAndRestore deletes all streams except those in keep, and restores the others.
func (s *site) loseAndRestore(data []byte, keep ...string) {
	s.t.Helper()
	s.loseAllBut(keep...)
	natstest.Check(s.t, Restore(s.ctx(), open(s.t, data), s.target(keep...)))
}

func (s *site) loseAllBut(keep ...string) {
	for _, name := range s.streamNames() {
		if !slices.Contains(keep, name) {
			natstest.DeleteStream(s.t, s.js, name)
		}
	}
	time.Sleep(time.Millisecond)
}

func (s *site) streamNames() []string { return natstest.Must(s.client.ListStreams(s.ctx()))(s.t) }

func (s *site) info(name string) streamcopy.StreamInfo {
	s.t.Helper()
	return natstest.Must(s.client.ReadStream(s.ctx(), name))(s.t)
}

// create creates a stream with n messages, on the subjects NAME.0 to NAME.2.
func (s *site) create(cfg jetstream.StreamConfig, n int) jetstream.Stream {
	if cfg.Sources == nil && cfg.Mirror == nil {
		cfg.Subjects = []string{cfg.Name + ".>"}
	}
	stream := natstest.CreateStream(s.t, s.js, cfg)
	for i := range n {
		s.publish(fmt.Sprint(cfg.Name, ".", i%3), fmt.Sprint(i), nil)
	}
	return stream
}

// publish may be called from any goroutine.
func (s *site) publish(subject, data string, header nats.Header) {
	if _, err := s.js.PublishMsg(s.t.Context(), &nats.Msg{Subject: subject, Data: []byte(data), Header: header}); err != nil {
		s.t.Errorf("publish to %s: %v", subject, err)
	}
}

// messages returns those of a stream after the sequence after.
func (s *site) messages(name string, after uint64) (all []streamcopy.Message) {
	for ctx := s.ctx(); ; {
		m := natstest.Must(s.client.NextMessage(ctx, name, after+1))(s.t)
		if m.Seq == 0 {
			return all
		}
		all = append(all, m)
		after = m.Seq
	}
}

// dump describes the settings, consumers and messages of a stream.
func (s *site) dump(name string) string {
	info := s.info(name)
	lines := []string{fmt.Sprint(info.Config, info.State.LastSeq)}
	for c := range natstest.Stream(s.t, s.js, name).ListConsumers(s.ctx()).Info() {
		lines = append(lines, fmt.Sprintf("%s has %d waiting: %v", c.Name, c.NumPending+uint64(c.NumAckPending), c.Config))
	}
	for _, m := range s.messages(name, 0) {
		header := slices.Sorted(strings.Lines(string(m.Header)))
		lines = append(lines, fmt.Sprintf("%d %v %s %q %x", m.Seq, m.Time, m.Subject, header, crc32.ChecksumIEEE(m.Data)))
	}
	return strings.Join(lines, "\n")
}
