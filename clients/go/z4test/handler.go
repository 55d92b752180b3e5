// Runs a handler without a server.

package z4test

import (
	"context"
	"testing"

	"z4"
	"z4/internal/testhook"
)

// Outcome says what would happen to a task after an attempt.
type Outcome string

// The outcomes.
const (
	Done     Outcome = "done"     // the handler has succeeded
	Retry    Outcome = "retry"    // the attempt has failed, and the task is tried again
	Dead     Outcome = "dead"     // it was rejected, its last attempt has failed, or its result cannot be stored
	Released Outcome = "released" // it was given back without a failure
)

// HandlerRun is what a handler has done in one attempt.
type HandlerRun struct {
	Outcome Outcome
	// Result is what the handler has given to SetResult. Decoding it fails unless the outcome is [Done].
	Result *z4.Result
	// Err says why the attempt has failed. It is nil if the outcome is [Done] or [Released].
	Err error
	// FollowUps has the tasks that would be created, so it is empty unless the outcome is [Done]. They have no ID.
	FollowUps []*z4.StoredTask
	// Progress is the handler's last report, and Log has its lines from Logf.
	Progress, Log string
}

// RunHandler runs one attempt of a task with the code of a real worker, but without a server. So the payload is encoded
// and decoded, and a panic is a failure. The test fails if the task could not be pushed.
//
//	run := z4test.RunHandler(t, Send, z4.Task[Mail]{Data: Mail{To: "ann"}, IsLastAttempt: true})
//
// For a [z4.Mux], pass its Handle method, and a Task[[]byte] with a Type. A handler that prepares follow-ups needs a
// client, but no server: [z4.NewClient] does not connect.
func RunHandler[T any](t testing.TB, handle func(context.Context, *z4.Task[T]) error, task z4.Task[T]) HandlerRun {
	t.Helper()
	untyped := z4.Task[any]{
		TaskInfo: task.TaskInfo, Data: task.Data, IsLastAttempt: task.IsLastAttempt, Token: task.Token,
	}
	run, err := testhook.RunHandler(t.Context(), z4.HandlerFunc[T](handle), untyped)
	if err != nil {
		t.Fatalf("z4test: %v", err)
	}

	return HandlerRun{
		Outcome: Outcome(run.Outcome), Result: run.Result.(*z4.Result), Err: run.Err,
		FollowUps: run.FollowUps.([]*z4.StoredTask), Progress: run.Progress, Log: run.Log,
	}
}
