// Runs one task on a worker that has no host, for z4test.RunHandler.

package z4

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"time"

	"z4/internal/testhook"
	"z4/internal/wire"
)

// defaultPriority is what the server gives a task.
const defaultPriority = 128

func init() {
	testhook.RunHandler = func(ctx context.Context, handler, task any) (testhook.Run, error) {
		return runOffline(ctx, handler.(Handler), task.(Task[any]))
	}
}

func runOffline(ctx context.Context, handler Handler, task Task[any]) (testhook.Run, error) {
	client := &Client{config: Config{Logger: slog.New(slog.DiscardHandler)}}
	queue := NewQueue[any](client, cmp.Or(task.Queue, "test"))
	options := []PushOption{Metadata(task.Metadata)}
	if task.Type != "" {
		options = append(options, Type(task.Type))
	}
	pushed := queue.Prepare(ctx, task.Data, options...)
	if err := pushed.check(); err != nil {
		return testhook.Run{}, err
	}

	consumer, err := newConsumer(ctx, client, Queues(queue.name), handler, nil)
	if err != nil {
		return testhook.Run{}, err
	}
	worker := newWorker(nil, client.config.Logger)
	defer worker.cancel()
	worker.add(consumer)

	begin := &wire.Begin{
		Handler: consumer.Number, Token: task.Token, IsLastAttempt: task.IsLastAttempt,
		ID: cmp.Or(task.ID, "test"), Queue: queue.name, Key: task.Key, Group: task.Group, Priority: task.Priority,
		CreatedAt: task.CreatedAt, DeliverAt: task.DeliverAt,
		Deliveries: cmp.Or(task.Deliveries, task.Failures+1), Failures: task.Failures,
		Type:     valueOr(pushed.fields, "type", ""),
		Payload:  valueOr(pushed.fields, "payload", []byte(nil)),
		Metadata: valueOr(pushed.fields, "metadata", map[string]string(nil)),
	}
	worker.obey(&wire.Reply{Begin: []*wire.Begin{begin}})
	worker.await(consumer, math.MaxInt64, func() bool { return consumer.running == 0 })

	worker.mu.Lock()
	defer worker.mu.Unlock()
	return worker.runs[begin.Run].summary(), nil
}

// summary returns what a server would store for a run that has ended.
func (r *run) summary() testhook.Run {
	summary := testhook.Run{Err: r.err, Progress: r.progress, Log: r.outcome.Log}
	if r.err == nil && r.outcome.Verdict == wire.Nack {
		// The handler has panicked, or its result cannot be stored.
		summary.Err = errors.New(r.outcome.Reason)
	}

	switch {
	case r.outcome.Verdict == wire.Ack:
		summary.Outcome = "done"
	case r.outcome.Verdict == wire.Release:
		summary.Outcome, summary.Err = "released", nil
	case r.outcome.Dead || r.IsLastAttempt:
		summary.Outcome = "dead"
	default:
		summary.Outcome = "retry"
	}

	result := &Result{missing: errors.New("z4: the task has no result, because its outcome is " + summary.Outcome)}
	var followUps []*StoredTask
	if r.outcome.Verdict == wire.Ack {
		result = &Result{data: r.outcome.Result}
		for _, prepared := range r.prepared {
			followUps = append(followUps, prepared.stored())
		}
	}
	summary.Result, summary.FollowUps = result, followUps
	return summary
}

// stored returns the task as it would be stored if it were created now.
func (p *PreparedTask) stored() *StoredTask {
	now := time.Now()
	text := func(field string) string { return valueOr(p.fields, field, "") }
	task := &StoredTask{
		TaskInfo: TaskInfo{
			Queue: p.queue, Type: text("type"), Key: text("key"), Group: text("group"),
			Metadata:  maps.Clone(valueOr(p.fields, "metadata", map[string]string(nil))),
			Priority:  int(valueOr(p.fields, "priority", uint8(defaultPriority))),
			CreatedAt: now,
			DeliverAt: valueOr(p.fields, "deliverAt", now.Add(spanOr(p.fields, "delay", 0))),
		},
		State:       StateDue,
		Payload:     valueOr(p.fields, "payload", []byte(nil)),
		MaxAttempts: valueOr(p.fields, "maxAttempts", 0),
	}
	if task.DeliverAt.After(now) {
		task.State = StateScheduled
	}
	task.hideStringLabel()
	return task
}
