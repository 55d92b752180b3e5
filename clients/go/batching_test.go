// Concurrent pushes. The host holds the first one, so that the next ones share a batch.

package z4_test

import (
	"context"
	"encoding/json"
	"fmt"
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
			json.NewDecoder(r.Body).Decode(&held)
			held.Request = r
			requests <- held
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

	client.begin(t.Context(), "first")
	client.first = <-requests
	equal(t, client.first.Task.RequestID, "first")
	return client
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
	batch.answer <- `{"ids":["1",""],"errors":[{"index":1,"failure":{"code":6,"metadata":{"taskId":"9"}}}]}`
	equal(t, <-created, pushResult{id: "1"})
	err := (<-taken).err
	is(t, err, z4.ErrAlreadyExists)
	equal(t, err.(*z4.Error).Metadata["taskId"], "9")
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

	batch.answer <- `{"ids":["2","3"]}`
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
		`{"ids":["too few"]}`,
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
	for _, option := range []z4.PushOption{z4.After("1"), z4.WithBatch("1"), large} {
		client.begin(t.Context(), "a", option)
		equal(t, (<-client.requests).Task.RequestID, "a")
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

func TestRequestIDsAscend(t *testing.T) {
	form := regexp.MustCompile("^[0-9a-f]{32}$")
	for last, count := "", 0; count < 1000; count++ {
		id := z4.NextRequestID()
		equal(t, form.MatchString(id) && id > last, true)
		last = id
	}
}
