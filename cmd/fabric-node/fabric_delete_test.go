package main

import (
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Without a lease, a running process looks like one that has crashed.
func TestFabricDeleteWithoutAValidLease(t *testing.T) {
	natstest.Medium(t)
	const outage = 7 * time.Second
	type scene struct {
		t      *testing.T
		server *natstest.Server
		link   *natstest.Link
		node   *fabric.Node
	}
	reconnectLate := func(s scene) {
		s.link.Sever()
		time.AfterFunc(outage+time.Second, s.link.Heal)
	}
	fillDisk := func(s scene) {
		s.server.Intercept(natstest.BucketWrites, func([]byte) []byte { return nil })
	}
	reachLimit := func(s scene) {
		s.server.Intercept(natstest.BucketWrites, func([]byte) []byte {
			return []byte(`{"error":{"code":503,"err_code":10023,"description":"insufficient resources"}}`)
		})
	}

	for _, tt := range []struct {
		name          string
		guest         bool
		event         func(scene)
		deletedWithin time.Duration // 0: the command must refuse
	}{
		{name: "the member reconnects after an outage", event: reconnectLate},
		{name: "a job process reconnects after an outage", guest: true, event: reconnectLate},
		{name: "the disk is full", event: fillDisk},
		{name: "a storage limit is reached", event: reachLimit},
		{name: "the member has left", deletedWithin: time.Second, event: func(s scene) { natstest.Check(s.t, s.node.Leave(s.t.Context())) }},
		{name: "the member was killed", deletedWithin: 3 * time.Second, event: func(s scene) { s.link.Sever() }},
		{name: "the member is frozen", deletedWithin: 5 * time.Second, event: func(s scene) { s.link.Cut() }},
		{name: "the member was killed on a full disk", deletedWithin: 3 * time.Second, event: func(s scene) {
			fillDisk(s)
			s.link.Sever()
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withCommandInFakeTime(t, func(t *testing.T, s *natstest.Server, run lineRunner) {
				link := s.Link()
				node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
					Cluster: "shop", PID: "web-1", Guest: tt.guest, NATS: link.Options(), Logger: slog.New(slog.DiscardHandler),
				}))(t)
				defer func() { node.Leave(natstest.Within(t, time.Second)) }()
				tt.event(scene{t: t, server: s, link: link, node: node})
				time.Sleep(outage)

				if tt.deletedWithin == 0 {
					if got := run(exit.Failed, "fabric delete --yes", io.Discard); !strings.Contains(got, "in use by web-1") {
						t.Errorf("the error is %q, want it to name web-1", got)
					}
					return
				}

				began := time.Now()
				run(exit.OK, "fabric delete --yes --timeout 2s", io.Discard)
				if took := time.Since(began); took > tt.deletedWithin {
					t.Errorf("the deletion took %v, want at most %v", took, tt.deletedWithin)
				}
			})
		})
	}
}
