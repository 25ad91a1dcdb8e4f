package main

import (
	"context"
	"errors"
	"log"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status/probe"
)

const (
	cleanupInterval = time.Minute
	startRetryDelay = 2 * time.Second
)

// A service is the part of a replica that uses the fabric.
type service struct {
	schema  schema
	mux     *http.ServeMux
	probes  probe.Process
	started atomic.Bool // the schema is migrated, and mux has the handlers of the notes
}

func newService(migrations []migration, replicas int) *service {
	s := &service{schema: schema{migrations, replicas}, mux: http.NewServeMux()}
	s.probes.Ready = s.checkStarted
	s.mux.Handle("/", &s.probes)
	s.mux.HandleFunc("/notes/", func(w http.ResponseWriter, r *http.Request) {
		if err := s.checkStarted(); err != nil {
			writeError(w, err)
			return
		}
		http.NotFound(w, r)
	})
	return s
}

func (s *service) checkStarted() error {
	if !s.started.Load() {
		return errors.New("this replica is starting, or its migration fails: see its log")
	}
	return nil
}

// run migrates the schema, and then serves the notes and cleans them up until ctx is canceled.
//
// A replica whose migration fails is not ready, which stops a rolling deploy. It holds nothing
// between its attempts, so the replicas of the previous release go on cleaning up. It does not
// exit, because that would take its server along.
//
// Don't do both in one function under Election.Lead. A release that retried its migration there
// would keep the leadership, and stop the cleanup on all replicas. "fabric-node status" would show
// no problem, because it cannot see errors that are retried inside Lead. Each records every run.
func (s *service) run(ctx context.Context, node *fabric.Node, js jetstream.JetStream) error {
	notes, err := s.open(ctx, node, js)
	for err != nil {
		log.Printf("not ready, and retrying: %v", err)
		select {
		case <-time.After(startRetryDelay):
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-node.Context().Done():
			return context.Cause(node.Context())
		}
		notes, err = s.open(ctx, node, js)
	}
	s.mux.HandleFunc("PUT /notes/{name}", notes.put)
	s.mux.HandleFunc("GET /notes/{name}", notes.get)
	s.probes.SetNode(ctx, node)
	s.started.Store(true)

	cleanup, err := election.New(node, election.Config{Name: "cleanup"})
	if err != nil {
		return err
	}
	return cleanup.Each(ctx, election.Every(cleanupInterval), notes.deleteExpired)
}

func (s *service) open(ctx context.Context, node *fabric.Node, js jetstream.JetStream) (notes, error) {
	if err := s.schema.migrate(ctx, node, js); err != nil {
		return notes{}, err
	}
	bucket, err := js.KeyValue(ctx, "notes")
	return notes{bucket}, err
}
