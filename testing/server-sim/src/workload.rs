//! The clients. Three tenants push tasks, and each of them consumes in a different way.
//!
//! | tenant | pushes | consumes with |
//! |---|---|---|
//! | `ann` | timers, retries, dependencies, follow-ups, batches and dead letters | one `Work` stream |
//! | `bob` | plain tasks | polls of `LeaseTasks` |
//! | `cyd` | plain tasks, timers and retries | a webhook |
//!
//! Clients run inside the server that they are connected to, as a door does. So they reach every running host, even one
//! that is cut off from its peers.

pub(crate) mod archive;
mod deploy;
mod explorer;
mod fleet;
mod keys;
mod ledger;
mod outbox;
mod poller;
mod producer;
mod receiver;
pub(crate) mod ring;
mod serial_webhook;
mod worker;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use tokio::task::JoinSet;
use z4_access::{AccessCommand, GrantTarget, Quota, RoleScope, User};
use z4_service::LeaseRequest;
use z4_tasks::command::{NewTask, RetryPolicy, SetMode, SetQueue};
use z4_tasks::{QueueSettings, SettingsPatch};
use z4_types::{DurationMs, QueueName, RequestId};

use crate::cluster::{Cluster, eventually};
use crate::server::{ADMIN, call};
use crate::world::{note, one_in, pick, random};
pub(crate) use deploy::deploy;
pub(crate) use explorer::explore;
pub(crate) use fleet::WorkerFleet;
use ledger::Ledger;
pub(crate) use outbox::relay_outbox;
pub(crate) use serial_webhook::SerialWebhook;
use worker::{Worker, handler};

const JOBS: &str = "ann/jobs";
const FOLLOW_UPS: &str = "ann/follow-ups";
const DEAD_LETTERS: &str = "ann/dead";
const POLLED: &str = "bob/polled";
const WEBHOOKS: &str = "cyd/webhooks";
const LEASE: DurationMs = DurationMs(5_000);

/// The quota of each tenant of a secured cluster.
pub(crate) const AMPLE_QUOTA: Quota =
    Quota { pushes_per_second: 10_000, tasks: 100_000, bytes: 1 << 30, connections: 100 };

/// A fourth tenant, whose queues the ledger does not track.
pub(crate) const NEIGHBOUR: &str = "dan";

pub(crate) struct Workload {
    pub(crate) cluster: Rc<Cluster>,
    pub(crate) ledger: Rc<Ledger>,
    is_draining: Cell<bool>,
    producers: RefCell<JoinSet<()>>,
    consumers: RefCell<JoinSet<()>>,
}

impl Workload {
    /// Creates the tenants and their queues, and starts the clients.
    pub(crate) async fn start(cluster: &Rc<Cluster>) -> Rc<Self> {
        let this = Rc::new(Self {
            cluster: Rc::clone(cluster),
            ledger: Rc::default(),
            is_draining: Cell::new(false),
            producers: RefCell::default(),
            consumers: RefCell::default(),
        });
        this.consumers.borrow_mut().spawn_local(receiver::serve(Rc::clone(&this)));
        this.create_tenants().await;
        this.create_queues().await;

        let queues: &[_] = if one_in(3) { &["ann/"] } else { &[JOBS, FOLLOW_UPS, DEAD_LETTERS] };
        let (worker, _) = Worker::new(this.ledger.clone(), tenant_of(JOBS), vec![handler(queues, 8, LEASE)]);
        this.consumers.borrow_mut().spawn_local(worker.work(Rc::clone(cluster)));
        this.consumers.borrow_mut().spawn_local(poller::poll(Rc::clone(&this)));
        this.producers.borrow_mut().spawn_local(keys::write_and_read(Rc::clone(&this)));
        for queue in [JOBS, POLLED, WEBHOOKS] {
            this.producers.borrow_mut().spawn_local(producer::produce(Rc::clone(&this), queue));
        }
        this
    }

    /// Stops pushing, waits until all work has finished (P4), and stops the consumers.
    pub(crate) async fn drain(&self) {
        note("=== the workload drains");
        self.is_draining.set(true);
        self.producers.take().join_all().await;
        eventually("all tasks have run", async || self.ledger.check_all_completed()).await;

        for name in [JOBS, FOLLOW_UPS, DEAD_LETTERS, POLLED, WEBHOOKS] {
            eventually("the queues are empty", async || {
                let stats = self
                    .cluster
                    .must("count", ADMIN, call!(|call| call.queues().counts(&queue(name)).await))
                    .await
                    .stats;
                let open = stats.waiting + stats.leased + stats.blocked + stats.dead + stats.outgoing;
                if open == 0 { Ok(()) } else { Err(format!("{name} has {stats:?}")) }
            })
            .await;
        }
        self.consumers.take();
    }

    /// Returns the queues between which dead letters move.
    pub(crate) fn dead_letter_path(&self) -> [QueueName; 2] {
        [JOBS, DEAD_LETTERS].map(queue)
    }

    /// Pushes workflows in quick succession, so that their steps race with whatever else is happening.
    pub(crate) async fn push_burst(&self) {
        use producer::Shape::{Batch, Doomed, WithDependent, WithFollowUp};
        for _ in 0..30 {
            producer::push_shape(self, JOBS, pick(&[WithFollowUp, Doomed, WithDependent, Batch])).await;
        }
    }

    /// Pushes a task that will become a dead letter.
    pub(crate) async fn push_doomed_task(&self) {
        producer::push_shape(self, JOBS, producer::Shape::Doomed).await;
    }

    async fn create_tenants(&self) {
        if !self.cluster.options.is_secured {
            return;
        }
        for name in ["ann", "bob", "cyd", NEIGHBOUR] {
            let scope = RoleScope { targets: [GrantTarget::Queues(format!("{name}/*"))].into() };
            let user =
                User { roles: [("admin".into(), scope)].into(), quota: AMPLE_QUOTA, ..User::default() };
            let create = AccessCommand::CreateUser { name: name.into(), user };
            self.cluster
                .must("create a user", ADMIN, call!(|call| call.users().change(create.clone()).await))
                .await;
        }
    }

    async fn create_queues(&self) {
        let retry = RetryPolicy {
            initial: DurationMs(200),
            cap: DurationMs(1_000),
            multiplier_percent: 200,
            jitter_percent: 10,
        };
        let common = QueueSettings {
            lease_duration: Some(LEASE),
            retry: Some(retry),
            max_attempts: Some(100),
            ..QueueSettings::default()
        };
        for name in [FOLLOW_UPS, DEAD_LETTERS, POLLED] {
            set_queue(&self.cluster, name, common.clone()).await;
        }
        set_queue(
            &self.cluster,
            JOBS,
            QueueSettings { dead_letter_queue: Some(queue(DEAD_LETTERS)), ..common.clone() },
        )
        .await;
        let webhook = QueueSettings {
            webhook: Some(receiver::URL.into()),
            webhook_secret: Some(receiver::SIGNING_SECRET.into()),
            webhook_timeout: Some(DurationMs(3_000)),
            ..common
        };
        set_queue(&self.cluster, WEBHOOKS, webhook).await;
    }
}

/// Checks that `cluster` accepts a task, but does not deliver it.
pub(crate) async fn check_on_hold(cluster: &Cluster) {
    let leased = cluster
        .must(
            "push and lease",
            ADMIN,
            call!(|call| {
                call.tasks().push(queue(POLLED), None, &[NewTask::default()]).await?;
                call.tasks().lease(LeaseRequest { tasks: 1, ..LeaseRequest::new(queue(POLLED)) }).await
            }),
        )
        .await;
    assert!(leased.is_empty(), "P19: a copy delivers tasks before it is released");
}

pub(crate) fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("is a valid name")
}

pub(crate) fn request_id() -> RequestId {
    RequestId((u128::from(random()) << 64) | u128::from(random()))
}

/// Returns `length` bytes that cannot be compressed.
pub(crate) fn noise(length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&random().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

pub(crate) async fn set_queue(cluster: &Cluster, name: &str, settings: QueueSettings) {
    let set = upsert(name, settings);
    cluster.must("set a queue", tenant_of(name), call!(|call| call.queues().set(set.clone()).await)).await;
}

fn upsert(name: &str, set: QueueSettings) -> SetQueue {
    SetQueue {
        queue: queue(name),
        mode: SetMode::Upsert,
        etag: None,
        patch: SettingsPatch { set, ..SettingsPatch::default() },
    }
}

fn tenant_of(queue: &str) -> &str {
    queue.split_once('/').expect("queues are named after their tenant").0
}
