package fabric_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A timedJob is a request that says how long its handler takes.
type timedJob struct {
	work, timeout time.Duration
	counted       bool // whether the test counts its result
}

// A jobService is a server that handles timedJobs, and its client.
type jobService struct {
	t          *testing.T
	replyFirst bool // handlers reply before their work
	send       func(context.Context, []byte) (*fabric.Message, error)

	callers        sync.WaitGroup
	sent, answered atomic.Int64 // counted jobs
}

func (s *jobService) handle(ctx context.Context, m *fabric.Message) ([]byte, error) {
	work, err := time.ParseDuration(string(m.Data))
	if s.replyFirst {
		m.Reply(ctx, nil)
	}
	select {
	case <-time.After(work):
	case <-ctx.Done():
	}
	return nil, err
}

// start lets the server receive with the call that via names.
func (s *jobService) start(client, server *fabric.Node, via string, workers int) {
	ctx := s.t.Context()
	s.send = func(ctx context.Context, data []byte) (*fabric.Message, error) {
		return client.Request(ctx, server.PID(), data)
	}
	reply := func(m *fabric.Message) {
		s.handle(ctx, m)
		m.Reply(ctx, nil)
	}

	switch via {
	case "Handle":
		go server.Handle(ctx, workers, s.handle)
	case "HandleByKey":
		go server.HandleByKey(ctx, workers, func(m *fabric.Message) string { return fmt.Sprint(m.ID) }, s.handle)
	case "Serve":
		go server.Serve(ctx, "jobs", workers, s.handle)
		s.send = func(ctx context.Context, data []byte) (*fabric.Message, error) {
			return client.Anycast(ctx, "jobs", data)
		}
	case "OnRequest":
		cfg := balance.Config{Group: "jobs", Workers: 1, Partitions: 4, OnRequest: s.handle, RequestWorkers: workers}
		natstest.Must(balance.Join(ctx, server, cfg))(s.t)
		group := natstest.Must(balance.Join(ctx, client, balance.Config{Group: "jobs", Partitions: 4, Passive: true}))(s.t)
		var keys atomic.Int64
		s.send = func(ctx context.Context, data []byte) (*fabric.Message, error) {
			return group.Request(ctx, fmt.Sprint(keys.Add(1)), data)
		}
	case "Messages":
		for range workers {
			go loopOverMessages(ctx, server, reply)
		}
	case "Receive":
		for range workers {
			go func() {
				for m, err := server.Receive(ctx); err == nil; m, err = server.Receive(ctx) {
					reply(m)
				}
			}()
		}
	}
	time.Sleep(6 * time.Second) // until a group has assigned its partitions
}

// call sends a job, and waits for its result.
func (s *jobService) call(job timedJob) {
	ctx, cancel := context.WithTimeout(s.t.Context(), job.timeout)
	defer cancel()
	_, err := s.send(ctx, []byte(job.work.String()))
	if !job.counted {
		return
	}

	s.sent.Add(1)
	if err == nil {
		s.answered.Add(1)
	}
}

// submit sends count jobs in the background, and then pauses.
func (s *jobService) submit(count int, job timedJob, pause time.Duration) {
	for range count {
		s.callers.Go(func() { s.call(job) })
	}
	time.Sleep(pause)
}

// startPool starts callers, one after each gap. For a minute, each sends one job after the other.
func (s *jobService) startPool(callers int, gap time.Duration, next func(elapsed time.Duration) timedJob) {
	began := time.Now()
	for range callers {
		s.callers.Go(func() {
			for time.Since(began) < time.Minute {
				s.call(next(time.Since(began)))
			}
		})
		time.Sleep(gap)
	}
}

// A service whose handlers need more than half of the timeout keeps answering in an overload. The
// rejections that achieve this must spare the services that can answer everything.
func TestAdmissionWithSlowHandlers(t *testing.T) {
	natstest.Long(t)
	const ms, sec = time.Millisecond, time.Second
	patientJob := timedJob{work: 4 * sec, timeout: time.Hour, counted: true}
	statusRequest := timedJob{timeout: 5 * sec, counted: true}

	// 30 workers can answer 10 of these 15 requests a second. The counted minute is long enough for
	// the evidence of late replies to expire once.
	const overloadCapacity = 600
	overload := func(s *jobService) {
		random := rand.New(rand.NewPCG(1, 2))
		for began := time.Now(); time.Since(began) < 80*sec; {
			work := 2700*ms + time.Duration(random.Int64N(int64(600*ms)))
			s.submit(1, timedJob{work: work, timeout: 5 * sec, counted: time.Since(began) > 20*sec}, sec/15)
		}
	}
	statusBehindJobs := func(s *jobService) {
		for range 5 {
			s.submit(8, patientJob, 2500*ms)
			s.call(statusRequest)
		}
	}

	type row struct {
		name, via   string
		workers     int
		replyFirst  bool
		load        func(*jobService)
		minAnswered int64 // 0 for all counted jobs
	}
	rows := []row{{
		name: "handlers reply before their work", via: "Handle", workers: 2, replyFirst: true,
		load: func(s *jobService) {
			s.call(timedJob{work: 2 * sec, timeout: 5 * sec})
			for range 50 {
				s.call(timedJob{work: 4 * sec, timeout: 5 * sec, counted: true})
			}
		},
	}, {
		name: "quick requests follow late exports", via: "HandleByKey", workers: 8,
		load: func(s *jobService) {
			statusBehindJobs(s)
			s.submit(8, timedJob{work: 25 * sec, timeout: time.Minute}, ms)
			s.submit(8, timedJob{work: 40 * sec, timeout: time.Minute}, 70*sec)
			statusBehindJobs(s)
		},
	}, {
		name: "batches follow a short stall", via: "Handle", workers: 8,
		load: func(s *jobService) {
			job := timedJob{work: 2350 * ms, timeout: 5 * sec}
			for range 4 {
				s.submit(16, job, 6*sec)
			}
			s.submit(8, job, ms)
			s.submit(8, timedJob{work: job.work + 500*ms, timeout: job.timeout}, 6*sec)

			job.counted = true
			for range 4 {
				s.submit(16, job, 6*sec)
			}
		},
	}, {
		name: "a pool of callers meets a short stall", via: "Handle", workers: 16,
		load: func(s *jobService) {
			s.startPool(25, 3*sec/16, func(elapsed time.Duration) timedJob {
				job := timedJob{work: 3 * sec, timeout: 5 * sec, counted: elapsed > 40*sec}
				if 27*sec < elapsed && elapsed < 30*sec {
					job.work += 500 * ms
				}
				return job
			})
		},
	}, {
		name: "an impatient caller uses a service with spare time", via: "Serve", workers: 8,
		load: func(s *jobService) {
			statusBehindJobs(s)
			s.submit(8, patientJob, 3*sec)
			s.submit(4, timedJob{work: 2500 * ms, timeout: 3 * sec}, 5*sec)
			statusBehindJobs(s)
		},
	}, {
		name: "an impatient caller uses a busy service", via: "OnRequest", workers: 40,
		load: func(s *jobService) {
			s.startPool(55, 100*ms, func(time.Duration) timedJob {
				return timedJob{work: 4 * sec, timeout: time.Minute, counted: true}
			})
			time.Sleep(15 * sec)
			s.submit(5, timedJob{work: 4 * sec, timeout: 5 * sec}, 7*sec)
			for range 25 {
				s.submit(1, statusRequest, sec)
			}
		},
	}, {
		name: "one request in twenty always times out", via: "Serve", workers: 8,
		load: func(s *jobService) {
			healthy := timedJob{work: sec, timeout: 5 * sec, counted: true}
			for range 10 {
				s.submit(1, timedJob{work: 9 * sec, timeout: 5 * sec}, ms)
				s.submit(10, healthy, 2500*ms)
				s.submit(9, healthy, 2500*ms)
			}
		},
	}}
	for _, via := range []string{"Handle", "HandleByKey", "Serve", "OnRequest", "Receive", "Messages"} {
		rows = append(rows, row{
			name: "an overload of " + via, via: via, workers: 30,
			load: overload, minAnswered: overloadCapacity * 8 / 10,
		})
	}

	for _, tc := range rows {
		natstest.RunBubble(t, tc.name, func(t *testing.T, s *natstest.Server) {
			client, link, server := joinTwo(t, s)
			link.Delay(2 * ms)
			service := &jobService{t: t, replyFirst: tc.replyFirst}
			service.start(client, server, tc.via, tc.workers)

			tc.load(service)
			service.callers.Wait()

			got, sent := service.answered.Load(), service.sent.Load()
			t.Logf("%d of %d requests were answered", got, sent)
			if want := cmp.Or(tc.minAnswered, sent); got < want {
				t.Errorf("%d requests were answered in time, want at least %d", got, want)
			}
		})
	}
}
