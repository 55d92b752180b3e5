//! Lease tasks by one call. To the shard, this is a consumer that exists as long as the call.
//!
//! It gets one delivery, with all tasks that are due and for which the caller has room. Tasks that do not fit into the
//! answer are given back as if they had not been leased. So are those that arrive when the caller is gone.
//!
//! # Caveats
//! - A call that does not wait first checks whether anything is due. If so, it gives the delivery a moment. If other
//!   consumers are faster, it returns nothing, as it would have done a moment later.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use z4_grpc::{Call, Destination};
use z4_host::Terms;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::limits::LEASE_TASKS_MAX;
use z4_types::{BucketId, QueueName};

use crate::arrivals::{Arrivals, MESSAGE_BYTES_TARGET, Unused, arrivals};
use crate::consumers::Consumers;
use crate::convert::{consumer_name, duration, lease_wish, pb_duration, queue_name};
use crate::messages;
use crate::moves::wait_left;

/// How long a call can wait for the first task.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a call that asks not to wait still waits for tasks that are just being leased. This is enough for a
/// few commits.
const NO_WAIT: Duration = Duration::from_millis(250);
/// How many bytes of tasks an answer has if the caller does not say. Even with one task more, that is less than
/// the 4 MiB that gRPC clients accept by default.
const BYTES_DEFAULT: u64 = MESSAGE_BYTES_TARGET as u64;
/// How many bytes of tasks a caller can ask for.
const BYTES_MAX: u64 = 16 << 20;

pub(super) async fn lease(
    call: Call<'_>,
    consumers: &Consumers,
    mut request: v1::LeaseTasksRequest,
    began: Instant,
) -> Result<v1::LeaseTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let asked = request.wait.map(|span| duration(span, "wait")).transpose()?;
    let left = asked.map(|asked| wait_left(asked, WAIT_MAX, began));
    request.wait = left.map(pb_duration);
    let wait = left.map_or(Duration::ZERO, |span| Duration::from_millis(span.0));
    let _waiting = if wait.is_zero() { None } else { Some(call.wait()?) };
    let bucket = Destination::Buckets(BucketId::of(&queue));
    call.serve(bucket, request, |request| here(call, consumers, queue, request, wait)).await
}

async fn here(
    call: Call<'_>,
    consumers: &Consumers,
    queue: QueueName,
    request: v1::LeaseTasksRequest,
    wait: Duration,
) -> Result<v1::LeaseTasksResponse, Failure> {
    let door = call.door;
    consumer_name(&request.consumer, "consumer")?;
    let lease = lease_wish(request.lease_duration, "lease_duration")?;
    if request.max_tasks > LEASE_TASKS_MAX {
        let what = format_args!("{} is over the limit of {LEASE_TASKS_MAX}", request.max_tasks);
        return Err(Failure::invalid("max_tasks", reason::FIELD_INVALID, what));
    }
    let bytes = if request.max_bytes == 0 { BYTES_DEFAULT } else { request.max_bytes.min(BYTES_MAX) };
    if door.is_stopping() {
        return Err(z4_grpc::draining());
    }

    let (sink, mut arrived) = arrivals(door.clone(), Arc::new(Unused::default()));
    let name = consumers.name(request.consumer);
    let consumer = door
        .handle()
        .consume(queue.clone(), name, lease, Terms { once: true, ..Terms::default() }, Box::new(sink))
        .map_err(|error| door.failure(&error))?;
    consumer.credit(request.max_tasks.max(1), bytes);
    let waited = if wait.is_zero() {
        match call.read(door.handle().has_due(queue)).await {
            Ok(true) => first(call, &mut arrived, NO_WAIT).await,
            other => other.map(drop),
        }
    } else {
        first(call, &mut arrived, wait).await
    };
    // The credit is for payloads, but metadata needs room as well. What does not fit is given back.
    let tasks = arrived.take(usize::try_from(bytes).unwrap_or(usize::MAX));
    // The consumer is closed before `arrived` is dropped, so that nothing more is leased for it.
    drop(consumer);
    // Tasks that were leased just before their bucket or its leader changed are still valid.
    if tasks.is_empty() {
        waited?;
    }
    Ok(v1::LeaseTasksResponse {
        tasks: tasks.into_iter().map(messages::leased_task).collect(),
        forwarded_to: String::new(),
    })
}

/// Waits for the first delivery, for at most `wait`.
async fn first(call: Call<'_>, arrived: &mut Arrivals, wait: Duration) -> Result<(), Failure> {
    tokio::select! {
        biased;
        some = arrived.some() => some.unwrap_or(Ok(())).map_err(|why| call.door.failure(&why)),
        () = call.door.stopping() => Ok(()),
        () = tokio::time::sleep_until(call.deadline.within(wait)) => Ok(()),
    }
}
