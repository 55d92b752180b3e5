//! Producers and consumers for z4, with the client that tonic generates, as it comes.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use z4_client::QueuePatch;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::v1::{self, pull_reply, pull_request};

use super::{CALL_BYTES, CALL_TASKS, Consumer, Producer};
use crate::load_streams::{Channel, connect_plainly};
use crate::target::Target;
use crate::task_shape::{RETENTION, TaskShape};

/// Returns a new queue for tasks of this shape.
pub(crate) async fn queue(target: &Target, shape: TaskShape) -> Result<String> {
    let queue = target.queue(&shape.name()).await?;
    if shape == TaskShape::Full {
        target.client()?.create_queue(&queue, QueuePatch::new().retention(RETENTION, None)).await?;
    }
    Ok(queue)
}

/// A connection that makes single calls.
pub(crate) struct Calls {
    client: TasksClient<Channel>,
    queue: String,
    acks: Vec<v1::Settlement>,
    /// The ids of every tenth task that was pushed in a batch.
    pub(crate) some_ids: Vec<String>,
}

/// A consumer with a `Pull` stream. It does not wait for the answers to its acks.
pub(crate) struct Stream {
    requests: mpsc::UnboundedSender<v1::PullRequest>,
    replies: tonic::Streaming<v1::PullReply>,
    held: Vec<v1::LeasedTask>,
}

impl Calls {
    pub(crate) async fn connect(target: &Target, queue: &str) -> Result<Self> {
        let client = TasksClient::new(connect_plainly(target.address(), target.login()).await?);
        Ok(Self { client, queue: queue.to_owned(), acks: Vec::new(), some_ids: Vec::new() })
    }

    pub(crate) async fn cancel(&mut self, ids: Vec<String>) -> Result<()> {
        let answer = self.client.cancel_tasks(v1::CancelTasksRequest { ids, ..Default::default() }).await?;
        none_refused(&answer.get_ref().errors)
    }
}

impl Producer for Calls {
    async fn push(&mut self, mut tasks: Vec<v1::NewTask>) -> Result<()> {
        let queue = self.queue.clone();
        let request_id = z4_client::request_id();
        if matches!(&tasks[..], [only] if only.request_id.is_empty()) {
            self.client.create_task(v1::CreateTaskRequest { queue, task: tasks.pop(), request_id }).await?;
            return Ok(());
        }

        let request = v1::BatchCreateTasksRequest { queue, tasks, request_id };
        let answer = self.client.batch_create_tasks(request).await?.into_inner();
        self.some_ids.extend(answer.ids.into_iter().step_by(10));
        none_refused(&answer.errors)
    }
}

impl Consumer for Calls {
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        let settlements = std::mem::take(&mut self.acks);
        if !settlements.is_empty() {
            none_refused(&self.client.settle(v1::SettleRequest { settlements }).await?.get_ref().errors)?;
        }

        loop {
            let request = v1::LeaseTasksRequest {
                queue: self.queue.clone(),
                max_tasks: CALL_TASKS as u32,
                max_bytes: CALL_BYTES as u64,
                wait: Some(z4_proto::Duration { seconds: 10, nanos: 0 }),
                ..Default::default()
            };
            let tasks = self.client.lease_tasks(request).await?.into_inner().tasks;
            if !tasks.is_empty() {
                let payloads = payloads(&tasks);
                self.acks = tasks.into_iter().map(ack).collect();
                return Ok(payloads);
            }
        }
    }
}

impl Stream {
    pub(crate) async fn open(target: &Target, queue: &str) -> Result<Self> {
        let open = pull_request::Open { queue: queue.to_owned(), ..Default::default() };
        let credit = pull_request::Credit { tasks: CALL_TASKS as u32, bytes: CALL_BYTES as u64 };
        let (requests, sent) = mpsc::unbounded_channel();
        for message in [pull_request::Message::Open(open), pull_request::Message::Credit(credit)] {
            requests.send(v1::PullRequest { message: Some(message) })?;
        }

        let mut client = Calls::connect(target, queue).await?.client;
        let replies = client.pull(UnboundedReceiverStream::new(sent)).await?.into_inner();
        Ok(Self { requests, replies, held: Vec::new() })
    }
}

impl Consumer for Stream {
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        if let Some(seq) = self.held.first().map(|task| task.token) {
            let bytes = self.held.iter().map(|task| task.payload.len() as u64).sum();
            let credit = pull_request::Credit { tasks: self.held.len() as u32, bytes };
            let settle = pull_request::Settle { seq, settlements: self.held.drain(..).map(ack).collect() };
            for message in [pull_request::Message::Settle(settle), pull_request::Message::Credit(credit)] {
                self.requests.send(v1::PullRequest { message: Some(message) })?;
            }
        }

        while self.held.is_empty() {
            match self
                .replies
                .message()
                .await?
                .and_then(|reply| reply.message)
                .context("the stream has ended")?
            {
                pull_reply::Message::Tasks(delivered) => self.held = delivered.tasks,
                pull_reply::Message::Settled(settled) if settled.failure.is_none() => {
                    none_refused(&settled.errors)?
                }
                pull_reply::Message::Opened(_) => {}
                other => bail!("the server has sent {other:?}"),
            }
        }
        Ok(payloads(&self.held))
    }
}

fn payloads(tasks: &[v1::LeasedTask]) -> Vec<Bytes> {
    tasks.iter().map(|task| task.payload.clone()).collect()
}

fn ack(task: v1::LeasedTask) -> v1::Settlement {
    let verdict = Some(v1::settlement::Verdict::Ack(v1::Ack::default()));
    v1::Settlement { id: task.id, token: task.token, verdict, ..Default::default() }
}

fn none_refused(errors: &[v1::ItemError]) -> Result<()> {
    ensure!(errors.is_empty(), "{} tasks were refused: {:?}", errors.len(), errors[0].failure);
    Ok(())
}
