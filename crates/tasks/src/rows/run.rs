//! What is known about the run of a leased task. `apply/no_report.rs` decides by it whether the task has failed.

/// See the documentation of the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunFlags {
    /// Its consumer may not have begun it.
    Held,
    /// It has begun, and other tasks may run beside it. Without a time limit, this is noted only after `Alone`.
    Begun,
    /// It is the only task that runs in its process.
    Alone,
    /// Its consumer is not managed, and tells us nothing.
    Unmanaged,
}
