// Concurrent pushes. The host holds the first one, so that the next ones share a batch.

package z4_test

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"z4"
)

type sentTask struct {
	RequestID string
	Metadata  map[string]string
}

// heldRequest is a push or a batch that waits for its answer.
type heldRequest struct {
	*http.Request
	Task   *sentTask
	Tasks  []sentTask
	answer chan string
}

type pushResult struct {
	id  string
	err error
}

type busyClient struct {
	*z4.Client
	t        *testing.T
	requests chan heldRequest
	first    heldRequest
}

type traceKey struct{}

// startBusy returns a client with one push in flight.
func startBusy(t *testing.T) *busyClient {
	requests := make(chan heldRequest)
	address := fakeHost(t, func(w http.ResponseWriter, r *http.Request) {
		answer := "{}"
		if strings.Contains(r.URL.Path, "CreateTask") {
			held := heldRequest{answer: make(chan string, 1)}
			if strings.HasSuffix(r.URL.Path, "/CreateTask") {
				json.NewDecoder(r.Body).Decode(&held)
			} else {
				held.Tasks = readBatch(must(io.ReadAll(r.Body)))
			}
			held.Request = r
			select {
			case requests <- held:
			case <-t.Context().Done():
			}
			select {
			case answer = <-held.answer:
			case <-r.Context().Done():
			case <-t.Context().Done():
			}
		}
		if strings.HasPrefix(answer, `{"code"`) {
			w.WriteHeader(http.StatusBadRequest)
		}
		fmt.Fprint(w, answer)
	})

	inject := func(ctx context.Context, labels map[string]string) {
		labels["traceparent"] = ctx.Value(traceKey{}).(string)
	}
	config := z4.Config{URL: address, Timeout: time.Minute, Inject: inject, Getenv: func(string) string { return "" }}
	client := &busyClient{Client: must(z4.NewClient(config)), t: t, requests: requests}
	t.Cleanup(func() { client.Close() })

	// The first call on a new connection is sometimes repeated, and the batcher sees only first attempts.
	is(t, client.Call(t.Context(), "Admin/Ping", nil, nil), nil)
	client.begin(t.Context(), "first")
	client.first = <-requests
	equal(t, client.first.Task.RequestID, "first")
	return client
}

func readBatch(request []byte) (tasks []sentTask) {
	for _, encoded := range readFields(request)[2] {
		task := readFields(encoded)
		label := readFields(task[2][0])
		tasks = append(tasks, sentTask{string(task[9][0]), map[string]string{string(label[1][0]): string(label[2][0])}})
	}
	return tasks
}

// readFields reads a protobuf message whose fields all have a length, and numbers below 16.
func readFields(data []byte) map[byte][][]byte {
	fields := map[byte][][]byte{}
	for len(data) > 0 {
		number := data[0] >> 3
		size, sizeBytes := binary.Uvarint(data[1:])
		data = data[1+sizeBytes:]
		fields[number] = append(fields[number], data[:size])
		data = data[size:]
	}
	return fields
}

// field returns a short protobuf field that has a length.
func field(number byte, content string) string {
	return string([]byte{number<<3 | 2, byte(len(content))}) + content
}

// begin starts a push whose request id and trace context are its name.
func (c *busyClient) begin(ctx context.Context, name string, options ...z4.PushOption) <-chan pushResult {
	result := make(chan pushResult, 1)
	go func() {
		queue := z4.NewQueue[string](c.Client, "q")
		id, err := queue.Push(context.WithValue(ctx, traceKey{}, name), "x", append(options, z4.RequestID(name))...)
		result <- pushResult{id, err}
	}()
	return result
}

// join starts a push, and waits until it is in the batch.
func (c *busyClient) join(ctx context.Context, name string) <-chan pushResult {
	before := c.UnsentPushes()
	result := c.begin(ctx, name)
	until(c.t, func() bool { return c.UnsentPushes() > before })
	return result
}

// release answers the first push, and returns the batch that follows it.
func (c *busyClient) release() heldRequest {
	c.first.answer <- `{"id":"first"}`
	return <-c.requests
}

func TestABatchedPushKeepsItsTraceAndItsAnswer(t *testing.T) {
	z4.HoldBatches(t)
	client := startBusy(t)
	created, taken := client.join(t.Context(), "a"), client.join(t.Context(), "b")

	batch := client.release()
	equal(t, fmt.Sprint(batch.Tasks), "[{a map[traceparent:a]} {b map[traceparent:b]}]")
	const secondIndex, alreadyExists, oneSecond = "\x08\x01", "\x08\x06", "\x08\x01"
	failure := alreadyExists + field(4, oneSecond) + field(6, field(1, "taskId")+field(2, "9"))
	batch.answer <- field(1, "1") + field(1, "") + field(2, secondIndex+field(2, failure))
	equal(t, <-created, pushResult{id: "1"})
	err := (<-taken).err
	is(t, err, z4.ErrAlreadyExists)
	equal(t, err.(*z4.Error).Metadata["taskId"], "9")
	equal(t, err.(*z4.Error).RetryAfter, time.Second)
}

func TestACallerThatLeavesABatchDoesNotHarmTheOthers(t *testing.T) {
	z4.HoldBatches(t)
	client := startBusy(t)
	earlyCtx, cancelEarly := context.WithCancel(t.Context())
	lateCtx, cancelLate := context.WithTimeout(t.Context(), 30*time.Second)
	early, late, patient := client.join(earlyCtx, "a"), client.join(lateCtx, "b"), client.join(t.Context(), "c")

	cancelEarly()
	err := (<-early).err
	is(t, err, context.Canceled)
	is(t, err, z4.ErrTryAgain)

	batch := client.release()
	equal(t, len(batch.Tasks), 2)
	equal(t, must(strconv.Atoi(batch.Header.Get("Connect-Timeout-Ms"))) > 30_000, true)
	cancelLate()
	err = (<-late).err
	is(t, err, context.Canceled)
	is(t, err, z4.ErrCheckFirst)

	batch.answer <- field(1, "2") + field(1, "3")
	equal(t, <-patient, pushResult{id: "3"})
}

func TestABatchIsCancelledWithItsLastCaller(t *testing.T) {
	z4.HoldBatches(t)
	client := startBusy(t)
	ctx, cancel := context.WithCancel(t.Context())
	client.join(ctx, "a")
	client.join(ctx, "b")

	batch := client.release()
	cancel()
	<-batch.Context().Done()
}

func TestTheTasksOfAFailedBatchAreRepeatedWithTheirRequestIDs(t *testing.T) {
	for _, answer := range []string{
		`{"code":"invalid_argument","reason":"FIELD_INVALID"}`,
		`{"code":"resource_exhausted","reason":"QUOTA_EXCEEDED"}`,
		`{"code":"deadline_exceeded","reason":"OUTCOME_UNKNOWN"}`,
		field(1, "too few"),
	} {
		t.Run(answer, func(t *testing.T) {
			z4.HoldBatches(t)
			client := startBusy(t)
			a, b := client.join(t.Context(), "a"), client.join(t.Context(), "b")

			client.release().answer <- answer
			for range 2 {
				alone := <-client.requests
				alone.answer <- fmt.Sprintf(`{"id":%q}`, alone.Task.RequestID)
			}
			equal(t, [2]pushResult{<-a, <-b}, [2]pushResult{{id: "a"}, {id: "b"}})
		})
	}
}

func TestCloseLetsBatchedPushesFinish(t *testing.T) {
	z4.HoldBatches(t)
	client := startBusy(t)
	pushed := client.join(t.Context(), "a")
	client.Close()

	client.release().answer <- `{"code":"invalid_argument","reason":"FIELD_INVALID"}`
	(<-client.requests).answer <- `{"id":"1"}`
	equal(t, <-pushed, pushResult{id: "1"})
}

func TestTasksThatCouldHarmABatchAreSentAlone(t *testing.T) {
	z4.HoldBatches(t)
	client := startBusy(t)
	large := z4.Metadata(map[string]string{"large": strings.Repeat("x", 16<<10)})
	for _, options := range [][]z4.PushOption{
		{z4.After("1")}, {z4.WithBatch("1")}, {large}, {z4.MaxAttempts(-1)}, {z4.Delay(0), z4.DeliverAt(time.Now())},
	} {
		client.begin(t.Context(), "a", options...)
		equal(t, (<-client.requests).Task.RequestID, "a")
	}
}

// JSON and protobuf replace invalid bytes differently, so a batch would go to another queue.
func TestPushesToAQueueWithInvalidUTF8AreSentAlone(t *testing.T) {
	client := startBusy(t)
	queue := z4.NewQueue[string](client.Client, "q\xff")
	for range 2 {
		go queue.Push(context.WithValue(t.Context(), traceKey{}, "a"), "x")
		equal(t, (<-client.requests).Task != nil, true)
	}
}

func TestBatchesAreLimitedAndDoNotWaitForARequestThatHangs(t *testing.T) {
	const pushes = 1000
	client := startBusy(t)
	for range pushes {
		client.begin(t.Context(), "a")
	}
	for sent := 0; sent < pushes; {
		size := len((<-client.requests).Tasks)
		equal(t, 0 < size && size <= 256, true)
		sent += size
	}
}

func TestABatchCarriesAllOptions(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	options := []z4.PushOption{
		z4.Type("mail"), z4.DeliverAt(time.Now().Add(time.Hour)), z4.Priority(0), z4.MaxAttempts(7), z4.Group("g"),
		z4.TimeLimit(time.Minute), z4.Metadata(map[string]string{"to": "Zoë"}),
	}
	stored := func() *z4.StoredTask { return must(client.Get(ctx, must(queue.Push(ctx, "1", options...)))) }
	alone := stored()

	results := make(chan *z4.StoredTask, 32)
	for range cap(results) {
		go func() { results <- stored() }()
	}
	for range cap(results) {
		task := <-results
		task.ID, task.CreatedAt = alone.ID, alone.CreatedAt
		equal(t, fmt.Sprintf("%+v", task), fmt.Sprintf("%+v", alone))
	}
}

func TestRequestIDsAscend(t *testing.T) {
	form := regexp.MustCompile("^[0-9a-f]{32}$")
	for last, count := "", 0; count < 1000; count++ {
		id := z4.NextRequestID()
		equal(t, form.MatchString(id) && id > last, true)
		last = id
	}
}
