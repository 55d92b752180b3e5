// The worker: all consumers of a client, and the runs that must survive a change of host.
//
// The host decides what to begin and what to stop (ADR-0054). We run the handlers, and keep each run until the host has
// confirmed its outcome. run.go has the life of a run, and stream.go the connection.
//
// One mutex guards the worker, its consumers and its runs. No code of the user is called while it is held.

package z4

import (
	"context"
	"crypto/rand"
	"log/slog"
	"math"
	"os"
	"sync"
	"time"

	"z4/internal/wire"
)

const (
	// requestBytes is the size at which a message is full. It is small, because the host needs all of it before it acts.
	requestBytes = 64 << 10
	// greetingBytesMax lets the first message pass a slow link within seconds. The host is silent until it has that.
	greetingBytesMax = 32 << 10
	// goodbyeMax is how long we wait for the host to end the stream. All outcomes are stored by then.
	goodbyeMax = time.Second
	// uploadMax applies instead if some outcomes are unconfirmed, because the goodbye may be queued behind them.
	uploadMax = 15 * time.Second
)

type worker struct {
	hosts   *hosts
	logger  *slog.Logger
	id      string
	ctx     context.Context // ends when the worker is over
	cancel  context.CancelFunc
	hasNews wakeup // for the goroutine that sends

	mu          sync.Mutex
	consumers   map[uint64]*consumer
	lastNumber  uint64 // of a consumer
	runs        map[uint64]*run
	epoch       uint64
	spread      time.Duration      // WorkReply.spread
	changed     map[*consumer]bool // consumers that the host must hear about
	unsent      []*run             // runs that the host must hear about
	isStreaming bool
	isLeaving   bool // it takes no more consumers
}

func newWorker(hosts *hosts, logger *slog.Logger) *worker {
	ctx, cancel := context.WithCancel(context.Background())
	return &worker{
		hosts: hosts, logger: logger, id: rand.Text(), ctx: ctx, cancel: cancel, hasNews: make(wakeup, 1),
		consumers: map[uint64]*consumer{}, runs: map[uint64]*run{}, changed: map[*consumer]bool{},
	}
}

func (w *worker) locked(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// add reports whether the worker has taken the consumer.
func (w *worker) add(c *consumer) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isLeaving {
		return false
	}

	w.lastNumber++
	c.Number = w.lastNumber
	w.consumers[c.Number] = c
	w.changed[c] = true
	w.hasNews.signal()
	return true
}

// await waits until something is true of a consumer, and reports whether that happened in time.
func (w *worker) await(c *consumer, timeout time.Duration, condition func() bool) bool {
	expired := time.After(timeout)
	for {
		var isMet bool
		w.locked(func() { isMet = condition() })
		if isMet {
			return true
		}

		select {
		case <-c.changed:
		case <-expired:
			return false
		}
	}
}

// awaitConfirmations waits until all outcomes of a consumer are confirmed, or none has been for confirmMax.
func (w *worker) awaitConfirmations(c *consumer) {
	kept, isDone := math.MaxInt, false
	hasProgressed := func() bool {
		before := kept
		kept, isDone = c.kept, c.kept == 0 || c.err != nil
		return isDone || kept < before
	}
	for !isDone && w.await(c, confirmMax, hasProgressed) {
	}
}

// remove forgets a consumer that has stopped, and returns its error. The last one says goodbye.
func (w *worker) remove(c *consumer) error {
	w.mu.Lock()
	delete(w.consumers, c.Number)
	isLast := len(w.consumers) == 0
	w.isLeaving = w.isLeaving || isLast
	isStreaming, unconfirmed, err := w.isStreaming, c.kept, c.err
	patience := goodbyeMax
	if len(w.runs) > 0 {
		patience = uploadMax
	}
	w.mu.Unlock()

	if unconfirmed > 0 {
		w.logger.Warn("z4: no host has confirmed some outcomes, so their tasks may run again", "tasks", unconfirmed)
	}
	if isLast {
		if isStreaming {
			w.hasNews.signal()
			sleep(w.ctx, patience)
		}
		w.cancel()
	}
	return err
}

// isDraining reports whether all consumers are stopping.
func (w *worker) isDraining() bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, c := range w.consumers {
		if !c.Draining {
			return false
		}
	}
	return true
}

// fail stops all consumers, because no host will ever take the stream.
func (w *worker) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.isLeaving = true
	for _, c := range w.consumers {
		w.drain(c, err)
	}
}

// greeting returns the first message of a stream, and queues all that the last host may have missed.
func (w *worker) greeting() (request wire.Request) {
	machine, _ := os.Hostname()
	w.mu.Lock()
	defer w.mu.Unlock()

	w.epoch++
	w.isStreaming = true
	open := wire.Open{ID: w.id, Epoch: w.epoch, Machine: machine, Process: uint64(os.Getpid())}
	for _, run := range w.runs {
		// The new host gives back the tasks that we do not name. An ack can still count after its consumer has ended.
		isAck := run.outcome != nil && run.outcome.Verdict == wire.Ack
		if w.consumers[run.Handler] == nil && !isAck {
			w.forget(run)
			continue
		}
		open.Runs = append(open.Runs, wire.Run{Number: run.Run, Ticket: run.Ticket, Stopped: run.stopped})
		run.isBegunSent, run.sentProgress = false, ""
		w.report(run)
	}
	request.Open(open)

	clear(w.changed)
	for _, c := range w.consumers {
		if c.err == nil {
			request.Handler(c.Handler)
		}
	}
	w.addRuns(&request, greetingBytesMax)
	return request
}

// news returns all that has happened since the last message. So messages grow with the load, and nothing waits.
func (w *worker) news() (request wire.Request, isGoodbye bool) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for c := range w.changed {
		if c.err == nil {
			request.Handler(c.Handler)
		}
	}
	clear(w.changed)
	w.addRuns(&request, math.MaxInt)

	isGoodbye = w.isLeaving && len(w.unsent) == 0
	if isGoodbye {
		request.Goodbye()
	}
	return request, isGoodbye
}

// obey does what a host says, and returns warnings for the log.
func (w *worker) obey(reply *wire.Reply) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	warnings := reply.Warnings

	for _, number := range reply.Ready {
		if c := w.consumers[number]; c != nil && c.onReady != nil {
			go c.onReady()
		}
	}

	// A run gets its slot only after the stops, because one of them may be for it.
	for _, begin := range reply.Begin {
		w.accept(begin)
	}
	for _, stop := range reply.Stop {
		w.stop(w.runs[stop.Run], stop.Reason)
	}
	for _, begin := range reply.Begin {
		w.place(w.runs[begin.Run])
	}

	for _, number := range reply.Confirmed {
		w.forget(w.runs[number])
	}
	for _, number := range reply.Lost {
		run := w.runs[number]
		if isSurprise := run != nil && run.hasBegun() && run.stopped == 0; isSurprise {
			warnings = append(warnings, "the outcome of task "+run.ID+" was not accepted, because its lease had ended")
		}
		w.forget(run)
	}

	for _, ended := range reply.Ended {
		if c := w.consumers[ended.Handler]; c != nil && ended.Failure != nil {
			w.drain(c, fromFailure(*ended.Failure))
		}
	}
	if reply.Spread != nil {
		w.spread = *reply.Spread
	}
	return warnings
}

// addRuns adds the news of as many runs as fit. It needs the lock.
func (w *worker) addRuns(request *wire.Request, bytesMax int) {
	for len(w.unsent) > 0 && request.Len() < requestBytes {
		if next := w.unsent[0]; request.Len()+len(next.result)+next.followUpBytes > bytesMax {
			break
		}
		run := shift(&w.unsent)
		run.isUnsent = false
		if w.runs[run.Run] == run {
			run.addTo(request)
		}
	}

	if len(w.unsent) > 0 {
		w.hasNews.signal()
	}
}

// drain lets a consumer begin no more tasks. With an error, no host serves it any more. It needs the lock.
func (w *worker) drain(c *consumer, err error) {
	if err != nil {
		c.err = err
		c.changed.signal()
	}
	if c.Draining {
		return
	}

	c.Draining = true
	close(c.stopping)
	w.changed[c] = true
	w.hasNews.signal()

	for len(c.waiting) > 0 {
		w.finish(shift(&c.waiting), unstarted)
	}
}

// giveBack releases the tasks that a consumer still runs.
func (w *worker) giveBack(c *consumer) {
	var count int
	w.locked(func() {
		count = c.running
		for _, run := range w.runs {
			if run.consumer == c && run.hasBegun() {
				run.cancel(ErrStopping)
				w.finish(run, wire.Outcome{Verdict: wire.Release})
			}
		}
	})

	if count > 0 {
		w.logger.Warn("z4: some tasks did not finish in time and were released", "tasks", count)
	}
}

// shift takes the first run from a list, and leaves no pointer to it behind.
func shift(list *[]*run) *run {
	first := (*list)[0]
	(*list)[0] = nil
	*list = (*list)[1:]
	return first
}
