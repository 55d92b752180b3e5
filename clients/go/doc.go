// Package z4 is the client for z4, the distributed database for tasks. It needs only the standard library.
//
// A [Queue] has the type of its payloads, and serves both sides:
//
//	client, err := z4.NewClient(z4.Config{}) // reads Z4_URL
//	mail := z4.NewQueue[Mail](client, "mail")
//
//	id, err := mail.Push(ctx, Mail{To: "ann@example.com"}, z4.Delay(time.Hour))
//
//	err = mail.Consume(ctx, func(ctx context.Context, task *z4.Task[Mail]) error {
//		return send(ctx, task.Data)
//	}, z4.Concurrency(8))
//
// If a handler returns nil, its task is done. After an error or a panic, the task is tried again later. [Retry],
// [Reject] and [Release] make errors that say more. A task can run twice, so make its work safe to repeat.
//
// # Payloads and results
//
// A []byte or a string is stored as it is, and anything else as JSON. There is no envelope, so programs in other
// languages can share a queue. A value arrives intact, or is refused: [Queue.Push] fails for what JSON would change,
// and a payload that doesn't fit its handler fails the attempt. In an `any`, an integer that a float64 would round is
// an [encoding/json.Number].
//
// # Errors
//
// Calls repeat themselves, at any host, as long as that is safe and there is time. What remains is an [*Error]. Use
// [errors.Is] with [ErrNotFound], [ErrTryAgain] and their relatives to learn what to do next.
//
// # Tests
//
// The package z4test runs a handler without a server, or starts a real server whose clock can be moved.
package z4
