// The life of a run: it may wait for a slot, it runs, it has an outcome, and it is forgotten.
//
// A run waits only if tasks are very short. The host then sends a few ahead, so that no slot waits for the network.
// All functions here need the worker's lock, except execute.

package z4

import (
	"context"
	"strings"
	"time"

	"z4/internal/wire"
)

const (
	// placeWaitMax is how long a run may wait before another worker should get it (workers.proto).
	placeWaitMax = 200 * time.Millisecond
	// signalNoticeMax is how long a busy program may need to notice a signal and stop its consumers.
	signalNoticeMax = time.Second
)

var unstarted = wire.Outcome{Verdict: wire.Release, Unstarted: true}

type run struct {
	*wire.Begin
	worker   *worker
	consumer *consumer // nil if that was gone when the run came

	timer    *time.Timer             // set if it had to wait
	cancel   context.CancelCauseFunc // set when it begins
	deadline time.Time               // set when it begins, if it has a time limit
	stopped  wire.StopReason
	outcome  *wire.Outcome // set once; what the handler does afterwards is ignored

	// What the handler has said.
	progress, log string
	result        []byte
	resultErr     error
	followUps     [][]byte
	followUpBytes int
	prepared      []*PreparedTask // the follow-ups before they were encoded
	hasReturned   bool
	err           error

	// What the present host knows.
	isUnsent, isBegunSent bool
	sentProgress          string
}

func (r *run) hasBegun() bool { return r.cancel != nil }

// addTo adds what the host does not know yet.
func (r *run) addTo(request *wire.Request) {
	if needsBegun := r.HasTimeLimit && r.hasBegun(); needsBegun && !r.isBegunSent {
		request.Begun(r.Run)
		r.isBegunSent = true
	}
	if r.progress != r.sentProgress {
		request.Progress(r.Run, r.progress)
		r.sentProgress = r.progress
	}
	if r.outcome != nil {
		request.Finished(r.Run, r.outcome)
	}
}

// accept keeps a new run.
func (w *worker) accept(begin *wire.Begin) {
	c := w.consumers[begin.Handler]
	run := &run{Begin: begin, worker: w, consumer: c}
	w.runs[run.Run] = run
	if c != nil {
		c.kept++
	}

	if c == nil || c.Draining {
		w.finish(run, unstarted)
	}
}

// place begins a new run, or lets it wait.
func (w *worker) place(run *run) {
	if run == nil || run.outcome != nil {
		return
	}
	c := run.consumer
	if c.running < c.Concurrency {
		w.begin(run)
		return
	}

	c.waiting = append(c.waiting, run)
	run.timer = time.AfterFunc(placeWaitMax, func() {
		w.locked(func() { w.finish(run, unstarted) })
	})
}

func (w *worker) begin(run *run) {
	ctx, cancel := context.WithCancelCause(run.consumer.values)
	run.cancel = cancel
	run.consumer.running++
	if run.TimeLimit > 0 {
		run.deadline = time.Now().Add(run.TimeLimit)
	}
	if run.HasTimeLimit {
		w.report(run)
	}
	go w.execute(ctx, run)
}

// execute calls the handler.
func (w *worker) execute(ctx context.Context, run *run) {
	began := time.Now()
	if !run.deadline.IsZero() {
		var stopTimer context.CancelFunc
		ctx, stopTimer = context.WithDeadlineCause(ctx, run.deadline, ErrTimeLimit)
		defer stopTimer()
	}

	var outcome wire.Outcome
	var err error
	defer func() {
		if value := recover(); outcome.Verdict == 0 {
			outcome = panicked(value)
		}
		// The host may not have noticed the limit yet. A handler that gives up at its deadline may return anything,
		// even nil, so we can't trust its outcome.
		if isOverdue := !run.deadline.IsZero() && !time.Now().Before(run.deadline); isOverdue {
			outcome = overdue(outcome)
		}
		run.cancel(nil)
		if outcome.Delay != nil {
			run.consumer.client.warnOfMissingUnit("Retry or Release", *outcome.Delay)
		}

		var isFailure bool
		w.locked(func() {
			run.hasReturned, run.err = true, err
			outcome = run.complete(outcome, time.Since(began))
			wasStopped := run.stopped != 0 || run.outcome != nil
			isFailure = outcome.Verdict == wire.Nack && !wasStopped
			w.finish(run, outcome)
		})
		if isFailure {
			w.logger.WarnContext(ctx, "z4: task failed", "task", run.ID, "queue", run.Queue, "error", outcome.Reason)
		}
	}()

	info := TaskInfo{
		ID: run.ID, Queue: run.Queue, Type: run.Type, Key: run.Key, Group: run.Group, Metadata: run.Metadata,
		Priority: run.Priority, CreatedAt: run.CreatedAt, DeliverAt: run.DeliverAt,
		Deliveries: run.Deliveries, Failures: run.Failures, run: run,
	}
	info.hideStringLabel()
	task := Task[[]byte]{TaskInfo: info, Data: run.Payload, IsLastAttempt: run.IsLastAttempt, Token: run.Token}
	err = explainTypedNil(run.consumer.handler.Handle(ctx, &task))
	if isFromTerminatedChild(err) && run.consumer.stopsWithin(signalNoticeMax) {
		err = Release(0)
	}
	outcome = returned(err)
}

// complete adds what the handler has said while it ran.
func (r *run) complete(outcome wire.Outcome, took time.Duration) wire.Outcome {
	if outcome.Verdict == wire.Ack && r.resultErr != nil {
		outcome = badResult(r.resultErr)
	}

	outcome.Result = r.result
	outcome.FollowUps = r.followUps
	outcome.Log = strings.TrimSuffix(r.log, "\n")
	outcome.RunTime = max(took, time.Microsecond)
	return outcome
}

// stop passes on a Stop. The run may be nil.
func (w *worker) stop(run *run, reason wire.StopReason) {
	switch {
	case run == nil:
		return
	case !run.hasBegun():
		w.finish(run, unstarted)
	case run.outcome == nil && reason != wire.Paused:
		run.stopped = reason
		run.cancel(causeOf(reason))
	}

	// We cannot end a goroutine, but we can give its slot away.
	if reason == wire.Abandoned {
		w.forget(run)
		w.finish(run, wire.Outcome{Verdict: wire.Release})
	}
}

// finish sets the outcome of a run unless it has one, and passes its slot on.
func (w *worker) finish(run *run, outcome wire.Outcome) {
	if run.outcome != nil {
		return
	}
	run.outcome = &outcome
	w.report(run)
	if !run.hasBegun() {
		return
	}

	c := run.consumer
	c.running--
	c.changed.signal()
	for len(c.waiting) > 0 && c.running < c.Concurrency {
		// If its timer has fired, that gives it back.
		if next := shift(&c.waiting); next.timer.Stop() && next.outcome == nil {
			w.begin(next)
		}
	}
}

// report queues a run for the next message.
func (w *worker) report(run *run) {
	if !run.isUnsent {
		run.isUnsent = true
		w.unsent = append(w.unsent, run)
		w.hasNews.signal()
	}
}

// forget drops a run, which may be nil.
func (w *worker) forget(run *run) {
	if run == nil {
		return
	}

	delete(w.runs, run.Run)
	if c := run.consumer; c != nil {
		c.kept--
		c.changed.signal()
	}
}

func causeOf(reason wire.StopReason) error {
	switch reason {
	case wire.Cancelled:
		return ErrCancelled
	case wire.Expired:
		return ErrExpired
	case wire.TimeLimit, wire.Abandoned:
		return ErrTimeLimit
	}
	return ErrLeaseLost
}
