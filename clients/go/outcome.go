// Turns whatever a handler returns into an outcome that the server accepts.

package z4

import (
	"errors"
	"fmt"
	"os/exec"
	"reflect"
	"regexp"
	"runtime/debug"
	"strings"
	"time"

	"z4/internal/wire"
)

// The server keeps so much. We send no more, so that an outcome always fits into a message.
const (
	textBytesMax   = 1 << 10
	logBytesMax    = 4 << 10
	traceBytesMax  = 8 << 10
	resultBytesMax = 64 << 10
	slowGroupMax   = 24 * time.Hour
)

// Retry returns an error for a handler: the attempt has failed, and the next one comes after this time, whatever the
// retry policy says.
func Retry(after time.Duration, err error) error {
	return &verdict{wire.Outcome{Verdict: wire.Nack, Delay: &after}, "retry", err}
}

// SlowGroup is like [Retry], and also holds back the other tasks of the same [Group], at most for a day. Use it after
// an HTTP status 429, for example.
func SlowGroup(after time.Duration, err error) error {
	pause := min(after, slowGroupMax)
	return &verdict{wire.Outcome{Verdict: wire.Nack, Delay: &after, SlowGroup: &pause}, "retry", err}
}

// Reject returns an error for a handler: the task would fail every time, so it is dead at once.
func Reject(err error) error {
	return &verdict{wire.Outcome{Verdict: wire.Nack, Dead: true}, "rejected", err}
}

// Release returns an error for a handler: give the task back, and deliver it again after this time. That is no failure.
func Release(after time.Duration) error {
	outcome := wire.Outcome{Verdict: wire.Release}
	if after > 0 {
		outcome.Delay = &after
	}
	return &verdict{outcome, "released", nil}
}

// verdict is an error that says what to do with the task. It may be wrapped.
type verdict struct {
	outcome wire.Outcome
	name    string // the text if there is no cause
	cause   error
}

func (v *verdict) Error() string {
	if v.cause == nil {
		return v.name
	}
	return v.cause.Error()
}

func (v *verdict) Unwrap() error { return v.cause }

func returned(err error) wire.Outcome {
	if err == nil {
		return wire.Outcome{Verdict: wire.Ack}
	}

	outcome := wire.Outcome{Verdict: wire.Nack}
	if chosen := new(verdict); errors.As(err, &chosen) {
		outcome = chosen.outcome
	}
	outcome.Reason = cut(err.Error(), textBytesMax)

	// Go's own errors have no stack. Libraries that add one print it for %+v.
	if detailed := fmt.Formatter(nil); errors.As(err, &detailed) {
		outcome.StackTrace = cutMiddle(fmt.Sprintf("%+v", detailed), traceBytesMax)
	}
	return outcome
}

// explainTypedNil replaces a nil pointer inside an error. It stays a failure, as it is everywhere else in Go.
func explainTypedNil(err error) error {
	if value := reflect.ValueOf(err); value.Kind() == reflect.Pointer && value.IsNil() {
		return fmt.Errorf("the handler returned a nil pointer of the type %T as its error; return a plain nil", err)
	}
	return err
}

// terminated matches the text of an [exec.ExitError] after SIGTERM or SIGINT. A shell reports them as 143 and 130.
var terminated = regexp.MustCompile(`signal: (terminated|interrupt)\b|exit status (143|130)\b`)

// isFromTerminatedChild reports whether an error says that SIGTERM or SIGINT has ended a child process. A terminal or a
// service manager sends these to a worker and all its children at once. So if the worker is stopping too, the task is
// not at fault.
func isFromTerminatedChild(err error) bool {
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		err = exit
	}
	// An error that was formatted with %v has kept only its text.
	return err != nil && terminated.MatchString(err.Error())
}

// panicked must be called while the stack of the panic still exists.
func panicked(value any) wire.Outcome {
	reason := cut(fmt.Sprint("panic: ", value), textBytesMax)
	if value == nil {
		reason = "the handler has called runtime.Goexit"
	}

	// z4 shows the innermost frame as the place of the failure, so those that recover must go.
	stack := string(debug.Stack())
	stack = stack[max(strings.Index(stack, "\npanic("), strings.Index(stack, "\nruntime.Goexit("), 0):]

	trace := cutMiddle(reason+"\n"+stack, traceBytesMax)
	return wire.Outcome{Verdict: wire.Nack, Reason: reason, StackTrace: trace}
}

// overdue replaces an outcome that came after the time limit. The reason begins like the host's own.
func overdue(late wire.Outcome) wire.Outcome {
	reason := "time limit reached"
	if late.Reason != "" {
		reason = cut(reason+": "+late.Reason, textBytesMax)
	}
	return wire.Outcome{Verdict: wire.Nack, Reason: reason, StackTrace: late.StackTrace}
}

// badResult makes a task dead. Its work is done and must not run again, but somebody may be waiting for the result.
func badResult(err error) wire.Outcome {
	reason := fmt.Sprintf("the handler succeeded, but its result cannot be stored: %.300v. "+
		"Do not redrive this task unless it may run twice", err)
	return wire.Outcome{Verdict: wire.Nack, Reason: reason, Dead: true}
}
