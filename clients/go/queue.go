// Typed queues, and how tasks are pushed. Each request has an id, so that repeating it creates no second task.

package z4

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"time"
)

const (
	createTask       = "Tasks/CreateTask"
	batchCreateTasks = "Tasks/BatchCreateTasks"
	// The server's limits for one task.
	payloadBytesMax  = 1 << 20
	metadataPairsMax = 64
	metadataBytesMax = 16 << 10
	// A batch is sent when it has reached one of these. Larger batches could time out on a slow link.
	batchTasks = 2000
	batchBytes = 256 << 10
	// keepForWaiting is as long as a repeated push finds the same task.
	keepForWaiting = 10 * time.Minute
)

// Queue is a queue whose payloads have the type T. It is safe for concurrent use.
type Queue[T any] struct {
	client   *Client
	name     string
	defaults []PushOption
}

// NewTask is a task for [Queue.PushMany].
type NewTask[T any] struct {
	Data    T
	Options []PushOption
}

type pushRequest struct {
	Queue string `json:"queue"`
	Task  object `json:"task"`
}

// NewQueue returns the queue with this name, and sets options for all its pushes. The first task creates it in z4.
func NewQueue[T any](client *Client, name string, defaults ...PushOption) *Queue[T] {
	return &Queue[T]{client: client, name: name, defaults: slices.Clone(defaults)}
}

// Name returns the name of the queue.
func (q *Queue[T]) Name() string { return q.name }

// Push creates a task and returns its id. Then the task is on the disks of a majority of the hosts.
//
// Concurrent pushes to one queue share requests, so use one client for all of them. A lone push is sent at once.
func (q *Queue[T]) Push(ctx context.Context, data T, options ...PushOption) (string, error) {
	task, err := q.newTask(data, options, q.client.traceContext(ctx))
	if err != nil {
		return "", err
	}

	id, _ := task["requestId"].(string)
	if id == "" {
		id = nextRequestID()
		task["requestId"] = id
	}

	var reply struct{ ID string }
	create := call{method: createTask, request: pushRequest{q.name, task}, effect: writes, requestID: id}
	if encoded := encodeForBatch(q.name, task); encoded != nil {
		create.push = &batchedPush{queue: q.name, task: encoded, id: &reply.ID}
	}
	err = q.client.do(ctx, create, &reply)
	return reply.ID, err
}

// PushAndWait creates a task, and waits for it as [Client.Wait] does. So that its result cannot be missed, it is kept
// for ten minutes, unless you give [Keep].
//
// If the wait is cut short, the error is an [ErrCheckFirst] whose metadata "taskId" names the task.
func (q *Queue[T]) PushAndWait(ctx context.Context, data T, options ...PushOption) (*Result, error) {
	id, err := q.Push(ctx, data, slices.Concat([]PushOption{Keep(keepForWaiting)}, q.defaults, options)...)
	if err != nil {
		return nil, err
	}

	result, err := q.client.Wait(ctx, id)
	// ErrTryAgain would tell the caller to push a duplicate.
	var failure *Error
	if errors.As(err, &failure) && errors.Is(failure, ErrTryAgain) {
		message := "task " + id + " was created, so wait for it instead of pushing again: " + failure.Message
		facts := map[string]string{"taskId": id}
		err = &Error{Kind: ErrCheckFirst, Reason: failure.Reason, Message: message, Metadata: facts, cause: failure.cause}
	}
	return result, err
}

// PushMany creates any number of tasks, much faster than [Queue.Push], and returns their ids in the same order. The
// options are for all of them.
//
// It is not atomic. The error is a [*SomeFailedError], and the tasks that it names have an empty id.
func (q *Queue[T]) PushMany(ctx context.Context, tasks []NewTask[T], options ...PushOption) ([]string, error) {
	ids := make([]string, len(tasks))
	failed := map[int]error{}
	trace := q.client.traceContext(ctx)

	var next batch
	var notSent error
	if len(tasks) > 1 && slices.ContainsFunc(options, PushOption.isRequestID) {
		notSent = invalid("the tasks cannot share a RequestID; give each task its own")
	}
	for index, task := range tasks {
		if notSent != nil {
			failed[index] = notSent
			continue
		}
		fields, err := q.newTask(task.Data, slices.Concat(options, task.Options), trace)
		if err == nil {
			err = next.add(index, fields)
		}
		if err != nil {
			failed[index] = err
		}

		// After a whole batch has failed, each further one would take as long to fail.
		if next.isFull() || index == len(tasks)-1 {
			if !next.send(ctx, q.client, q.name, ids, failed) {
				notSent = &Error{Kind: ErrTryAgain, Reason: "NOT_SENT", Message: "an earlier batch has failed"}
			}
			next = batch{}
		}
	}

	if len(failed) > 0 {
		return ids, &SomeFailedError{Errors: failed}
	}
	return ids, nil
}

// GetByKey is [Client.Get] for the task with this key.
func (q *Queue[T]) GetByKey(ctx context.Context, key string) (*StoredTask, error) {
	return q.client.get(ctx, object{"queue": q.name, "key": key})
}

// CancelByKey is [Client.Cancel] for the open task with this key.
func (q *Queue[T]) CancelByKey(ctx context.Context, key string) error {
	return q.client.change(ctx, "Tasks/CancelTasks", object{"queue": q.name, "keys": []string{key}})
}

// Consume calls handle for each task of the queue, until ctx ends. [Client.Consume] has the details.
//
// If T is [Typed], or the queue has a default [Type], the consumer gets only tasks of that type and tasks without a
// type. The others wait for a worker that handles them. [HandlerFunc.Handle] says which payloads are refused.
func (q *Queue[T]) Consume(ctx context.Context, handle HandlerFunc[T], options ...ConsumeOption) error {
	handler := typedHandler[T]{handle, cmp.Or(q.defaultOption("type"), taskTypeOf[T]())}
	return q.client.Consume(ctx, Queues(q.name), handler, options...)
}

func (q *Queue[T]) newTask(data T, options []PushOption, trace map[string]string) (object, error) {
	payload, form, err := encodePayload(data)
	if err != nil {
		return nil, invalid("%v", err)
	}
	if len(payload) > payloadBytesMax {
		err := invalid("the payload has %d bytes, and the limit is 1 MiB; push a reference to it", len(payload))
		err.Reason = "PAYLOAD_TOO_LARGE"
		return nil, err
	}

	task := object{"payload": payload}
	if typed := asTyped(data); typed != nil {
		task["type"] = typed.TaskType()
		q.warnOfVaryingType(typed.TaskType())
	}
	for _, option := range slices.Concat(q.defaults, options) {
		if option.field != "" {
			task[option.field] = option.value
		}
	}
	if err := q.checkOptions(task); err != nil {
		return nil, err
	}

	// The trace context only gets the room that is left.
	if err := addStringLabel(task, form); err != nil {
		return nil, err
	}
	if own, _ := task["metadata"].(map[string]string); len(trace) > 0 && own["traceparent"] == "" {
		task["metadata"] = withTrace(own, trace)
	}
	moveBatchToLabels(task)
	return task, nil
}

// warnOfVaryingType logs once if a value names another type than the one that consumers of T ask for.
func (q *Queue[T]) warnOfVaryingType(pushed string) {
	consumed := taskTypeOf[T]()
	if consumed == "" || pushed == "" || pushed == consumed {
		return
	}
	if _, wasLogged := q.client.warned.LoadOrStore(reflect.TypeFor[T](), true); !wasLogged {
		q.client.config.Logger.Warn("z4: TaskType depends on the value, so a worker for this Go type won't get the "+
			"task; return a constant, or remove the method and use the option z4.Type",
			"payload", reflect.TypeFor[T]().String(), "pushed", pushed, "consumed", consumed)
	}
}

// checkOptions finds the mistakes that the server can't see.
func (q *Queue[T]) checkOptions(task object) error {
	if q.defaultOption("requestId") != "" {
		return invalid("RequestID cannot be a default of a queue, because it names a single push")
	}
	// Replacing the invalid bytes could give two tasks the same key.
	if problem := findLoss(reflect.ValueOf(task), nesting{}); problem != nil {
		return invalid("options%v", problem)
	}
	q.client.warnOfMissingUnits(task)
	return nil
}

// defaultOption returns the text that the queue's defaults give to a field.
func (q *Queue[T]) defaultOption(field string) (text string) {
	for _, option := range q.defaults {
		if option.field == field {
			text, _ = option.value.(string)
		}
	}
	return text
}

// addStringLabel marks a payload that is a string. Other tasks may share the map of labels.
func addStringLabel(task object, form stringForm) error {
	if form == "" {
		return nil
	}

	labels := maps.Collect(maps.All(valueOr(task, "metadata", map[string]string{})))
	labels[stringLabel] = string(form)
	task["metadata"] = labels
	if !areValidLabels(task) {
		return invalid("this string needs the metadata key %s, and with it the metadata must have at most 64 non-empty keys "+
			"and 16 KiB; remove a label", stringLabel)
	}
	return nil
}

func (c *Client) traceContext(ctx context.Context) map[string]string {
	if c.config.Inject == nil {
		return nil
	}
	trace := map[string]string{}
	c.config.Inject(ctx, trace)
	return trace
}

// withTrace adds a trace context to some labels, unless that would make the server refuse the task.
func withTrace(own, trace map[string]string) map[string]string {
	all := maps.Clone(trace)
	maps.Copy(all, own)

	size := 0
	for key, value := range all {
		size += len(key) + len(value)
	}
	if len(all) > metadataPairsMax || size > metadataBytesMax {
		return own
	}
	return all
}

// batch has the tasks for one request.
type batch struct {
	tasks   []json.RawMessage
	indexes []int // in the caller's list
	size    int
}

func (b *batch) add(index int, task object) error {
	text, err := json.Marshal(task)
	if err != nil {
		return invalid("the options cannot be written as JSON: %v", err)
	}

	b.tasks = append(b.tasks, text)
	b.indexes = append(b.indexes, index)
	b.size += len(text)
	return nil
}

func (b *batch) isFull() bool {
	return len(b.tasks) >= batchTasks || b.size >= batchBytes
}

// send records an id or an error for each task, and reports whether the call as a whole has worked.
func (b *batch) send(ctx context.Context, client *Client, queue string, ids []string, failed map[int]error) bool {
	if len(b.tasks) == 0 {
		return true
	}

	var reply struct {
		IDs    []string
		Errors []itemError
	}
	create := call{method: batchCreateTasks, effect: writes, requestID: nextRequestID()}
	create.request = object{"queue": queue, "tasks": b.tasks, "requestId": create.requestID}
	if err := client.do(ctx, create, &reply); err != nil {
		for _, index := range b.indexes {
			failed[index] = err
		}
		return false
	}

	for position, id := range reply.IDs {
		ids[b.indexes[position]] = id
	}
	for _, item := range reply.Errors {
		failed[b.indexes[item.Index]] = item.err()
	}
	return true
}
