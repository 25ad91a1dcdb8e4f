package main

import (
	"errors"
	"time"
)

const (
	itemPriceCents = 500
	// paymentPeriod is how long a customer has to pay for a new order.
	paymentPeriod = time.Hour
)

// The states of an order.
const (
	stateOpen    = "open"
	statePaid    = "paid"
	stateExpired = "expired"
)

var (
	errNotOpen          = errors.New("the order is no longer open")
	errDuplicatePayment = errors.New("the order already has this payment")
)

type order struct {
	ID       int64            `json:"id"`
	State    string           `json:"state"`
	Items    int64            `json:"items"`
	Payments map[string]int64 `json:"payments"` // cents, by the ID of the payment
	PayBy    time.Time        `json:"payBy"`
}

func newOrder() order {
	return order{State: stateOpen, Items: 1, Payments: map[string]int64{}, PayBy: time.Now().Add(paymentPeriod)}
}

func (o *order) addItem() error {
	if o.State != stateOpen {
		return errNotOpen
	}
	o.Items++
	return nil
}

// addPayment also records a payment for an order that is no longer open, so that it can be refunded.
func (o *order) addPayment(p payment) error {
	if _, ok := o.Payments[p.ID]; ok {
		return errDuplicatePayment
	}
	o.Payments[p.ID] = p.Cents
	var paid int64
	for _, cents := range o.Payments {
		paid += cents
	}
	if o.State == stateOpen && paid >= o.Items*itemPriceCents {
		o.State = statePaid
	}
	return nil
}

func (o *order) expire() error {
	if o.State != stateOpen {
		return errNotOpen
	}
	o.State = stateExpired
	return nil
}
