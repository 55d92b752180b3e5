// Package testhook lets the package z4test use the worker of the package z4, without adding to the public API.
//
// It can't import z4, which imports it. So the types of z4 appear here as `any`.
package testhook

import "context"

// Run is what one attempt has done.
type Run struct {
	Outcome       string
	Result        any // a *z4.Result
	Err           error
	FollowUps     any // a []*z4.StoredTask
	Progress, Log string
}

// RunHandler runs a z4.Handler once without a server. The task is a z4.Task[any], and the error says why it could not
// be pushed. The package z4 sets this variable.
var RunHandler func(ctx context.Context, handler, task any) (Run, error)
