// z4test.RunHandler, which needs no server.

package z4_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"z4"
	"z4/z4test"
)

func TestRunHandlerReportsWhatAHandlerHasDone(t *testing.T) {
	next := z4.NewQueue[any](must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"})), "next")
	run := z4test.RunHandler(t, func(ctx context.Context, task *z4.Task[charge]) error {
		task.Progress("half")
		task.Logf("%s of %d", task.Type, task.Data.Cents)
		task.SetResult(mail{"ann"})
		return task.FollowUp(next.Prepare(ctx, "7", z4.Delay(time.Hour), z4.Key("k")))
	}, z4.Task[charge]{Data: charge{5}})

	equal(t, run.Outcome, z4test.Done)
	equal(t, run.Progress+", "+run.Log, "half, charge of 5")
	var result mail
	is(t, run.Result.Decode(&result), nil)
	equal(t, result.To, "ann")

	followUp := run.FollowUps[0]
	equal(t, followUp.Queue+" "+followUp.Key, "next k")
	equal(t, followUp.DeliverAt.Sub(followUp.CreatedAt), time.Hour)
	var data any
	is(t, followUp.Decode(&data), nil)
	equal(t, data, "7")
}

func TestRunHandlerHasTheOutcomesOfAWorker(t *testing.T) {
	next := z4.NewQueue[int](must(z4.NewClient(z4.Config{URL: "127.0.0.1:1"})), "next")
	for _, test := range []struct {
		handle      func(*task) error
		first, last z4test.Outcome
		err         string
	}{
		{func(*task) error { return errors.New("busy") }, z4test.Retry, z4test.Dead, "busy"},
		{func(*task) error { panic("boom") }, z4test.Retry, z4test.Dead, "boom"},
		{func(*task) error { runtime.Goexit(); return nil }, z4test.Retry, z4test.Dead, "Goexit"},
		{func(*task) error { return z4.Reject(errors.New("bad")) }, z4test.Dead, z4test.Dead, "bad"},
		{func(task *task) error { task.SetResult("\xff"); return nil }, z4test.Dead, z4test.Dead, "UTF-8"},
		{func(*task) error { return z4.Release(0) }, z4test.Released, z4test.Released, "<nil>"},
	} {
		handle := func(ctx context.Context, task *task) error {
			task.FollowUp(next.Prepare(ctx, 1))
			return test.handle(task)
		}

		run := z4test.RunHandler(t, handle, task{})
		equal(t, run.Outcome, test.first)
		says(t, run.Err, test.err)
		says(t, run.Result.Decode(new(string)), "no result")
		equal(t, len(run.FollowUps), 0)
		equal(t, z4test.RunHandler(t, handle, task{IsLastAttempt: true}).Outcome, test.last)
	}
}

// A typed task of Python is a task with a type, and a JSON object of its arguments.
func TestAMuxRunsATypedTaskOfPython(t *testing.T) {
	var mux z4.Mux
	z4.Register(&mux, func(_ context.Context, task *z4.Task[charge]) error {
		task.Logf("%d", task.Data.Cents)
		return nil
	})
	task := z4.Task[[]byte]{TaskInfo: z4.TaskInfo{Type: "charge"}, Data: []byte(`{"cents":5,"note":null}`)}
	equal(t, z4test.RunHandler(t, mux.Handle, task).Log, "5")
}
