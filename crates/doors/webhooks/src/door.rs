//! Connects webhooks to the service of a host.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use z4_service::{BuiltinCaller, JobMonitor, Service, Session, WebhookBackend};
use z4_tasks::QueueSettings;
use z4_tasks::command::SetQueue;
use z4_types::{Failure, QueueName};

use crate::addresses::{AddressGuard, AllowedAddresses};
use crate::http::Dialer;
use crate::worker::Worker;

struct Door {
    session: Session,
    dialer: Arc<Dialer>,
}

/// Lets queues have webhooks, and serves those that this host leads. `own_ports` are all on which it listens.
pub fn start(service: &Service, allowed: AllowedAddresses, own_ports: Vec<u16>) {
    let dialer = Arc::new(Dialer::new(AddressGuard::new(service.clone(), allowed, own_ports)));
    service.set_webhooks(Arc::new(Door { session: service.session(BuiltinCaller::Host), dialer }));
}

impl WebhookBackend for Door {
    fn prepare<'a>(
        &'a self,
        before: &'a QueueSettings,
        set: &'a mut SetQueue,
        payer: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<String>, Failure>> {
        Box::pin(crate::settings::prepare(self.session.call(), &self.dialer.guard, before, set, payer))
    }

    fn run(
        self: Arc<Self>,
        queue: QueueName,
        stop: watch::Receiver<()>,
        monitor: JobMonitor,
    ) -> BoxFuture<'static, ()> {
        Box::pin(Worker::new(self.session.clone(), Arc::clone(&self.dialer), queue).run(stop, monitor))
    }
}
