// What only this client does, against a real server. What all clients must do is in testing/conformance.

package z4_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"z4"
	"z4/z4test"
)

type task = z4.Task[string]

type charge struct{ Cents int }

func (charge) TaskType() string { return "charge" }

func TestTheServerTakesAllOptions(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	backoff := z4.Backoff(z4.RetryPolicy{InitialDelay: time.Second, MaxDelay: time.Hour, Multiplier: 1.1, Jitter: -1})
	first := must(queue.Push(ctx, "", backoff, z4.RequestID("r"), z4.Delay(-time.Second),
		z4.Key("k"), z4.IfKeyTaken(z4.KeyDebounce), z4.KeyWindow(time.Hour), z4.KeyMaxWait(time.Hour)))
	second := must(queue.Push(ctx, "", z4.After(first), z4.RunOnFailure(), z4.Priority(0), z4.Group("g"),
		z4.DeliverAt(time.Now()), z4.TTL(time.Hour), z4.TimeLimit(time.Hour), z4.Keep(time.Hour), z4.Metadata(nil)))

	stored := must(client.Get(ctx, second))
	equal(t, fmt.Sprintln(stored.State, stored.Priority, stored.Group), "blocked 0 g\n")
	equal(t, must(queue.GetByKey(ctx, "k")).ID, first)

	times := z4.Times{
		Cron: "@daily", StartAt: time.Now(), EndAt: time.Now().AddDate(1, 0, 0),
		Overlap: z4.OverlapBufferOne, CatchUpWindow: time.Hour, Jitter: time.Minute,
	}
	equal(t, len(must(client.DeclareSchedules(ctx, "set", queue.Schedule("s", times, ""))).Created), 1)
	equal(t, len(must(client.DeclareSchedules(ctx, "set")).Deleted), 1)
}

func TestPushManySaysWhichTasksHaveFailed(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	tasks := make([]z4.NewTask[string], 2100)
	tasks[1].Options = []z4.PushOption{z4.Key("k")}
	tasks[2050] = tasks[1]
	tasks[2098].Data = "last"
	tasks[2099].Data = strings.Repeat("a", 2<<20)

	ids, err := queue.PushMany(ctx, tasks)
	var failed *z4.SomeFailedError
	equal(t, errors.As(err, &failed), true)
	equal(t, len(failed.Errors), 2)
	is(t, failed.Errors[2050], z4.ErrAlreadyExists)
	is(t, failed.Errors[2099], z4.ErrFixRequest)
	equal(t, string(must(client.Get(ctx, ids[2098])).Payload), "last")
}

func TestAWaitEndsWithItsContext(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	id := must(queue.Push(ctx, ""))

	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	_, err := client.Wait(short, id)
	is(t, err, context.DeadlineExceeded)
}

func TestWhateverAHandlerDoesIsStored(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	handlers := map[string]func(*task) error{
		"panic: boom":        func(*task) error { panic("boom") },
		"runtime.Goexit":     func(*task) error { runtime.Goexit(); return nil },
		"return a plain nil": func(*task) error { return (*z4.Error)(nil) },
		"not UTF-8":          func(*task) error { return errors.New("\xff not UTF-8") },
		"huge":               func(*task) error { return errors.New(strings.Repeat("huge", 3<<20)) },
		"the limit is":       func(task *task) error { task.SetResult(make([]byte, 9<<20)); return nil },
		"unsupported type":   func(task *task) error { task.SetResult(func() {}); return nil },
	}
	go queue.Consume(ctx, func(_ context.Context, task *task) error {
		task.Logf("last: %t", task.IsLastAttempt)
		return handlers[task.Data](task)
	})

	for want := range handlers {
		id := must(queue.Push(ctx, want, z4.MaxAttempts(1)))
		_, err := client.Wait(ctx, id)
		says(t, err, want)

		attempt := must(client.Get(ctx, id)).Attempts[0]
		equal(t, attempt.Log, "last: true")
		equal(t, strings.Contains(attempt.StackTrace, ".panicked"), false)
	}
}

func TestRetryAndReleaseSayWhenTheTaskComesAgain(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	const week = 7 * 24 * time.Hour
	verdicts := []error{fmt.Errorf("wrapped: %w", z4.Retry(week, nil)), z4.SlowGroup(week, nil), z4.Release(week), nil}
	go queue.Consume(ctx, func(_ context.Context, task *task) error { return verdicts[task.Deliveries-1] })

	id := must(queue.Push(ctx, ""))
	for range 3 {
		until(t, func() bool { return time.Until(must(client.Get(ctx, id)).NextTry) > week/2 })
		is(t, client.RunNow(ctx, id), nil)
	}
	must(client.Wait(ctx, id))
	equal(t, must(client.Get(ctx, id)).Failures, 2)
}

func TestAnUnknownTypeAndAnUnreadablePayloadFail(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	var mux z4.Mux
	z4.Register(&mux, func(context.Context, *z4.Task[*charge]) error { return nil })
	// Wrapped like this, it declares no types. So it gets them all, as it does from a host of 0.2.0.
	go client.Consume(ctx, z4.Queues(queue.Name()), z4.HandlerFunc[[]byte](mux.Handle))

	must(z4.NewQueue[charge](client, queue.Name()).PushAndWait(ctx, charge{1}))
	for name, want := range map[string]string{"charge": "cannot decode", "other": "no handler for the type"} {
		_, err := queue.PushAndWait(ctx, "{", z4.Type(name), z4.MaxAttempts(1))
		says(t, err, want)
	}
}

func TestAConsumerThatCannotWorkEndsAlone(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	ready := make(chan struct{})
	go queue.Consume(ctx, func(context.Context, *task) error { return nil }, z4.OnReady(func() { close(ready) }))
	<-ready

	handler := z4.HandlerFunc[string](succeed[string])
	is(t, client.Consume(ctx, z4.Queues("a\nb"), handler), z4.ErrFixRequest)
	is(t, client.Consume(ctx, z4.Queues("a"), handler, z4.Concurrency(0)), z4.ErrFixRequest)
	must(queue.PushAndWait(ctx, ""))
}

func TestStoppingBlamesNoTaskAndLeavesNoGoroutine(t *testing.T) {
	ctx, client, queue := start(t, z4.Config{})
	id := must(queue.Push(ctx, ""))

	for range 3 {
		running, stop := context.WithCancel(ctx)
		cause := make(chan error, 1)
		is(t, queue.Consume(running, func(ctx context.Context, task *task) error {
			stop()
			<-task.Stopping()
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return ctx.Err()
		}, z4.DrainTimeout(time.Millisecond)), nil)
		is(t, <-cause, z4.ErrStopping)
	}
	equal(t, must(client.Get(ctx, id)).Failures, 0)

	client.Close()
	is(t, client.Cancel(ctx, id), z4.ErrFixRequest)
	until(t, func() bool {
		buffer := make([]byte, 1<<20)
		stacks := string(buffer[:runtime.Stack(buffer, true)])
		ourFrame := "\n" + reflect.TypeFor[z4.Client]().PkgPath() + "."
		return !strings.Contains(stacks, ourFrame) && !strings.Contains(stacks, "net/http")
	})
}

func TestTheTraceContextReachesTheHandler(t *testing.T) {
	type traceKey struct{}
	ctx, _, queue := start(t, z4.Config{
		Inject: func(_ context.Context, metadata map[string]string) { metadata["traceparent"] = "injected" },
		Middleware: func(next z4.Handler) z4.Handler {
			return z4.HandlerFunc[[]byte](func(ctx context.Context, task *z4.Task[[]byte]) error {
				return next.Handle(context.WithValue(ctx, traceKey{}, task.Metadata["traceparent"]), task)
			})
		},
	})
	go queue.Consume(ctx, func(ctx context.Context, task *task) error {
		task.SetResult(ctx.Value(traceKey{}))
		return nil
	})

	full := map[string]string{"a": strings.Repeat("a", 16<<10-10)}
	for want, labels := range map[string]map[string]string{"injected": nil, "own": {"traceparent": "own"}, "": full} {
		var got string
		is(t, must(queue.PushAndWait(ctx, "a", z4.Metadata(labels))).Decode(&got), nil)
		equal(t, got, want)
	}
}

func start(t *testing.T, config z4.Config) (context.Context, *z4.Client, *z4.Queue[string]) {
	config.URL = z4test.NewServer(t).Address
	config.Timeout = time.Minute
	config.Logger = cmp.Or(config.Logger, slog.New(slog.DiscardHandler))

	client := must(z4.NewClient(config))
	t.Cleanup(func() { client.Close() })
	return t.Context(), client, z4.NewQueue[string](client, "test")
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func is(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func says(t *testing.T, got error, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Fatalf("got %v, want an error with %q", got, want)
	}
}

func until(t *testing.T, condition func() bool) {
	t.Helper()
	for began := time.Now(); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the condition was not met in time")
		}
	}
}
