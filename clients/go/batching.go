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
	"bytes"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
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

// pushRequest is one task on its way to a queue.
type pushRequest struct {
	queue []byte // in JSON, like the task
	task  []byte
	reply struct{ ID string }
}

// pushBatcher has the pushes on one link.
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

// batchedPush is a task in a batch. If it gets neither an id nor an error, it has to be sent alone.
type batchedPush struct {
	task     []byte
	deadline time.Time
	id       string
	err      *Error
}

func (push *pushRequest) body() encodedRequest {
	return slices.Concat([]byte(`{"queue":`), push.queue, []byte(`,"task":`), push.task, []byte(`}`))
}

// mayBatch reports whether a task may share a request. A host checks predecessors and workflow batches for the whole
// request, so they could fail or delay the other tasks.
func mayBatch(task object, size int) bool {
	_, joinsBatch := valueOr(task, "metadata", map[string]string(nil))[batchLabel]
	hasPredecessors := len(valueOr(task, "after", []string(nil))) > 0
	return !joinsBatch && !hasPredecessors && size <= batchedTaskBytesMax
}

// push makes the first attempt of a push, in a batch if others are in flight. The context must have a deadline.
func (l *link) push(ctx context.Context, timeout time.Duration, push *pushRequest) *Error {
	member := &batchedPush{task: push.task, deadline: time.Now().Add(timeout)}
	if deadline, _ := ctx.Deadline(); deadline.Before(member.deadline) {
		member.deadline = deadline
	}

	batch := l.joinBatch(push.queue, member)
	if batch == nil {
		defer l.pushes.finish(push.queue)
		return l.call(ctx, timeout, createTask, push.body(), &push.reply)
	}

	select {
	case <-batch.answered:
	case <-ctx.Done():
		if wasSent := l.pushes.leave(batch, member); wasSent {
			return unanswered(l.address, ctx.Err())
		}
		return &Error{Kind: ErrTryAgain, Reason: "NOT_SENT", Message: "the push has ended before it was sent"}
	}

	if member.id == "" && member.err == nil {
		return l.call(ctx, time.Until(member.deadline), createTask, push.body(), &push.reply)
	}
	push.reply.ID = member.id
	return member.err
}

// joinBatch returns the batch of a task. If it returns nil, the caller must send the task and then call finish.
func (l *link) joinBatch(queue []byte, member *batchedPush) *pushBatch {
	l.pushes.mu.Lock()
	defer l.pushes.mu.Unlock()

	pushes := l.pushes.queues[string(queue)]
	if pushes == nil {
		l.pushes.queues[string(queue)] = &queuePushes{requests: 1}
		return nil
	}

	if pushes.open == nil {
		pushes.open = &pushBatch{released: make(chan struct{}, 1), answered: make(chan struct{})}
		pushes.requests++
		// The batch has its own goroutine and its own use of the link, so that it doesn't depend on any one caller.
		l.users.Add(1)
		go l.sendBatch(queue, pushes.open)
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
func (l *link) sendBatch(queue []byte, batch *pushBatch) {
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

	var reply batchReply
	body := slices.Concat([]byte(`{"queue":`), queue, []byte(`,"tasks":[`), bytes.Join(tasks, []byte(",")), []byte(`]}`))
	err := l.call(ctx, time.Until(deadline), batchCreateTasks, body, &reply)
	answerMembers(members, reply, err)
}

func answerMembers(members []*batchedPush, reply batchReply, err *Error) {
	if err != nil {
		for _, member := range members {
			member.fail(*err)
		}
		return
	}

	if len(reply.IDs) != len(members) {
		return
	}
	for index, id := range reply.IDs {
		members[index].id = id
	}
	for _, item := range reply.Errors {
		if 0 <= item.Index && item.Index < len(members) {
			members[item.Index].fail(*item.err())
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
func (b *pushBatcher) seal(queue []byte, batch *pushBatch, cancel context.CancelFunc) []*batchedPush {
	b.mu.Lock()
	defer b.mu.Unlock()

	if pushes := b.queues[string(queue)]; pushes.open == batch {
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
func (b *pushBatcher) finish(queue []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()

	pushes := b.queues[string(queue)]
	pushes.requests--
	if pushes.requests == 0 {
		delete(b.queues, string(queue))
	} else if pushes.open != nil {
		pushes.open.release()
	}
}
