package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
)

// Payment events are published to payments.<order>. The stream stores them as payments.<partition>.<order>, so that
// each replica receives only its own partitions.
var paymentStream = jetstream.StreamConfig{
	Name: "PAYMENTS", Subjects: []string{"payments.*"}, MaxAge: 30 * 24 * time.Hour,
	Replicas: 1, // use 3 with a NATS cluster
	SubjectTransform: &jetstream.SubjectTransformConfig{
		Source: "payments.*", Destination: "payments.{{partition(64,1)}}.{{wildcard(1)}}",
	},
}

// paymentGroup sets no limit on the attempts, because a payment must not be skipped unnoticed. An event that keeps
// failing delays only its own order, and "fabric-node status" reports it. If your events may be skipped, wrap
// consume.ErrPermanent in the errors that a retry cannot cure.
var paymentGroup = consume.Config{Stream: paymentStream.Name, Group: "payments", PartitionToken: 2, KeyToken: 3}

// A payment is the body of a payment event.
type payment struct {
	ID    string `json:"id"`
	Cents int64  `json:"cents"`
}

// applyPayment handles one payment event. An event can arrive twice: after a crash of a replica, or because its
// publisher has retried. It still counts once, because its ID is stored in the same write as its effect.
func (s *service) applyPayment(ctx context.Context, m *consume.Message) error {
	id, err := strconv.ParseInt(m.Key, 10, 64)
	if err != nil {
		return fmt.Errorf("the subject does not end with an order ID: %w", err)
	}
	var p payment
	if err := json.Unmarshal(m.Data, &p); err != nil {
		return fmt.Errorf("read the payment: %w", err)
	}
	if p.ID == "" || p.Cents <= 0 {
		return errors.New("a payment needs an id and a positive number of cents")
	}
	_, err = s.change(ctx, id, func(o *order) error { return o.addPayment(p) })
	if errors.Is(err, errDuplicatePayment) {
		return nil
	}
	return err
}

// createPaymentStream creates the stream, unless it exists. An operator may have edited it since.
func createPaymentStream(ctx context.Context, cfg fabric.Config) error {
	cfg.Passive = true // connect without becoming a member
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)
	js, err := node.JetStream(ctx)
	if err != nil {
		return err
	}
	defer js.Conn().Close()

	_, err = js.CreateStream(ctx, paymentStream)
	if err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		return fmt.Errorf("create the stream %s: %w", paymentStream.Name, err)
	}
	return nil
}
