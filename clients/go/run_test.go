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

func TestASuccessAfterTheDeadlineIsAnAck(t *testing.T) {
	outcome := overdueOutcome(t, func(context.Context, *Task[[]byte]) error { return nil })
	if outcome.Verdict != wire.Ack {
		t.Errorf("got %+v", outcome)
	}
}

func TestAFailureAfterTheDeadlineNamesTheTimeLimit(t *testing.T) {
	outcome := overdueOutcome(t, func(context.Context, *Task[[]byte]) error { return Reject(errors.New("slow")) })
	if outcome.Reason != "time limit reached: slow" || !outcome.Dead {
		t.Errorf("got %+v", outcome)
	}
}
