// Command jobs spreads a list of jobs over many processes. All of them work, and the leader also assigns
// the jobs. If the leader fails, the next one resumes from its checkpoint. No process needs a list of the
// others.
//
//	go run ./examples/jobs &    # as often as you like, on as many machines
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cfg := fabric.Config{Cluster: "shop", Env: os.Getenv("FABRIC_ENV"), Login: login.Find}
	cfg.Inbox.OnFull = fabric.DropNewest // nothing reads the inbox, so senders must not wait for it
	if err := run(ctx, cfg, 100); err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

// run works on jobs, and campaigns to be the leader. It returns when all jobs are done, or when ctx is
// canceled.
func run(ctx context.Context, cfg fabric.Config, jobs int) error {
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Leave(ctx)

	// If Serve fails, Lead returns its error, so that no process runs without doing jobs.
	var parts sync.WaitGroup
	defer parts.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	parts.Go(func() { fail(node.Serve(ctx, "resize", 4, resize)) })

	// Service and Restart are not set, because nobody needs to lead once all jobs are done.
	e, err := election.New(node, election.Config{Name: "resize"})
	if err != nil {
		return err
	}
	return e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
		log.Printf("%s hands out the jobs", node.PID())
		return assignJobs(ctx, node, term, jobs)
	})
}

// assignJobs sends each job to one of the workers. If the reply is lost, the job is done again.
func assignJobs(ctx context.Context, node *fabric.Node, term *election.Term, jobs int) error {
	saved, err := term.Get(ctx, "done") // the checkpoint of this leader or an earlier one
	if err != nil {
		return err
	}
	done, _ := strconv.Atoi(string(saved)) // 0 if nothing is done
	held := fabric.Held(ctx)               // lets the current job finish in a shutdown
	for done < jobs {
		if ctx.Err() != nil {
			return context.Cause(ctx) // the next leader continues
		}
		limited, cancel := context.WithTimeout(held, 15*time.Second) // a crashed worker never replies
		answer, err := node.Anycast(limited, "resize", []byte(strconv.Itoa(done+1)))
		cancel()
		if err != nil {
			log.Printf("job %d: %v", done+1, err)
			time.Sleep(100 * time.Millisecond)
			continue
		}
		done++
		log.Printf("%s: %s", answer.From, answer.Data)
		// If another process leads by now, the server refuses this write.
		if err := term.Put(held, "done", []byte(strconv.Itoa(done))); errors.Is(err, election.ErrFenced) {
			return err
		} else if err != nil {
			log.Print(err) // the next checkpoint covers this one
		}
	}
	return nil
}

func resize(_ context.Context, m *fabric.Message) ([]byte, error) {
	time.Sleep(10 * time.Millisecond) // the work
	return fmt.Appendf(nil, "picture %s is resized", m.Data), nil
}
