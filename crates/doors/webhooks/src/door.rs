//! Connects webhooks to the service of a host.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::sleep;
use z4_service::{BuiltinCaller, JobMonitor, Service, Session, WebhookBackend};
use z4_tasks::QueueSettings;
use z4_tasks::command::SetQueue;
use z4_types::{Failure, QueueName};

use crate::addresses::{AddressGuard, AllowedAddresses};
use crate::http::Dialer;
use crate::worker::Worker;

/// How long a worker of a stopping host tries to reach a new leader for its goodbye. If it fails, the leases that it
/// doesn't know of have to expire.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

struct Door {
    session: Session,
    dialer: Arc<Dialer>,
    /// Each worker holds a receiver until it has ended.
    phase: watch::Sender<HostPhase>,
}

/// How far the host is with its shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HostPhase {
    Serving,
    HandingOver,
    HandedOver,
}

/// The webhook workers of a host. They go on if this is dropped.
pub struct WebhookDoor {
    phase: watch::Sender<HostPhase>,
}

impl WebhookDoor {
    /// Stops the workers from starting requests. Their tasks wait for the next leader.
    pub fn begin_drain(&self) {
        self.phase.send_replace(HostPhase::HandingOver);
    }

    /// Waits until all open requests have ended and were reported. Call it after [`WebhookDoor::begin_drain`], once the
    /// host has handed over its shards. The caller must limit the time.
    pub async fn drained(&self) {
        self.phase.send_replace(HostPhase::HandedOver);
        self.phase.closed().await;
    }
}

/// Lets queues have webhooks, and serves those that this host leads. `own_ports` are all on which it listens.
pub fn start(service: &Service, allowed: AllowedAddresses, own_ports: Vec<u16>) -> WebhookDoor {
    let dialer = Arc::new(Dialer::new(AddressGuard::new(service.clone(), allowed, own_ports)));
    let phase = watch::Sender::new(HostPhase::Serving);
    let session = service.session(BuiltinCaller::Host);
    service.set_webhooks(Arc::new(Door { session, dialer, phase: phase.clone() }));
    WebhookDoor { phase }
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
        mut stop: watch::Receiver<()>,
        monitor: JobMonitor,
    ) -> BoxFuture<'static, ()> {
        let mut worker = Worker::new(self.session.clone(), Arc::clone(&self.dialer), queue, monitor);
        let mut phase = self.phase.subscribe();
        Box::pin(async move {
            let stopped = async {
                tokio::select! {
                    biased;
                    _ = stop.changed() => {}
                    () = wait_for_shutdown(&mut phase) => {}
                }
            };
            worker.run(Box::pin(stopped)).await;

            // A leader that is handing over would accept the goodbye, but could not act on it any more.
            drop(phase.wait_for(|phase| *phase != HostPhase::HandingOver).await);
            let give_up = async {
                wait_for_shutdown(&mut phase).await;
                sleep(GOODBYE_TIMEOUT).await;
            };
            worker.leave(give_up).await;
        })
    }
}

async fn wait_for_shutdown(phase: &mut watch::Receiver<HostPhase>) {
    drop(phase.wait_for(|phase| *phase != HostPhase::Serving).await);
}
