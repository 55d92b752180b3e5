//! Message move tasks, which take messages out of a dead-letter queue. Each is a requeue of z4.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use z4_service::{Resource, Verb};
use z4_tasks::{QueueConfig, RequeueJob, RequeueState};
use z4_types::QueueName;

use super::Output;
use crate::context::Context;
use crate::error::{Error, ErrorShape, invalid};
use crate::input::Input;
use crate::names;
use crate::queue::is_fifo;

/// The highest rate that SQS accepts. Without one, a task moves messages as fast as it can.
const RATE_MAX: u32 = 500;

pub(super) async fn start(context: &Context<'_>, mut input: Input) -> Output {
    let rate = input.number("MaxNumberOfMessagesPerSecond", 1..=RATE_MAX)?;
    let (source, config) = find(context, "SourceArn", input.required("SourceArn")?).await?;

    let mut to = None;
    if let Some(arn) = input.optional::<String>("DestinationArn")?.filter(|arn| !arn.is_empty()) {
        let (destination, its_config) = find(context, "DestinationArn", arn).await?;
        if is_fifo(&destination, &its_config) != is_fifo(&source, &config) {
            return Err(invalid("DestinationArn", "It must be the same type of queue as the source"));
        }
        to = Some(destination);
    }

    // Somebody who sees only some queues may not see the one whose dead letters these are.
    let sees_all = context.call.session.allows(Verb::Change, Resource::Queues("*"));
    if sees_all && context.call.queues().dead_letter_sources(&source, "", 1).await?.queues.is_empty() {
        return Err(invalid("SourceArn", "Source queue must be configured as a Dead Letter Queue"));
    }

    let requeue = context.call.queues().start_requeue(&source, to, rate).await?;
    Ok(json!({ "TaskHandle": handle(&source, &requeue) }))
}

pub(super) async fn list(context: &Context<'_>, mut input: Input) -> Output {
    let limit = input.number("MaxResults", 1..=10)?.unwrap_or(1);
    let (source, config) = find(context, "SourceArn", input.required("SourceArn")?).await?;

    let entry = |requeue: &RequeueJob| {
        let (status, failure) = match &requeue.state {
            RequeueState::Running => ("RUNNING", None),
            RequeueState::Done => ("COMPLETED", None),
            RequeueState::Cancelled => ("CANCELLED", None),
            RequeueState::Failed(why) => ("FAILED", Some(why)),
        };
        json!({
            "TaskHandle": requeue.is_running().then(|| handle(&source, requeue)),
            "Status": status,
            "SourceArn": names::arn(context.region, &source),
            "DestinationArn": requeue.order.to.as_ref().map(|to| names::arn(context.region, to)),
            "MaxNumberOfMessagesPerSecond": requeue.order.per_second,
            "ApproximateNumberOfMessagesMoved": requeue.moved,
            "ApproximateNumberOfMessagesToMove": requeue.total,
            "FailureReason": failure,
            "StartedTimestamp": requeue.before.created_at().0,
        })
    };
    Ok(json!({ "Results": config.requeues.iter().rev().take(limit as usize).map(entry).collect::<Value>() }))
}

pub(super) async fn cancel(context: &Context<'_>, mut input: Input) -> Output {
    let (source, id) = read_handle(&input.required::<String>("TaskHandle")?)
        .ok_or_else(|| invalid("TaskHandle", "Use one from StartMessageMoveTask or ListMessageMoveTasks"))?;
    let requeue = context.call.queues().cancel_requeue(&source, id).await;
    let requeue = requeue.map_err(|failure| not_found("TaskHandle", failure.into()))?;
    Ok(json!({ "ApproximateNumberOfMessagesMoved": requeue.moved }))
}

async fn find(
    context: &Context<'_>,
    parameter: &str,
    arn: String,
) -> Result<(QueueName, QueueConfig), Error> {
    let name = names::from_arn(&arn).ok_or_else(|| invalid(parameter, "Must be the ARN of a queue"))?;
    let config = context.config(&name).await.map_err(|error| not_found(parameter, error))?;
    Ok((name, config))
}

/// These actions have another error for a missing queue.
fn not_found(parameter: &str, error: Error) -> Error {
    if error.shape != ErrorShape::QueueDoesNotExist {
        return error;
    }
    ErrorShape::ResourceNotFoundException.because(format!("The queue in {parameter} does not exist."))
}

fn handle(source: &QueueName, requeue: &RequeueJob) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(format!("{}:{source}", requeue.id))
}

fn read_handle(handle: &str) -> Option<(QueueName, u64)> {
    let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(handle).ok()?).ok()?;
    let (id, source) = text.split_once(':')?;
    Some((QueueName::new(source).ok()?, id.parse().ok()?))
}
