// The names that some options had in 0.2.0.

package z4

// Backoff sets the retry policy.
//
// Deprecated: Use [WithRetry].
func Backoff(policy RetryPolicy) PushOption { return WithRetry(policy) }

// IfKeyTaken sets the key policy.
//
// Deprecated: Use [WithKeyPolicy].
func IfKeyTaken(policy KeyPolicy) PushOption { return WithKeyPolicy(policy) }

// InBatch adds the task to a batch.
//
// Deprecated: Use [WithBatch].
func InBatch(id string) PushOption { return WithBatch(id) }

// WaitOnFailure lets the task wait while one of the tasks in [After] is dead.
//
// Deprecated: Use [OnFailure] with [FailureWait].
func WaitOnFailure() PushOption { return OnFailure(FailureWait) }

// RunOnFailure delivers the task even if one of the tasks in [After] has failed.
//
// Deprecated: Use [OnFailure] with [FailureRun].
func RunOnFailure() PushOption { return OnFailure(FailureRun) }
