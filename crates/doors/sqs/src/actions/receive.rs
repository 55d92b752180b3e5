//! ReceiveMessage: leases tasks, and shows them as messages.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use z4_service::{Delivery, LeaseRequest};
use z4_tasks::command::{LeaseVerdict, Settlement};
use z4_types::limits::LEASE_MS_MIN;
use z4_types::{ClusterVersion, DurationMs, Millis, QueueName, TaskId, labels};

use super::Output;
use super::send::sequence_number;
use crate::attributes::{VISIBILITY_MAX, WAIT_MAX};
use crate::context::Context;
use crate::error::{Error, invalid};
use crate::input::Input;
use crate::message::{self, Attribute, Attributes, md5};
use crate::names;
use crate::queue::Queue;
use crate::receipt::ReceiptHandle;
use crate::wire::{is_allowed, unless_empty};

/// How old the settings may be with which a long poll begins. A large fleet of idle workers then causes few reads.
const STALE_MAX: std::time::Duration = std::time::Duration::from_secs(1);
/// Polls from this length on end on a tick. Waking the threads for each one alone would cost more than answering it.
const ALIGNED_FROM: std::time::Duration = std::time::Duration::from_secs(10);
const TICK_MS: u64 = 250;
/// How many attributes a receive can ask for by name.
const NAMES_MAX: usize = 200;
const FIRST_RECEIVE: &str = "ApproximateFirstReceiveTimestamp";
/// The attribute of a message whose task has a payload that SQS cannot carry.
const ENCODING_ATTRIBUTE: &str = "z4.encoding";

/// How a receive shows its tasks.
struct Receive<'a> {
    context: &'a Context<'a>,
    name: QueueName,
    queue: Queue,
    system_names: Vec<String>,
    attribute_names: Vec<String>,
}

pub(super) async fn receive(context: &Context<'_>, mut input: Input) -> Output {
    let name = context.queue_name(&mut input)?;
    let tasks = input.number("MaxNumberOfMessages", 1..=10)?.unwrap_or(1);
    let wait = input.number("WaitTimeSeconds", 0..=WAIT_MAX)?;
    let visibility = input.number("VisibilityTimeout", 0..=VISIBILITY_MAX)?;
    let visibility =
        visibility.map(|seconds| DurationMs::from_secs(seconds.into()).max(DurationMs(LEASE_MS_MIN)));
    input.id("ReceiveRequestAttemptId")?;

    let attribute_names: Vec<String> = input.or_empty("MessageAttributeNames")?;
    let system_names: Vec<String> =
        [input.or_empty::<Vec<_>>("AttributeNames")?, input.or_empty("MessageSystemAttributeNames")?]
            .concat();
    if attribute_names.len() + system_names.len() > NAMES_MAX {
        return Err(invalid("MessageAttributeNames", format_args!("Give at most {NAMES_MAX} names, or All")));
    }
    // Unknown parameters must not keep their memory for the whole wait.
    drop(input);

    let wait = |queue: &Queue| std::time::Duration::from_secs(wait.unwrap_or(queue.wait_seconds).into());
    let queue = match context.cache.get(&name) {
        Some(queue) if wait(&queue) > STALE_MAX && queue.read_at.elapsed() < STALE_MAX => queue,
        _ => Box::pin(context.fresh_queue(&name)).await?,
    };
    // This flag would give runs to the consumers of a standard queue if that were serial, or on an older cluster.
    let has_visibility_timeouts =
        !queue.is_serial && context.call.service().handle().registry().has_version(ClusterVersion::THIRD);
    let lease = LeaseRequest {
        consumer: format!("sqs@{}", context.client),
        duration: visibility.unwrap_or(DurationMs(0)),
        tasks,
        wait: aligned(wait(&queue), context.call.service().handle().wall()),
        in_runs: queue.is_fifo || has_visibility_timeouts,
        ..LeaseRequest::new(name.clone())
    };
    let tasks = context.call.tasks().lease(lease).await?;
    if tasks.is_empty() {
        return Ok(json!({}));
    }

    let receive = Receive { context, name, queue, system_names, attribute_names };
    Ok(
        json!({ "Messages": Box::pin(receive.messages(&tasks, visibility.unwrap_or(queue.visibility))).await }),
    )
}

/// Extends a long wait to the next tick.
fn aligned(wait: std::time::Duration, now: Millis) -> std::time::Duration {
    let extra_ms = if wait < ALIGNED_FROM { 0 } else { now.0.next_multiple_of(TICK_MS) - now.0 };
    wait + std::time::Duration::from_millis(extra_ms)
}

impl Receive<'_> {
    /// The tasks are leased now, so nothing may fail from here on.
    async fn messages(&self, tasks: &[Delivery], visibility: DurationMs) -> Vec<Value> {
        let first_receives = self.first_receives(tasks).await.unwrap_or_default();

        // The shortest lease stands for a visibility timeout of zero.
        if visibility.0 == LEASE_MS_MIN {
            let end = |task: &Delivery| {
                Settlement::new(task.pick.id, task.pick.token, LeaseVerdict::Withhold { span: DurationMs(0) })
            };
            drop(self.context.call.tasks().settle(tasks.iter().map(end).collect()).await);
        }

        let first_receive =
            |task: &Delivery| first_receives.get(&task.pick.id).copied().unwrap_or(task.until - visibility);
        tasks.iter().map(|task| self.message(task, first_receive(task))).collect()
    }

    async fn first_receives(&self, tasks: &[Delivery]) -> Result<BTreeMap<TaskId, Millis>, Error> {
        let repeated =
            Vec::from_iter(tasks.iter().filter(|task| task.pick.deliveries > 1).map(|task| task.pick.id));
        if repeated.is_empty() || !self.wants(FIRST_RECEIVE) {
            return Ok(BTreeMap::new());
        }
        Ok(self.context.call.tasks().first_deliveries(&self.name, repeated).await?)
    }

    fn wants(&self, name: &str) -> bool {
        self.system_names.iter().any(|wanted| wanted == "All" || wanted == name)
    }

    fn message(&self, task: &Delivery, first_receive: Millis) -> Value {
        let mut attributes = Attributes::from_labels(&task.body.metadata.to_vec());
        attributes.select(&self.attribute_names);

        // A task from another door can be empty or binary, and must not block its queue.
        let payload = &task.body.payload;
        let body = match std::str::from_utf8(payload) {
            Ok(text) if !text.is_empty() && text.chars().all(is_allowed) => text.to_owned(),
            _ => {
                attributes.0.insert(
                    ENCODING_ATTRIBUTE.into(),
                    Attribute::new("String", "base64").expect("it is valid"),
                );
                if payload.is_empty() { "=".into() } else { BASE64_STANDARD.encode(payload) }
            }
        };

        let receipt =
            ReceiptHandle { is_fifo: self.queue.is_fifo, task: task.pick.id, token: task.pick.token };
        json!({
            "MessageId": z4_types::uuid(first_id(task).0),
            "ReceiptHandle": receipt.handle(&self.name),
            "MD5OfBody": md5(body.as_bytes()),
            "Body": body,
            "Attributes": unless_empty(self.system_attributes(task, first_receive)),
            "MD5OfMessageAttributes": attributes.md5(),
            "MessageAttributes": unless_empty(attributes.to_json()),
        })
    }

    fn system_attributes(&self, task: &Delivery, first_receive: Millis) -> Value {
        let label = |name| task.body.metadata.get(name);
        let source = labels::origin(&task.body.metadata.to_vec());
        let earlier = label(labels::DEAD_DELIVERIES).and_then(|count| count.parse().ok()).unwrap_or(0);
        let all = [
            (FIRST_RECEIVE, Some(first_receive.0.to_string())),
            ("ApproximateReceiveCount", Some(task.pick.deliveries.saturating_add(earlier).to_string())),
            (message::TRACE_ATTRIBUTE, label(message::TRACE_LABEL).map(str::to_owned)),
            ("DeadLetterQueueSourceArn", source.map(|queue| names::arn(self.context.region, &queue))),
            ("MessageDeduplicationId", label(message::DEDUPLICATION_LABEL).map(str::to_owned)),
            ("MessageGroupId", task.body.group.as_deref().map(str::to_owned)),
            ("SenderId", Some(label(message::SENDER_LABEL).unwrap_or(names::ACCOUNT).to_owned())),
            ("SentTimestamp", Some(first_id(task).created_at().0.to_string())),
            ("SequenceNumber", self.queue.is_fifo.then(|| sequence_number(task.pick.id))),
        ];
        all.into_iter()
            .filter(|(name, _)| self.wants(name))
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

/// A dead letter is a new task, but the same message.
fn first_id(task: &Delivery) -> TaskId {
    task.body.metadata.get(labels::DEAD_TASK).and_then(|id| id.parse().ok()).unwrap_or(task.pick.id)
}
