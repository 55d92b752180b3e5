//! PurgeQueue and DeleteQueue. Both answer only when they are done.
//!
//! z4 deletes only an empty queue, and a busy one is never empty. So it is first closed to senders, by a label.

use serde_json::Value;
use z4_service::{Resource, RetryBackoff, Verb};
use z4_types::{ErrorKind, Failure, QueueName, TaskStates, reason};

use super::Output;
use crate::attributes::{self, StringMap};
use crate::context::Context;
use crate::error::{Error, ErrorShape};
use crate::input::Input;
use crate::queue::DELETING;

/// How often a queue is purged before we give up, because something fills it through another door.
const PURGES_MAX: usize = 5;

pub(super) async fn purge(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    remove_tasks(context, &name, TaskStates::OPEN).await.map(|()| Value::Null)
}

pub(super) async fn delete(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    for verb in [Verb::Configure, Verb::Change] {
        context.call.session.authorize(verb, Resource::Queue(name.as_str()))?;
    }

    // Whatever would refuse the delete must be found before the messages are gone.
    let stats = context.call.queues().counts_for_use(&name).await?.stats;
    // The purge would also remove dead letters that are on their way, but no other outgoing tasks.
    let is_in_use = stats.batches > 0 || stats.awaited > 0 || stats.outgoing > stats.moving;
    if is_in_use || context.call.schedules().exist_in(&name).await? {
        let what = "The queue has z4 schedules, batches, dependencies or undelivered follow-ups, so nothing was \
                    deleted. Use `z4t queue delete`.";
        return Err(ErrorShape::UnsupportedOperation.because(what));
    }

    // On a full disk the label is refused, and a delete is needed most.
    drop(mark(context, &name, context.now().0.to_string()).await);
    let deleted = empty_and_delete(context, &name).await;
    context.cache.remove(&name);
    if deleted.as_ref().is_err_and(|error| !error.shape.will_pass()) {
        drop(mark(context, &name, String::new()).await);
    }
    deleted.map(|()| Value::Null)
}

async fn mark(context: &Context<'_>, name: &QueueName, since: String) -> Result<(), Error> {
    let mark = StringMap::from([(DELETING.into(), since)]);
    context.change(name, |_, patch| attributes::store(&mark, patch)).await
}

async fn empty_and_delete(context: &Context<'_>, name: &QueueName) -> Result<(), Error> {
    let mut pauses = RetryBackoff::default();
    let mut purges = 0;
    loop {
        remove_tasks(context, name, TaskStates::ALL).await?;
        purges += 1;
        match context.call.queues().delete(name, None).await {
            Err(failure) if failure.kind == ErrorKind::Conflict && purges < PURGES_MAX => {
                context.call.pause(&mut pauses, failure).await?
            }
            deleted => return Ok(deleted?),
        }
    }
}

async fn remove_tasks(context: &Context<'_>, name: &QueueName, states: TaskStates) -> Result<(), Error> {
    let mut token = String::new();
    loop {
        token = context.call.queues().purge(name.clone(), states, &token).await?.next_page_token;
        if token.is_empty() {
            return Ok(());
        }

        let what =
            "The queue is large, and only some of its messages have been deleted so far. Repeat the call.";
        context
            .call
            .pause(
                &mut RetryBackoff::default(),
                Failure::new(ErrorKind::Unavailable, reason::OVERLOADED, what),
            )
            .await?;
    }
}
