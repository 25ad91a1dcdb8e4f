// Command carts keeps shopping carts in the memory of the processes that run it. Each cart is in one of
// them, and moves with its content when processes start and stop.
//
//	go run ./examples/carts a
//	go run ./examples/carts b
//
// Type "ada apple" into either of them.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

// The carts are stored by partition, so another number of partitions would lose them. FixedPartitions
// refuses it while other processes run, and the value under countKey after all have stopped.
const (
	partitionCount = 64
	countKey       = "partition-count"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: carts NAME")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), PID: fabric.PID(os.Args[1]), Login: login.Find}
	cfg.Inbox.OnFull = fabric.DropNewest // nothing reads the inbox, so senders must not wait for it
	s, err := open(ctx, cfg, partitionCount)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		defer stop()
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			customer, item, _ := strings.Cut(in.Text(), " ")
			cart, err := s.add(ctx, customer, item)
			fmt.Println(customer, "has", cart, err)
		}
	}()
	<-ctx.Done()
	if err := s.node.Leave(ctx); err != nil {
		log.Fatal(err)
	}
}

// A shop is one process and the carts that it has.
type shop struct {
	node  *fabric.Node
	group *balance.Group

	mu    sync.Mutex
	carts map[int]map[string][]string // the carts, by partition and customer
}

func open(ctx context.Context, cfg fabric.Config, partitions int) (*shop, error) {
	s := &shop{carts: map[int]map[string][]string{}}
	var err error
	if s.node, err = fabric.Join(ctx, cfg); err != nil {
		return nil, err
	}
	s.group, err = balance.Join(ctx, s.node, balance.Config{
		Group: "carts", Partitions: partitions, FixedPartitions: true,
		Mode: balance.StrictIndex, OnRevoke: s.save, OnAssign: s.load,
		OnRequest: s.handle, // in order for one cart, and in parallel for different carts
		NotReady:  true,     // get no partitions before s.group is set
	})
	if err == nil {
		err = s.checkCount(ctx, partitions)
	}
	if err == nil {
		err = s.group.SetReady(ctx, true)
	}
	if err != nil {
		return nil, errors.Join(err, s.node.Leave(ctx))
	}
	return s, nil
}

// checkCount returns an error if the carts were stored with another number of partitions.
func (s *shop) checkCount(ctx context.Context, partitions int) error {
	stored, err := s.group.Get(ctx, countKey)
	if err == nil && stored != nil && string(stored) != strconv.Itoa(partitions) {
		return fmt.Errorf("the carts are stored in %s partitions: use that number instead of %d", stored, partitions)
	}
	return err
}

func key(partition int) string { return fmt.Sprint("carts-", partition) }

// save stores the carts of partitions that are about to move. Other processes get the partitions only after
// save has returned. To survive a crash as well, also call Put periodically.
func (s *shop) save(ctx context.Context, partitions []int) {
	for _, p := range partitions {
		s.mu.Lock()
		carts := s.carts[p]
		delete(s.carts, p)
		s.mu.Unlock()
		if len(carts) == 0 {
			continue
		}
		data, err := json.Marshal(carts)
		if err == nil {
			err = s.group.Put(ctx, p, key(p), data)
		}
		if err != nil {
			log.Printf("the carts of partition %d are as they were saved last: %v", p, err)
		}
	}
}

// load restores the carts that the previous owner has saved.
func (s *shop) load(ctx context.Context, partitions []int) {
	count := strconv.Itoa(s.group.Partitions().Count())
	if err := s.group.Put(ctx, partitions[0], countKey, []byte(count)); err != nil {
		log.Printf("the number of partitions cannot be stored: %v", err)
	}

	for _, p := range partitions {
		carts := map[string][]string{}
		data, err := s.group.Get(ctx, key(p))
		if err == nil && data != nil {
			err = json.Unmarshal(data, &carts)
		}
		if err != nil {
			log.Printf("the carts of partition %d cannot be read: %v", p, err)
			continue
		}
		s.mu.Lock()
		s.carts[p] = carts
		s.mu.Unlock()
	}
}

// handle puts an item into a customer's cart. The group calls it only between load and save.
func (s *shop) handle(_ context.Context, m *fabric.Message) ([]byte, error) {
	customer := balance.KeyOf(m)
	s.mu.Lock()
	defer s.mu.Unlock()
	carts := s.carts[s.group.Partitions().Of(customer)]
	if carts == nil {
		return nil, errors.New("the cart could not be read")
	}
	carts[customer] = append(carts[customer], string(m.Data))
	return json.Marshal(carts[customer])
}

// add sends a request to the process that has the customer's cart, and returns the updated cart.
func (s *shop) add(ctx context.Context, customer, item string) (cart []string, err error) {
	answer, err := s.group.Request(ctx, customer, []byte(item))
	if err == nil {
		err = json.Unmarshal(answer.Data, &cart)
	}
	return cart, err
}
