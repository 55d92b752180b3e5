// The options of a new task. The server checks their values, so that its limits are written down only once.
//
// They have the same names as in the other clients. Where a type or function has that name, they begin with With.

package z4

import (
	"maps"
	"math"
	"time"
)

// A PushOption sets something about a new task. Without it, the queue's setting applies. Later options count.
type PushOption struct {
	field string
	value any
}

func (option PushOption) isRequestID() bool { return option.field == "requestId" && option.value != "" }

// Type says what kind of work the task is, for statistics and for a [Mux]. A [Typed] payload needs no such option.
func Type(name string) PushOption { return PushOption{"type", name} }

// Delay delivers the task after this time, by the server's clock. A negative time means now.
func Delay(delay time.Duration) PushOption { return PushOption{"delay", seconds(max(delay, 0))} }

// DeliverAt delivers the task at this time or later. It cannot be combined with [Delay].
func DeliverAt(at time.Time) PushOption { return PushOption{"deliverAt", at.UTC()} }

// Priority puts tasks with lower numbers first. The default is 128.
func Priority(priority uint8) PushOption { return PushOption{"priority", priority} }

// MaxAttempts says after how many failures the task is dead. The default is 20.
func MaxAttempts(attempts int) PushOption { return PushOption{"maxAttempts", attempts} }

// TTL lets the task expire if it has not ended this long after its creation.
func TTL(ttl time.Duration) PushOption { return PushOption{"ttl", seconds(ttl)} }

// TimeLimit fails an attempt that takes longer, and cancels its context.
func TimeLimit(limit time.Duration) PushOption { return PushOption{"timeLimit", seconds(limit)} }

// Keep keeps the task and its result for this long after it has ended.
func Keep(keep time.Duration) PushOption { return PushOption{"keep", seconds(keep)} }

// Group names a tenant or customer. The groups of a queue take turns, and can have limits of their own.
func Group(name string) PushOption { return PushOption{"group", name} }

// Metadata sets the labels of the task, by which you can find it: at most 64 pairs and 16 KiB.
func Metadata(labels map[string]string) PushOption { return PushOption{"metadata", maps.Clone(labels)} }

// After holds the task back until these tasks have ended. If one of them fails, it is cancelled, unless you
// also give [OnFailure].
func After(ids ...string) PushOption { return PushOption{"after", append([]string{}, ids...)} }

// OnFailure says what happens to the task if one of the tasks in [After] fails. The default is [FailureCancel].
func OnFailure(policy FailurePolicy) PushOption {
	return PushOption{"onFailure", longName("ON_FAILURE_", policy)}
}

// FailurePolicy says what happens to a task if one that it waits for fails.
type FailurePolicy string

// The failure policies.
const (
	FailureCancel FailurePolicy = "cancel" // cancel it
	FailureWait   FailurePolicy = "wait"   // let it wait while the other task is dead, so that a redrive repairs both
	FailureRun    FailurePolicy = "run"    // deliver it anyway
)

// WithBatch adds the task to the batch with this id. An empty id means none.
func WithBatch(id string) PushOption { return PushOption{batchLabel, id} }

// RequestID makes it safe to repeat a push for ten minutes. The client's own retries are always safe.
func RequestID(id string) PushOption { return PushOption{"requestId", id} }

// Key names the task within its queue. Only one open task can have a key; see [WithKeyPolicy].
func Key(key string) PushOption { return PushOption{"key", key} }

// KeyWindow says how long the key stays taken after the task has ended.
func KeyWindow(window time.Duration) PushOption { return PushOption{"keyWindow", seconds(window)} }

// KeyMaxWait limits how long [KeyDebounce] postpones a task.
func KeyMaxWait(wait time.Duration) PushOption { return PushOption{"keyMaxWait", seconds(wait)} }

// WithKeyPolicy sets the key policy. The default is [KeyFail].
func WithKeyPolicy(policy KeyPolicy) PushOption {
	return PushOption{"keyPolicy", longName("KEY_POLICY_", policy)}
}

// KeyPolicy says what a push does if an open task has its key.
type KeyPolicy string

// The key policies.
const (
	KeyFail     KeyPolicy = "fail"     // fail with ErrAlreadyExists
	KeyKeep     KeyPolicy = "keep"     // return the id of the open task
	KeyReplace  KeyPolicy = "replace"  // cancel the open task
	KeyDebounce KeyPolicy = "debounce" // give the new payload to the waiting task, and postpone it
	KeyCoalesce KeyPolicy = "coalesce" // let at most one task run, and one wait
)

// RetryPolicy says how long to wait after each failure. A zero field means its default.
type RetryPolicy struct {
	InitialDelay time.Duration // after the first failure; a second by default, and none if -1
	MaxDelay     time.Duration // an hour by default, and none if -1
	Multiplier   float64       // 1 to 100; 2 by default
	Jitter       float64       // the random part, up to 1; 0.2 by default, and none if negative
}

// noDelay stands for a delay of zero in a RetryPolicy, where zero means the default.
const noDelay time.Duration = -1

// WithRetry sets the retry policy.
func WithRetry(policy RetryPolicy) PushOption { return PushOption{"retry", policy.toAPI()} }

func (policy RetryPolicy) toAPI() object {
	fields := object{}
	setDelay := func(name string, delay time.Duration) {
		if delay == noDelay {
			fields[name] = seconds(0)
		} else {
			setNonZero(fields, name, seconds(delay))
		}
	}

	setDelay("initialDelay", policy.InitialDelay)
	setDelay("maxDelay", policy.MaxDelay)
	setNonZero(fields, "multiplierPercent", math.Round(policy.Multiplier*100))
	if policy.Jitter != 0 {
		fields["jitterPercent"] = math.Round(max(policy.Jitter, 0) * 100)
	}
	return fields
}
