//! OpenTelemetry spans for pushes and handlers, named as its conventions for messaging say.
//!
//! A push has a producer span `send QUEUE`, whose context goes into the task. A handler runs inside a consumer span
//! `process QUEUE`, which is a child of that. The context is always written in the W3C format, whatever propagator the
//! program has, so that workers in other languages can read it.

use std::future::Future;

use opentelemetry::trace::{
    FutureExt as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags,
    TraceId, Tracer as _,
};
use opentelemetry::{Context, KeyValue, global};
use z4_types::limits::{METADATA_BYTES_MAX, METADATA_KEYS_MAX};

use super::{TRACE_PARENT, TRACE_STATE};
use crate::{Error, HandlerError, NewTask, Task};

/// The span of a push. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Sending(Context);

impl Sending {
    /// Starts the span, and writes its context into the tasks that have none.
    pub(crate) fn begin(queue: &str, tasks: &mut [NewTask]) -> Self {
        let count = KeyValue::new("messaging.batch.message_count", i64::try_from(tasks.len()).unwrap_or(0));
        let context = start("send", SpanKind::Producer, queue, count, &Context::current());
        let own = context.span().span_context().clone();
        if own.is_valid() {
            let parent = format!("00-{}-{}-{:02x}", own.trace_id(), own.span_id(), own.trace_flags());
            let state = own.trace_state().header();
            let bytes = TRACE_PARENT.len() + parent.len() + TRACE_STATE.len() + state.len();
            for task in tasks.iter_mut().filter(|task| takes_context(task, bytes)) {
                *task = std::mem::take(task).trace_context(&parent, &state);
            }
        }
        Self(context)
    }

    pub(crate) fn failed(&self, error: &Error) {
        self.0.span().set_status(Status::error(error.to_string()));
    }
}

/// Runs the handler inside its span.
pub(crate) async fn process<F, D>(task: Task, handler: &impl Fn(Task) -> F) -> F::Output
where
    F: Future<Output = Result<D, HandlerError>>,
{
    let parent =
        sender(&task).map_or_else(Context::new, |span| Context::new().with_remote_span_context(span));
    let id = KeyValue::new("messaging.message.id", task.id.to_string());
    let context = start("process", SpanKind::Consumer, &task.queue, id, &parent);
    let outcome = async { handler(task).await }.with_context(context.clone()).await;
    if let Err(error) = &outcome
        && *error != HandlerError::give_back()
    {
        context.span().set_status(Status::error(error.to_string()));
    }
    outcome
}

fn start(operation: &'static str, kind: SpanKind, queue: &str, more: KeyValue, parent: &Context) -> Context {
    let span = SpanBuilder::from_name(format!("{operation} {queue}")).with_kind(kind).with_attributes([
        KeyValue::new("messaging.system", "z4"),
        KeyValue::new("messaging.operation.type", operation),
        KeyValue::new("messaging.destination.name", queue.to_owned()),
        more,
    ]);
    parent.with_span(global::tracer("z4").build_with_context(span, parent))
}

/// Returns whether the task has no context yet, and room for one. Tracing must not make a push fail.
fn takes_context(NewTask(task): &NewTask, bytes: usize) -> bool {
    let used: usize = task.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    let has_room = task.metadata.len() + 2 <= METADATA_KEYS_MAX && used + bytes <= METADATA_BYTES_MAX;
    has_room && !task.metadata.contains_key(TRACE_PARENT)
}

/// Returns the span that has pushed the task, if the task names one in the right form.
fn sender(task: &Task) -> Option<SpanContext> {
    let mut parts = task.traceparent()?.split('-');
    let mut part = |length| parts.next().filter(|part| part.len() == length);
    part(2).filter(|version| *version != "ff")?;
    let (trace, span) = (TraceId::from_hex(part(32)?).ok()?, SpanId::from_hex(part(16)?).ok()?);
    let flags = TraceFlags::new(u8::from_str_radix(part(2)?, 16).ok()?);
    let state = task.tracestate().and_then(|state| state.parse().ok()).unwrap_or_default();
    Some(SpanContext::new(trace, span, flags, true, state)).filter(SpanContext::is_valid)
}

#[cfg(test)]
mod tests;
