//! A server that does nothing: it has the same API as z4 and answers at once, with messages of the same size. So it
//! shows the most that gRPC can do.
//!
//! It decodes requests and creates complete answers with the generated code, as every server for this API must. It runs
//! in its own runtime, with as many threads as there are cores. What z4 does in addition (log, fdatasync, state) makes
//! the difference.
//!
//! # Caveats
//! - It runs in the process of the load generator. In a process of its own it would compete for the same cores.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use z4_proto::partial::PartialTasksService;
use z4_proto::v1;
use z4_proto::v1::pull_reply::{Message as Said, Opened, Settled, Tasks as Batch};
use z4_proto::v1::pull_request::Message as Asked;
use z4_proto::v1::tasks_server::TasksServer;

/// The task id in all answers of the echo server, which creates no tasks.
const ID: &str = "01arz3ndektsv4rrffq69g5fav";
/// The name of the server's threads.
const THREADS: &str = "z4-echo";
/// Tasks per batch on the pull stream, as many as z4 sends.
const PULL_BATCH: u32 = 1_000;
/// How many replies may wait until the connection can send them.
const REPLIES_QUEUED: usize = 64;

/// A running echo server. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Echo {
    runtime: Option<Runtime>,
    address: SocketAddr,
}

impl Echo {
    /// Starts an echo server, which delivers tasks with payloads of `payload` bytes.
    ///
    /// # Errors
    /// If no port or thread is available.
    pub(crate) fn start(payload: usize) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().thread_name(THREADS).enable_all().build()?;
        let listener =
            runtime.block_on_here(TcpListener::bind("127.0.0.1:0")).context("no port for the echo server")?;
        let address = listener.local_addr()?;
        let service = TasksServer::new(Service { payload: Bytes::from(vec![b'x'; payload]) })
            .max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX);
        let server = tonic::transport::Server::builder()
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(32 << 20)
            .add_service(service);
        // As in a tonic server that opens its port itself. The builder's setting does not apply to other listeners.
        runtime.spawn(server.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
        Ok(Self { runtime: Some(runtime), address })
    }

    /// Returns the address of the echo server, `host:port`.
    pub(crate) fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns how much CPU time the threads of the echo server have used, seconds.
    pub(crate) fn cpu_seconds() -> f64 {
        crate::usage::own_threads_cpu_seconds(THREADS)
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        // A runtime must not be dropped inside another one.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Blocks until a future has ended. The future runs on a new thread, because a thread of an async runtime must not
/// block.
trait BlockOnHere {
    fn block_on_here<F: Future<Output: Send> + Send>(&self, future: F) -> F::Output;
}

impl BlockOnHere for Runtime {
    fn block_on_here<F: Future<Output: Send> + Send>(&self, future: F) -> F::Output {
        std::thread::scope(|scope| {
            scope.spawn(|| self.block_on(future)).join().expect("the future does not panic")
        })
    }
}

struct Service {
    payload: Bytes,
}

#[tonic::async_trait]
impl PartialTasksService for Service {
    type PushStream = ReceiverStream<Result<v1::PushReply, Status>>;
    type PullStream = ReceiverStream<Result<v1::PullReply, Status>>;

    async fn create_task(
        &self,
        request: Request<v1::CreateTaskRequest>,
    ) -> Result<Response<v1::CreateTaskResponse>, Status> {
        drop(request);
        Ok(Response::new(v1::CreateTaskResponse { id: ID.to_owned(), ..v1::CreateTaskResponse::default() }))
    }

    async fn push(
        &self,
        request: Request<Streaming<v1::PushRequest>>,
    ) -> Result<Response<Self::PushStream>, Status> {
        let mut requests = request.into_inner();
        let (sender, replies) = mpsc::channel(REPLIES_QUEUED);
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let ids = vec![ID.to_owned(); request.tasks.len()];
                let reply = v1::PushReply { seq: request.seq, ids, ..v1::PushReply::default() };
                if sender.send(Ok(reply)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }

    async fn pull(
        &self,
        request: Request<Streaming<v1::PullRequest>>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let mut requests = request.into_inner();
        let (sender, replies) = mpsc::channel(REPLIES_QUEUED);
        let time = Some(z4_proto::Timestamp { seconds: 1_800_000_000, nanos: 1_000_000 });
        let task = v1::LeasedTask {
            id: ID.to_owned(),
            token: 1 << 30,
            payload: self.payload.clone(),
            priority: 128,
            deliver_at: time,
            created_at: time,
            lease_until: time,
            deliveries: 1,
            ..v1::LeasedTask::default()
        };
        tokio::spawn(async move {
            let say = async |message| sender.send(Ok(v1::PullReply { message: Some(message) })).await.is_ok();
            while let Ok(Some(request)) = requests.message().await {
                match request.message {
                    Some(Asked::Open(_)) => {
                        let _ = say(Said::Opened(Opened::default())).await;
                    }
                    Some(Asked::Credit(credit)) => {
                        let mut left = credit.tasks;
                        while left > 0 {
                            let count = left.min(PULL_BATCH);
                            left -= count;
                            if !say(Said::Tasks(Batch { tasks: vec![task.clone(); count as usize] })).await {
                                return;
                            }
                        }
                    }
                    Some(Asked::Settle(settle)) => {
                        let _ = say(Said::Settled(Settled { seq: settle.seq, ..Settled::default() })).await;
                    }
                    Some(Asked::Drain(_) | Asked::Detach(_)) | None => {}
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}
