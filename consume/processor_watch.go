package consume

import (
	"runtime"
	"time"
)

// processorWaitInterval is how often the wait for a processor is measured.
const processorWaitInterval = 100 * time.Millisecond

// processorWait returns how long a goroutine waits at the end of Go's run queue, where the server's
// replies wait too. The delay of a timer would not show that, because timers skip the queue.
func processorWait() time.Duration {
	began := time.Now()
	runtime.Gosched()
	return time.Since(began)
}

// needsProcessorWatch reports whether watchProcessor has something to do. The caller holds c.mu.
func (c *Consumer) needsProcessorWatch() bool {
	return c.limit.isLowered() || c.limit.needsWait(c.sched.running)
}

// startProcessorWatch starts watchProcessor if it is needed. It runs only then, so that it costs an
// idle member nothing. The caller holds c.mu.
func (c *Consumer) startProcessorWatch() {
	if !c.watchingProcessor && c.needsProcessorWatch() && c.ctx.Err() == nil {
		c.watchingProcessor = true
		c.wg.Go(c.watchProcessor)
	}
}

// watchProcessor measures the wait for a processor while many handlers run, and raises a lowered
// limit. Beginning when a renewal is overdue would be too late: in a busy process, the timer for
// that can fire after the loss.
func (c *Consumer) watchProcessor() {
	tick := time.NewTicker(processorWaitInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-c.ctx.Done():
			return
		}

		c.mu.Lock()
		c.limit.expire(time.Now())
		c.applyWorkerLimit()
		if !c.needsProcessorWatch() {
			c.watchingProcessor = false
			c.mu.Unlock()
			return
		}
		running := c.sched.running
		needsWait := c.limit.needsWait(running)
		c.mu.Unlock()

		if needsWait {
			c.noteProcessorWait(c.measureWait(), running)
		}
	}
}

// noteProcessorWait acts on a wait that began while this many handlers were running.
func (c *Consumer) noteProcessorWait(wait time.Duration, running int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.limit.noteWait(now, wait, running)
	c.applyWorkerLimit()

	if c.lateSaves.noteWait(now, wait) {
		c.warnInBackground("progress is stored late, because this process is short of CPU, so a crash would repeat more messages; "+
			"if the handlers compute, set Workers to about two for each CPU", "wait", wait)
	}
}

// lowerLimitAfterLoss lowers the limit if the handlers have cost the member its share. They must
// have returned.
func (c *Consumer) lowerLimitAfterLoss(lostAt time.Time) {
	if !c.limit.adapts { // the measurement would only delay the return of the partitions
		return
	}
	wait := c.measureWait()

	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.limit.noteLoss(time.Now(), lostAt, wait) {
		return
	}
	c.applyWorkerLimit()
	c.startProcessorWatch()
	c.warnInBackground("running fewer handlers for a while, because this process had too little CPU to renew its lease; "+
		"if they compute, set Workers to about two for each CPU", "workers", c.limit.workers, "at_most", c.limit.loweredFor)
}

// applyWorkerLimit passes a changed limit on to the scheduler. The caller holds c.mu.
func (c *Consumer) applyWorkerLimit() {
	if withheld := c.limit.maxWorkers - c.limit.workers; withheld != c.sched.withheldWorkers {
		c.sched.withheldWorkers = withheld
		c.wakeUp()
	}
}

// warnInBackground logs a warning, unless the consumer is stopping. A logger may block, which must
// neither keep the limit low nor delay the return of the partitions. The caller holds c.mu.
func (c *Consumer) warnInBackground(text string, args ...any) {
	if c.ctx.Err() == nil {
		c.wg.Go(func() { c.cfg.Logger.With("stream", c.cfg.Stream, "group", c.cfg.Group).Warn(text, args...) })
	}
}
