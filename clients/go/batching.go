// Sends the tasks of concurrent pushes in one request (ADR-0086). For the batches of workflows, see batches.go.
//
// A request costs far more than a task in it. So while a push to a queue is in flight, the next ones collect in a
// batch. A push that finds nothing in flight is sent at once. Only the first attempt is shared: each push keeps its
// request id, its context and its retries (call.go).
//
// Invariants:
//   - A task whose caller has left before the batch is sent is not sent.
//   - A caller gets the answer of a separate push. If the batch cannot tell what that is, the task is sent alone.

package z4

import (
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"z4/internal/wire"
)

const (
	// pushBatchTasksEnough is the size at which a batch no longer waits for a single request before it. The client and
	// the host then work at the same time.
	pushBatchTasksEnough = 8
	// pushBatchTasksMax limits a request to 4 MiB.
	pushBatchTasksMax = 256
	// batchedTaskBytesMax leaves out larger tasks, which gain little and would hold up the others.
	batchedTaskBytesMax = 16 << 10
)

// pushBatchWaitMax limits the wait for an earlier request, so that a slow host doesn't double the time of a push. It is
// a variable for the tests.
var pushBatchWaitMax = 2 * time.Millisecond

// pushBatcher tracks the pushes on one link.
type pushBatcher struct {
	mu     sync.Mutex
	queues map[string]*queuePushes // Invariant: has only queues with a request in flight.
}

type queuePushes struct {
	requests int        // in flight, counting the batches that are not sent yet
	open     *pushBatch // takes more tasks
}

// pushBatch is one shared request. The batcher's lock guards its members until it is sent, and waiting at all times.
type pushBatch struct {
	members  []*batchedPush
	waiting  int // how many of their callers have not left
	released chan struct{}
	answered chan struct{}
	cancel   context.CancelFunc // set when the batch is sent
}

// batchedPush is a push that may join a batch.
type batchedPush struct {
	queue    string
	task     []byte
	id       *string // receives the id of the created task
	deadline time.Time

	// The batch's answer. If neither is set, the task has to be sent alone.
	createdID string
	err       *Error
}

// encodeForBatch returns a task in protobuf, or nil if it must not share a request.
func encodeForBatch(queue string, task object) []byte {
	// A host checks predecessors and workflow batches for the whole request, so they could fail or delay the others.
	_, joinsBatch := valueOr(task, "metadata", map[string]string(nil))[batchLabel]
	hasPredecessors := task["after"] != nil
	// A host can detect this mistake only in JSON, because protobuf keeps just one of the two.
	hasTwoDueTimes := task["delay"] != nil && task["deliverAt"] != nil
	isLarge := len(valueOr(task, "payload", []byte(nil))) > batchedTaskBytesMax
	// JSON and protobuf replace invalid bytes differently, so the tasks would end up in two queues.
	hasInvalidName := !utf8.ValidString(queue)
	if joinsBatch || hasPredecessors || hasTwoDueTimes || isLarge || hasInvalidName {
		return nil
	}

	encoded, err := wire.BatchTask(task)
	if err != nil || len(encoded) > batchedTaskBytesMax {
		return nil
	}
	return encoded
}

// push makes the first attempt of a push, in a batch if others are in flight. The context must have a deadline.
func (l *link) push(
	ctx context.Context, timeout time.Duration, member *batchedPush, sendAlone func(timeout time.Duration) *Error,
) *Error {
	member.deadline = time.Now().Add(timeout)
	if deadline, _ := ctx.Deadline(); deadline.Before(member.deadline) {
		member.deadline = deadline
	}

	batch := l.joinBatch(member)
	if batch == nil {
		defer l.pushes.finish(member.queue)
		return sendAlone(timeout)
	}

	select {
	case <-batch.answered:
	case <-ctx.Done():
		if wasSent := l.pushes.leave(batch, member); wasSent {
			return unanswered(l.address, ctx.Err())
		}
		return &Error{Kind: ErrTryAgain, Reason: "NOT_SENT", Message: "the push was cancelled or timed out before it was sent"}
	}

	if member.createdID == "" && member.err == nil {
		return sendAlone(time.Until(member.deadline))
	}
	*member.id = member.createdID
	return member.err
}

// joinBatch returns the batch of a task. If it returns nil, the caller must send the task and then call finish.
func (l *link) joinBatch(member *batchedPush) *pushBatch {
	l.pushes.mu.Lock()
	defer l.pushes.mu.Unlock()

	pushes := l.pushes.queues[member.queue]
	if pushes == nil {
		l.pushes.queues[member.queue] = &queuePushes{requests: 1}
		return nil
	}

	if pushes.open == nil {
		pushes.open = &pushBatch{released: make(chan struct{}, 1), answered: make(chan struct{})}
		pushes.requests++
		// The batch has its own goroutine and its own use of the link, so that it doesn't depend on any one caller.
		l.users.Add(1)
		go l.sendBatch(member.queue, pushes.open)
	}
	batch := pushes.open
	batch.members = append(batch.members, member)
	batch.waiting++

	if len(batch.members) == pushBatchTasksMax {
		pushes.open = nil
		batch.release()
	} else if len(batch.members) >= pushBatchTasksEnough && pushes.requests <= 2 {
		batch.release()
	}
	return batch
}

// sendBatch sends a batch when it is released, and gives each member its answer.
func (l *link) sendBatch(queue string, batch *pushBatch) {
	defer l.Close()
	defer close(batch.answered)
	// This comes before the answers, so that a caller's next push isn't held up by its previous one.
	defer l.pushes.finish(queue)

	select {
	case <-batch.released:
	case <-time.After(pushBatchWaitMax):
	}
	// The callers that were just answered may have their next task ready.
	runtime.Gosched()

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	members := l.pushes.seal(queue, batch, cancel)
	if len(members) == 0 {
		return
	}

	// Callers with earlier deadlines leave by themselves.
	var deadline time.Time
	tasks := make([][]byte, len(members))
	for index, member := range members {
		tasks[index] = member.task
		if member.deadline.After(deadline) {
			deadline = member.deadline
		}
	}

	request := wire.BatchRequest(queue, tasks)
	answer, err := l.exchange(ctx, time.Until(deadline), batchCreateTasks, "application/proto", request)
	results, malformed := wire.ReadBatchResponse(answer, len(members))
	if err == nil && malformed != nil {
		err = unanswered(l.address, malformed)
	}

	for index, member := range members {
		switch {
		case err != nil:
			member.fail(*err)
		case results[index].Failure != nil:
			member.fail(*fromFailure(*results[index].Failure))
		default:
			member.createdID = results[index].ID
		}
	}
}

// fail gives a task its own copy of an error, unless it may get another answer alone. A quota can have room for some of
// the tasks, and an invalid field either fails the whole request or is named by its position in it.
func (member *batchedPush) fail(err Error) {
	if !errors.Is(&err, ErrFixRequest) && err.Reason != "QUOTA_EXCEEDED" {
		err.Metadata = maps.Clone(err.Metadata)
		member.err = &err
	}
}

func (batch *pushBatch) release() {
	select {
	case batch.released <- struct{}{}:
	default:
	}
}

// seal closes a batch, and returns the members to send. It keeps cancel for when all their callers have left.
func (b *pushBatcher) seal(queue string, batch *pushBatch, cancel context.CancelFunc) []*batchedPush {
	b.mu.Lock()
	defer b.mu.Unlock()

	if pushes := b.queues[queue]; pushes.open == batch {
		pushes.open = nil
	}
	batch.cancel = cancel
	return batch.members
}

// leave takes a caller out of its batch, and reports whether its task has been sent.
func (b *pushBatcher) leave(batch *pushBatch, member *batchedPush) (wasSent bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	batch.waiting--
	if batch.cancel == nil {
		batch.members = slices.DeleteFunc(batch.members, func(other *batchedPush) bool { return other == member })
		return false
	}
	if batch.waiting == 0 {
		batch.cancel()
	}
	return true
}

// finish notes the end of a request, and releases the next batch.
func (b *pushBatcher) finish(queue string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	pushes := b.queues[queue]
	pushes.requests--
	if pushes.requests == 0 {
		delete(b.queues, queue)
	} else if pushes.open != nil {
		pushes.open.release()
	}
}
