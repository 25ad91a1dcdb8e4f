//go:build unix

package tests

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/consume"
)

// A handlerScript is the payload of a message of the nemesis's input stream. It says what the handler does.
type handlerScript struct {
	FailAttempts int           `json:",omitempty"` // fail in that many attempts
	FailUntil    int64         `json:",omitempty"` // fail until sharedClock has reached this time
	Sleep        time.Duration `json:",omitempty"` // take this long, whatever the context says
	// BlockUntil makes the handler wait until sharedClock has reached this time. If its context is canceled earlier, as
	// it is shortly before the lease expires, the handler returns two seconds later.
	BlockUntil int64 `json:",omitempty"`
	Hang       bool  `json:",omitempty"` // wait until the context is canceled
	// PostponeUntil makes the handler postpone the message until sharedClock has reached this time.
	PostponeUntil int64 `json:",omitempty"`
}

// postponeMessage is a variable, because a test file of the previous release assigns it.
var postponeMessage = consume.Postpone

func (s handlerScript) run(ctx context.Context, attempt int) error {
	time.Sleep(s.Sleep)
	if s.BlockUntil > 0 && nemesisSleep(ctx, time.Duration(s.BlockUntil-sharedClock())) != nil {
		time.Sleep(2 * time.Second)
	}
	if s.Hang {
		<-ctx.Done()
		return ctx.Err()
	}
	if left := time.Duration(s.PostponeUntil - sharedClock()); s.PostponeUntil > 0 && left > 0 {
		return postponeMessage(left)
	}
	if attempt <= s.FailAttempts || sharedClock() < s.FailUntil {
		return errors.New("scripted failure")
	}
	return nil
}

// handleNemesisStream calls HandleState. Each release sets it in its own nemesis_state_test.go,
// which also declares the state's type.
var handleNemesisStream func(context.Context, *consume.Consumer, consume.Config, consume.Handler) error

// runConsumer is a member of the consume group until ctx ends. The Config comes as JSON, so that it can have fields
// that the earlier releases lack.
func (m *nemesisProcess) runConsumer(ctx context.Context) {
	var cfg consume.Config
	if err := json.Unmarshal(m.cfg.Consume, &cfg); err != nil {
		panic(err)
	}
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: m.cfg.LogLevel}))
	cfg.OnSkip = func(msg *consume.Message, _ error) {
		m.write(nemesisRecord{Kind: "skipped", At: sharedClock(), Key: msg.Key, N: msg.Sequence})
	}
	var calls atomic.Uint64
	handle := func(ctx context.Context, msg *consume.Message) error {
		call := calls.Add(1)
		m.write(nemesisRecord{Kind: "handler-began", At: sharedClock(), Call: call, Key: msg.Key, N: msg.Sequence, Token: msg.Token})
		defer context.AfterFunc(ctx, func() { m.write(nemesisRecord{Kind: "handler-canceled", At: sharedClock(), Call: call}) })()
		var script handlerScript
		err := json.Unmarshal(msg.Data, &script)
		if err == nil {
			err = script.run(ctx, msg.Attempt)
		}
		msg.Publish("bills.of."+msg.Key, strconv.AppendUint(nil, msg.Sequence, 10))
		m.write(nemesisRecord{Kind: "handler-returned", At: sharedClock(), Call: call, OK: err == nil})
		return err
	}
	for ; ctx.Err() == nil; nemesisSleep(ctx, 200*time.Millisecond) {
		c, err := consume.Join(ctx, m.node, cfg)
		if err == nil {
			err = handleNemesisStream(ctx, c, cfg, handle)
		}
		fmt.Fprintln(os.Stderr, "the consumer has ended:", err)
	}
}
