//! The page `/metrics`, written so that an alert can trust it.
//!
//! Names begin with `z4_` and end with the unit. Each help text ends with how to combine the values of all hosts
//! ([`z4_service::GaugeAggregation`]). No label has an unlimited number of values.
//!
//! | file | has | reported by |
//! |---|---|---|
//! | `alerts.rs` | what is wrong | the leader for a queue, and otherwise every host that knows |
//! | `queues.rs` | what is in each queue now | the leader of its shard |
//! | `tasks.rs` | what has happened to tasks and schedules | the host that was the leader then |
//! | `types.rs` | how attempts have ended, by queue and type | the same |
//! | `cluster.rs` | the health of hosts and shards | every host, for all |
//! | `host.rs` | calls, disk, memory, clock and certificates | every host, for itself |
//!
//! # Not here
//! - The alerts and the Grafana dashboard that use these names: `deploy/`. `cargo xtask e2e monitoring` checks that
//!   they fit.

mod alerts;
mod cluster;
mod host;
mod queues;
mod tasks;
mod types;

use std::time::Duration;

use z4_service::{MetricReading, Resource, Session, Verb};
use z4_types::{ErrorKind, Failure, QueueName, reason};

use crate::text::Page;

/// The label for all queues together that have none of their own.
const OTHER: &str = "_other";

/// Returns the page with all metrics. `more` are those of other doors.
///
/// # Errors
/// If the caller lacks the verb `monitor`, or the replicas do not answer within `timeout`.
pub(crate) async fn metrics(
    session: &Session,
    timeout: Duration,
    more: impl Future<Output = Vec<MetricReading>>,
) -> Result<String, Failure> {
    let (service, handle) = (session.service(), session.call().cluster().inspect()?);
    let read =
        async { Ok::<_, Failure>((session.call().cluster().surveys().await?, handle.replicas().await?)) };
    // The page matters most when the host hangs, so it then has all that is known without the replicas.
    let read = handle.unless_driver_hangs(read);
    let silent =
        |_| Failure::new(ErrorKind::Unavailable, reason::DEADLINE_EXCEEDED, "the replicas do not answer");
    let (surveys, replicas) = tokio::time::timeout(timeout, read).await.map_err(silent)??;
    let more = handle.unless_driver_hangs(async { Ok::<_, Failure>(more.await) }).await?;

    // A queue that is really called `_other` would repeat a sample, and Prometheus would drop one of the two.
    let may_name = |queue: &QueueName| {
        queue.as_str() != OTHER && session.allows(Verb::Read, Resource::Queue(queue.as_str()))
    };
    let mut page = Page::default();
    let counted = tasks::by_queue(&mut page, service.task_metrics(), &may_name);
    tasks::of_all_queues(&mut page, service);
    types::attempts(&mut page, service.task_metrics(), &may_name);
    queues::gauges(&mut page, handle, &surveys, &counted, &may_name);
    alerts::gauge(&mut page, session.call().alerts().local(&surveys)?, &may_name);
    cluster::health(&mut page, handle);
    cluster::raft(&mut page, &replicas);
    host::process(&mut page, session);
    host::progress(&mut page, handle);
    host::storage(&mut page, handle);
    host::disk(&mut page, handle);
    host::clocks(&mut page, handle);
    host::security(&mut page, service);
    for reading in more {
        page.single(reading.metric, reading.value);
    }
    Ok(page.finish())
}
