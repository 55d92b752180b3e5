// Batches: tasks of any queues that are counted together, with callbacks for their end.

package z4

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strconv"
	"time"
)

const (
	openBatch  = "Steps/OpenBatch"
	batchLabel = "z4.batch"
)

// BatchState says how far a batch has come.
type BatchState string

// The states of a batch.
const (
	BatchOpen      BatchState = "open"      // not closed yet, so no callback can come
	BatchRunning   BatchState = "running"   // closed, and has open tasks
	BatchFailed    BatchState = "failed"    // all tasks have ended, but some are dead; retry or cancel it
	BatchSucceeded BatchState = "succeeded" // all tasks have succeeded
	BatchCancelled BatchState = "cancelled" // it or some of its tasks were cancelled, or have expired
)

// BatchOptions describes a new batch. All fields are optional.
type BatchOptions struct {
	// Description says what it is for.
	Description string
	// OnSuccess is created once, when the batch is closed and all its tasks have succeeded, also after redrives.
	OnSuccess *PreparedTask
	// OnEnd is created once, when it is closed and for the first time has no open task. Some may be dead or cancelled.
	OnEnd *PreparedTask
	// Tasks exist if, and only if, the batch does. With the callbacks, they can be 1,000 and have 1 MiB.
	Tasks []*PreparedTask
	// Close closes the batch at once.
	Close bool
	// RequestID makes it safe to repeat the call for ten minutes. The client's own retries are always safe.
	RequestID string
}

// BatchCounts says how the tasks of a batch have ended. Those that were purged or have expired count as cancelled.
type BatchCounts struct {
	ID                                string // of the batch
	Total, Succeeded, Dead, Cancelled int64  `json:",string"`
}

// Batch is a batch with its counts.
type Batch struct {
	BatchCounts
	Open                  int64 `json:",string"` // how many tasks have not ended
	Queue, Description    string
	State                 BatchState
	Queues                []string // its own queue, and those of its tasks
	CreatedAt, FinishedAt time.Time
}

// OpenBatch opens a batch that is listed in a queue, and returns its id. Tasks of any queue join it with [WithBatch].
func (c *Client) OpenBatch(ctx context.Context, queue string, options BatchOptions) (string, error) {
	id := cmp.Or(options.RequestID, nextRequestID())
	request := object{"queue": queue, "description": options.Description, "close": options.Close, "requestId": id}

	tasks := []object{}
	for index, task := range options.Tasks {
		if err := task.check(); err != nil {
			return "", fmt.Errorf("task %d of the batch: %w", index, err)
		}
		tasks = append(tasks, object{"queue": task.queue, "task": task.fields})
	}
	request["tasks"] = tasks

	for name, callback := range map[string]*PreparedTask{"onSuccess": options.OnSuccess, "onEnd": options.OnEnd} {
		if callback == nil {
			continue
		}
		if err := callback.check(); err != nil {
			return "", fmt.Errorf("%s of the batch: %w", name, err)
		}
		request[name] = object{"queue": callback.queue, "task": callback.fields}
	}

	var reply struct{ ID string }
	err := c.do(ctx, call{method: openBatch, request: request, effect: writes, requestID: id}, &reply)
	return reply.ID, err
}

// CloseBatch says that all tasks were added, so that the callbacks can come. Its handlers can still add more.
//
// Do not defer it: after a failed push, the callbacks would take a part of the work for all of it.
func (c *Client) CloseBatch(ctx context.Context, id string) error {
	return c.do(ctx, call{method: "Steps/CloseBatch", request: object{"id": id}, effect: writes}, nil)
}

// GetBatch returns a batch with its counts.
func (c *Client) GetBatch(ctx context.Context, id string) (*Batch, error) {
	var batch Batch
	if err := c.Call(ctx, "Steps/GetBatch", object{"id": id}, &batch); err != nil {
		return nil, err
	}
	batch.State = shortName("BATCH_STATE_", batch.State)
	return &batch, nil
}

// CancelBatch closes a batch, and cancels its open and dead tasks in the background.
func (c *Client) CancelBatch(ctx context.Context, id string) error {
	return c.do(ctx, call{method: "Steps/CancelBatch", request: object{"id": id}, effect: writes}, nil)
}

// RetryBatch redrives the dead tasks of a batch in the background.
func (c *Client) RetryBatch(ctx context.Context, id string) error {
	return c.Call(ctx, "Steps/RetryBatch", object{"id": id}, nil)
}

// Batch returns the id of the batch that the task belongs to, or an empty string.
func (t TaskInfo) Batch() string { return t.Metadata[batchLabel] }

// BatchCounts returns the counts from when a callback was created, and whether the task is the callback of a batch.
func (t TaskInfo) BatchCounts() (BatchCounts, bool) {
	count := func(name string) int64 {
		number, _ := strconv.ParseInt(t.Metadata["z4.batch."+name], 10, 64)
		return number
	}
	id := t.Metadata["z4.batch.id"]
	return BatchCounts{id, count("total"), count("succeeded"), count("dead"), count("cancelled")}, id != ""
}

// moveBatchToLabels applies [WithBatch] last, because [Metadata] replaces all labels. Other tasks may share their map.
func moveBatchToLabels(task object) {
	id, _ := task[batchLabel].(string)
	delete(task, batchLabel)
	if id == "" {
		return
	}

	own, _ := task["metadata"].(map[string]string)
	labels := maps.Collect(maps.All(own))
	labels[batchLabel] = id
	task["metadata"] = labels
}
