package pipe

import "sync"

// maxIdleWorkers bounds the goroutines that a burst of commands leaves behind.
const maxIdleWorkers = 256

// A workerPool runs each function in a goroutine of its own, without a limit. It reuses goroutines,
// because growing the stack of a new one costs more than most commands.
type workerPool struct {
	workers sync.WaitGroup

	mu      sync.Mutex    // guards the fields below
	idle    []chan func() // each has capacity 1, and is empty while it is in this list
	stopped bool
}

// run starts f, and does not block.
func (p *workerPool) run(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.idle) - 1
	if last < 0 {
		next := make(chan func(), 1)
		next <- f
		p.workers.Go(func() { p.work(next) })
		return
	}

	p.idle[last] <- f
	p.idle = p.idle[:last]
}

func (p *workerPool) work(next chan func()) {
	for f := range next {
		f()
		if !p.addIdle(next) {
			return
		}
	}
}

// addIdle offers a worker for the next function. It returns false if the worker should end instead.
func (p *workerPool) addIdle(next chan func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stopped || len(p.idle) >= maxIdleWorkers {
		return false
	}
	p.idle = append(p.idle, next)
	return true
}

// stop waits until all functions have returned, and ends the goroutines. From then on, only the
// running functions may call run.
func (p *workerPool) stop() {
	p.mu.Lock()
	p.stopped = true
	for _, next := range p.idle {
		close(next)
	}
	p.idle = nil
	p.mu.Unlock()

	p.workers.Wait()
}
