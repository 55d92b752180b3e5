//! What the service knows of webhooks. `z4-webhooks` implements it, so that HTTP stays out of this crate (ADR-0066).

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use z4_host::JobMonitor;
use z4_tasks::QueueSettings;
use z4_tasks::command::SetQueue;
use z4_types::{Failure, QueueName};

/// Posts the tasks of queues to URLs.
pub trait WebhookBackend: Send + Sync {
    /// Checks a change of a queue that has the settings `before`, and seals the secrets in it. Returns the secret for
    /// signatures if it has made one. `payer` is the caller, unless it is an admin of the cluster.
    fn prepare<'a>(
        &'a self,
        before: &'a QueueSettings,
        set: &'a mut SetQueue,
        payer: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<String>, Failure>>;

    /// Works on a queue. When `stop` ends, it takes no more tasks, and finishes those that it has.
    fn run(
        self: Arc<Self>,
        queue: QueueName,
        stop: watch::Receiver<()>,
        monitor: JobMonitor,
    ) -> BoxFuture<'static, ()>;
}
