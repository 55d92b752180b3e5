//! A webhook with a concurrency of one, whose leader changes while its host keeps running.
//!
//! A single forgotten lease stops such a queue until the lease expires. So does a receiver's throttled group.
//!
//! # Invariants (P17)
//! - Requests continue within seconds of a leader transfer, a clean restart, or the return of a majority.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use z4_net::{Listener, Stream};
use z4_tasks::QueueSettings;
use z4_tasks::command::NewTask;

use super::receiver::{SIGNING_SECRET, read_request};
use super::{NEIGHBOUR, queue, request_id, set_queue};
use crate::cluster::{Cluster, eventually};
use crate::server::{Call, call};
use crate::world::{Process, listen, random, with_network};

/// Less than the lease of a webhook's task, and more than a hand-over takes.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Less than the grace that leases get after an outage, and more than an election takes.
const PAUSE_AFTER_OUTAGE_MAX: Duration = Duration::from_secs(8);
/// How many tasks are pushed at a time. They last for a few seconds.
const BACKLOG: usize = 100;

/// See the documentation of the module. Dropping it stops the receiver.
pub(crate) struct SerialWebhook {
    cluster: Rc<Cluster>,
    pub(crate) queue: String,
    /// When the receiver got its latest request.
    last_request: Rc<Cell<Instant>>,
    _receiver: JoinSet<()>,
}

impl SerialWebhook {
    pub(crate) async fn start(cluster: &Rc<Cluster>) -> Self {
        let name = format!("serial-{:x}", random() as u32);
        let machine = with_network(|network| network.add_machine(&format!("{name}.example")));
        let last_request = Rc::new(Cell::new(Instant::now()));
        let mut receiver = JoinSet::new();
        receiver.spawn_local(serve(listen(&Process::start(&machine), 80), Rc::clone(&last_request)));

        let queue = format!("{NEIGHBOUR}/{name}");
        let settings = QueueSettings {
            webhook: Some(format!("http://{name}.example/")),
            webhook_secret: Some(SIGNING_SECRET.into()),
            concurrency: Some(1),
            ..QueueSettings::default()
        };
        set_queue(cluster, &queue, settings).await;
        Self { cluster: Rc::clone(cluster), queue, last_request, _receiver: receiver }
    }

    /// Runs `change` while a backlog is being posted, and checks that the requests don't pause.
    pub(crate) async fn keeps_flowing_during(&self, change: impl Future<Output = ()>) {
        self.push_backlog().await;
        tokio::join!(self.await_backlog(PAUSE_MAX), change);
    }

    /// Runs `outage` while a backlog is being posted, and checks that the requests continue soon after it.
    pub(crate) async fn resumes_after(&self, outage: impl Future<Output = ()>) {
        self.push_backlog().await;
        outage.await;
        self.await_backlog(PAUSE_AFTER_OUTAGE_MAX).await;
    }

    async fn push_backlog(&self) {
        let (tasks, request) = (vec![NewTask::default(); BACKLOG], request_id());
        let push: &Call<'_, _> =
            call!(|call| call.tasks().push(queue(&self.queue), Some(request), &tasks).await);
        self.cluster.must("push", NEIGHBOUR, push).await;
    }

    async fn await_backlog(&self, pause_max: Duration) {
        self.last_request.set(Instant::now());
        eventually("the backlog is posted", async || {
            let count: &Call<'_, _> = call!(|call| call.queues().counts(&queue(&self.queue)).await);
            let stats = self.cluster.must("count", NEIGHBOUR, count).await.stats;
            if stats.waiting + stats.leased == 0 {
                return Ok(());
            }
            let pause = self.last_request.get().elapsed();
            assert!(pause < pause_max, "P17: {} has had no request for {pause:?}: {stats:?}", self.queue);
            Err(format!("{stats:?}"))
        })
        .await;
    }
}

async fn serve(listener: Listener, last_request: Rc<Cell<Instant>>) {
    let mut connections = JoinSet::new();
    while let Some((connection, _)) = listener.accept().await {
        connections.spawn_local(accept_requests(BufReader::new(connection), Rc::clone(&last_request)));
    }
}

async fn accept_requests(
    mut connection: BufReader<Stream>,
    last_request: Rc<Cell<Instant>>,
) -> io::Result<()> {
    loop {
        read_request(&mut connection).await?;
        last_request.set(Instant::now());
        sleep(Duration::from_millis(5)).await;
        connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
    }
}
