// Command shards divides 16 shards among the processes that run it. Each process continues where the last
// holder of a shard stopped, even after a crash. No two processes work on the same shard.
//
//	go run ./examples/shards worker-1 &
//	go run ./examples/shards worker-2 &
//
// Use the same names after a restart, so that each worker gets its shards back.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: shards NAME")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), PID: fabric.PID(os.Args[1]), Login: login.Find}
	cfg.Inbox.Off = true // this program receives no messages from other members
	err := run(ctx, cfg, func(shard, n int) {
		time.Sleep(time.Second) // the work
		log.Printf("shard %d: item %d", shard, n)
	})
	if err != nil {
		log.Fatal(err)
	}
}

// run calls do for the items of each shard that this process has, in order, until ctx is canceled.
func run(ctx context.Context, cfg fabric.Config, do func(shard, n int)) error {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	w := worker{do: do, joined: make(chan struct{}), stops: map[int]func(){}}
	w.group, err = balance.Join(ctx, node, balance.Config{
		Group: "shards", Partitions: 16, Mode: balance.StrictIndex, Rejoin: 30 * time.Second,
		OnAssign: w.assign, OnRevoke: w.revoke,
	})
	if err == nil {
		close(w.joined)
		select {
		case <-ctx.Done():
		case <-w.group.Context().Done(): // for example, another process has taken this name
			err = context.Cause(w.group.Context())
		}
	}
	return errors.Join(err, node.Leave(ctx)) // this first revokes all shards
}

// A worker works on the shards that it has. The group calls assign and revoke one at a time.
type worker struct {
	do     func(shard, n int)
	group  *balance.Group
	joined chan struct{} // closed when group is set
	stops  map[int]func()
}

func (w *worker) assign(ctx context.Context, shards []int) {
	for _, shard := range shards {
		ctx, cancel := context.WithCancel(ctx)
		done := make(chan struct{})
		w.stops[shard] = func() { cancel(); <-done }
		go func() {
			defer close(done)
			if err := w.work(ctx, shard); ctx.Err() == nil {
				log.Printf("shard %d: %v", shard, err)
			}
		}()
	}
}

// revoke returns when the work has stopped. Only then can another process get the shards.
func (w *worker) revoke(_ context.Context, shards []int) {
	for _, shard := range shards {
		if stop, begun := w.stops[shard]; begun { // a shard may be lost before assign is called for it
			stop()
			delete(w.stops, shard)
		}
	}
}

func (w *worker) work(ctx context.Context, shard int) error {
	select {
	case <-w.joined:
	case <-ctx.Done():
		return nil
	}
	key := fmt.Sprint("next-", shard)
	saved, err := w.group.Get(ctx, key)
	if err != nil {
		return err
	}
	for n, _ := strconv.Atoi(string(saved)); ctx.Err() == nil; n++ {
		w.do(shard, n)
		// The result is stored even if the shard is about to move. If another process has the shard
		// already, the server refuses the write.
		err := w.group.Put(context.WithoutCancel(ctx), shard, key, []byte(strconv.Itoa(n+1)))
		if errors.Is(err, balance.ErrNotHeld) {
			return err
		} else if err != nil {
			log.Printf("shard %d: %v", shard, err) // the next checkpoint covers this one
		}
	}
	return nil
}
