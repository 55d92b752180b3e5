// What a worker reports for a run that has passed its time limit before the host has said so.

package z4

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"testing"
	"time"

	"z4/internal/wire"
)

// overdueOutcome runs a handler whose deadline has passed, on a worker that has no host.
func overdueOutcome(t *testing.T, handle HandlerFunc[[]byte]) *wire.Outcome {
	client := &Client{config: Config{Logger: slog.New(slog.DiscardHandler)}}
	consumer, err := newConsumer(t.Context(), client, Queues("test"), handle, nil)
	if err != nil {
		t.Fatal(err)
	}
	worker := newWorker(nil, client.config.Logger)
	defer worker.cancel()
	worker.add(consumer)

	worker.obey(&wire.Reply{Begin: []*wire.Begin{{Handler: consumer.Number, TimeLimit: time.Nanosecond}}})
	worker.await(consumer, math.MaxInt64, func() bool { return consumer.running == 0 })
	return worker.runs[0].outcome
}

func TestEveryOutcomeAfterTheDeadlineIsATimeLimitFailure(t *testing.T) {
	for want, err := range map[string]error{
		"time limit reached":           nil,
		"time limit reached: released": Release(time.Hour),
		"time limit reached: busy":     Retry(time.Hour, errors.New("busy")),
		"time limit reached: slow":     Reject(errors.New("slow")),
	} {
		outcome := overdueOutcome(t, func(context.Context, *Task[[]byte]) error { return err })
		if outcome.Verdict != wire.Nack || outcome.Reason != want || outcome.Dead || outcome.Delay != nil {
			t.Errorf("got %+v, want the failure %q", outcome, want)
		}
	}
}

func TestGivingUpWhenTheContextEndsIsNotASuccess(t *testing.T) {
	outcome := overdueOutcome(t, func(ctx context.Context, _ *Task[[]byte]) error {
		<-ctx.Done()
		if cause := context.Cause(ctx); cause != ErrTimeLimit {
			t.Errorf("got the cause %v", cause)
		}
		return nil
	})
	if outcome.Verdict != wire.Nack {
		t.Errorf("got %+v", outcome)
	}
}
