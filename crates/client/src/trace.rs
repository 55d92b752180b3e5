//! Traces across a queue. A task carries its W3C trace context in the metadata `traceparent` and `tracestate`.
//!
//! With the cargo feature `opentelemetry`, the client does this by itself, with the program's global tracer provider:
//! see `spans.rs`. Without it, the two functions here cost nothing, and a program can set and read the context by hand.

#[cfg(any(test, feature = "opentelemetry"))]
mod spans;

use z4_types::labels::{TRACE_PARENT, TRACE_STATE};

use crate::{NewTask, Task};
#[cfg(not(any(test, feature = "opentelemetry")))]
pub(crate) use no_spans::{Sending, process};
#[cfg(any(test, feature = "opentelemetry"))]
pub(crate) use spans::{Sending, process};

impl NewTask {
    /// Sets the W3C trace context, as in the HTTP headers of the same names. `tracestate` can be empty. The feature
    /// `opentelemetry` does not replace a context that was set this way.
    #[must_use]
    pub fn trace_context(self, traceparent: &str, tracestate: &str) -> Self {
        let task = self.metadata(TRACE_PARENT, traceparent);
        if tracestate.is_empty() { task } else { task.metadata(TRACE_STATE, tracestate) }
    }
}

impl Task {
    /// Returns the W3C `traceparent` of the push that has created the task.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        self.metadata.get(TRACE_PARENT).map(String::as_str)
    }

    /// Returns the W3C `tracestate` of the push that has created the task.
    #[must_use]
    pub fn tracestate(&self) -> Option<&str> {
        self.metadata.get(TRACE_STATE).map(String::as_str)
    }
}

#[cfg(not(any(test, feature = "opentelemetry")))]
mod no_spans {
    use crate::{Error, NewTask, Task};

    #[derive(Debug)]
    pub(crate) struct Sending;

    impl Sending {
        pub(crate) fn begin(_queue: &str, _tasks: &mut [NewTask]) -> Self {
            Self
        }

        pub(crate) fn failed(&self, _error: &Error) {}
    }

    pub(crate) fn process<F>(task: Task, handler: &impl Fn(Task) -> F) -> F {
        handler(task)
    }
}
