// Follow-ups, predecessors, batches and dead letters, against a real server.

package z4_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"z4"
)

type object = map[string]any

func TestOnlyTheAttemptThatSucceedsHasFollowUps(t *testing.T) {
	inject := func(_ context.Context, metadata map[string]string) { metadata["traceparent"] = "trace" }
	ctx, client, queue := start(t, z4.Config{Inject: inject})
	options := []z4.PushOption{
		z4.Type("t"), z4.Priority(0), z4.MaxAttempts(3), z4.Group("g"), z4.Metadata(map[string]string{"a": "ä"}),
		z4.Key("k"), z4.IfKeyTaken(z4.KeyDebounce), z4.KeyWindow(time.Minute), z4.KeyMaxWait(2 * time.Hour),
		z4.DeliverAt(time.Now().Add(time.Hour)), z4.TTL(9 * time.Hour), z4.TimeLimit(time.Second), z4.Keep(time.Hour),
		z4.Backoff(z4.RetryPolicy{InitialDelay: time.Second, MaxDelay: time.Hour, Multiplier: 1.1, Jitter: -1}),
	}
	go queue.Consume(ctx, func(ctx context.Context, task *task) error {
		err := task.FollowUp(z4.NewQueue[int](client, "followed").Prepare(ctx, task.Deliveries, options...))
		if task.Deliveries == 1 {
			return z4.Retry(0, err)
		}
		return err
	})
	must(queue.Push(ctx, ""))
	must(z4.NewQueue[int](client, "pushed").Push(ctx, 2, options...))

	followed := first(t, client, "followed")
	pushed := first(t, client, "pushed")
	for _, own := range []string{"id", "queue", "createdAt", "expireAt", "etag"} {
		followed[own] = pushed[own]
	}
	equal(t, fmt.Sprint(followed), fmt.Sprint(pushed))
}

func TestFollowUpsThatCannotBeSentAreRefusedAtOnce(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	for _, option := range []z4.PushOption{z4.After("a"), z4.InBatch("b"), z4.TTL(-1), z4.IfKeyTaken("x")} {
		is(t, new(task).FollowUp(queue.Prepare(ctx, "", option)), z4.ErrFixRequest)
	}

	large := queue.Prepare(ctx, strings.Repeat("a", 600_000))
	ran := make(chan *task, 1)
	go queue.Consume(ctx, func(_ context.Context, task *task) error {
		ran <- task
		return errors.Join(task.FollowUp(large), task.FollowUp(large))
	})
	_, err := client.Wait(ctx, must(queue.Push(ctx, "", z4.MaxAttempts(1))))
	says(t, err, "1 MiB")
	says(t, (<-ran).FollowUp(large), "would be lost")
}

func TestAMissingResultOfAPredecessorDoesNotLookEmpty(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	settings := object{"retention": object{"age": "0s"}}
	is(t, client.Call(ctx, "Queues/CreateQueue", object{"queue": "test", "settings": settings}, nil), nil)
	tasks := make([]z4.NewTask[string], 60)
	tasks[1].Options = []z4.PushOption{z4.Keep(time.Hour)}
	ids := must(queue.PushMany(ctx, tasks))
	last := must(queue.Push(ctx, "", z4.After(ids...), z4.RunOnFailure()))
	is(t, errors.Join(client.Cancel(ctx, ids[0]), client.Cancel(ctx, ids[1])), nil)

	found := must(client.Predecessors(ctx, last))
	is(t, found[0].Result.Decode(new(string)), z4.ErrNotFound)
	says(t, found[1].Result.Decode(new(string)), "is cancelled")
	is(t, found[59].Result.Decode(new(string)), z4.ErrReadAgain)
}

func TestABatchGrowsFromAHandlerAndSucceedsAfterARetry(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	var isRepaired atomic.Bool
	callbacks := make(chan z4.BatchCounts, 2)
	go queue.Consume(ctx, func(ctx context.Context, task *task) error {
		if counts, isCallback := task.BatchCounts(); isCallback {
			callbacks <- counts
		} else if task.Data == "parent" {
			return task.FollowUp(queue.Prepare(ctx, "child", z4.InBatch(task.Batch()), z4.Metadata(nil)))
		} else if task.Data == "bad" && !isRepaired.Load() {
			return z4.Reject(nil)
		}
		return nil
	})

	callback := queue.Prepare(ctx, "")
	id := must(client.OpenBatch(ctx, "test", z4.BatchOptions{OnEnd: callback, OnSuccess: callback}))
	must(queue.PushMany(ctx, []z4.NewTask[string]{{Data: "parent"}, {Data: "bad"}}, z4.InBatch(id)))
	is(t, client.CloseBatch(ctx, id), nil)
	equal(t, <-callbacks, z4.BatchCounts{ID: id, Total: 3, Succeeded: 2, Dead: 1})
	equal(t, must(client.GetBatch(ctx, id)).State, z4.BatchFailed)

	isRepaired.Store(true)
	is(t, client.RetryBatch(ctx, id), nil)
	equal(t, <-callbacks, z4.BatchCounts{ID: id, Total: 3, Succeeded: 3})

	later := []*z4.PreparedTask{queue.Prepare(ctx, "", z4.Delay(time.Hour))}
	id = must(client.OpenBatch(ctx, "test", z4.BatchOptions{Tasks: later, Close: true}))
	is(t, client.CancelBatch(ctx, id), nil)
	until(t, func() bool { return must(client.GetBatch(ctx, id)).Cancelled == 1 })
}

func TestADeadLetterKnowsItsOriginAndCanGoBack(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	settings := object{"deadLetterQueue": "dead"}
	is(t, client.Call(ctx, "Queues/CreateQueue", object{"queue": "test", "settings": settings}, nil), nil)
	id := must(queue.Push(ctx, ""))
	_, err := client.SendBack(ctx, id)
	is(t, err, z4.ErrReadAgain)
	go queue.Consume(ctx, func(context.Context, *task) error { return z4.Reject(errors.New("broken")) })

	stored := must(client.Get(ctx, first(t, client, "dead")["id"].(string)))
	letter, _ := stored.DeadLetter()
	equal(t, letter, z4.DeadLetter{Queue: "test", ID: id, Error: "broken"})
	equal(t, must(client.SendBack(ctx, stored.ID)), "test")
}

// first waits for the first task of a queue, and returns it as the JSON API has it.
func first(t *testing.T, client *z4.Client, queue string) object {
	t.Helper()
	var reply struct{ Tasks []object }
	until(t, func() bool {
		return client.Call(t.Context(), "Tasks/ListTasks", object{"queue": queue}, &reply) == nil && reply.Tasks != nil
	})
	return reply.Tasks[0]
}
