//! Redis as a queue: a stream with a consumer group, so that a task is not lost with its consumer.
//!
//! Commands are pipelined. The acks of a consumer travel with its next read.

use anyhow::Result;
use bytes::Bytes;
use z4_proto::v1::NewTask;

use super::{Broker, fresh_name};
use crate::redis::{Connection, Redis};
use crate::task_shape::TaskShape;
use crate::workload::{CALL_TASKS, Consumer, Producer};

pub(super) struct Client {
    connection: Connection,
    stream: String,
    name: String,
    held_ids: Vec<Bytes>,
}

impl Broker for Redis {
    const NAME: &str = "Redis";
    const HAS_FULL_TASKS: bool = false;

    async fn create_queue(&self, _: TaskShape) -> Result<String> {
        let stream = fresh_name("tasks");
        let create = format!("XGROUP CREATE {stream} workers 0 MKSTREAM");
        self.connect(1).await?[0].pipeline(&[words(&create, &[])]).await?;
        Ok(stream)
    }

    async fn producer(&self, queue: &str) -> Result<Client> {
        let connection = self.connect(1).await?.remove(0);
        Ok(Client { connection, stream: queue.to_owned(), name: fresh_name("worker"), held_ids: Vec::new() })
    }

    async fn consumer(&self, queue: &str) -> Result<Client> {
        self.producer(queue).await
    }

    fn cpu_seconds(&self) -> f64 {
        Redis::cpu_seconds(self)
    }
}

impl Producer for Client {
    async fn push(&mut self, tasks: Vec<NewTask>) -> Result<()> {
        let add = format!("XADD {} * payload", self.stream);
        let commands = tasks.iter().map(|task| words(&add, std::slice::from_ref(&task.payload)));
        self.connection.pipeline(&Vec::from_iter(commands)).await.map(drop)
    }
}

impl Consumer for Client {
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        let Self { connection, stream, name, held_ids } = self;
        let ack = format!("XACK {stream} workers");
        let delete = format!("XDEL {stream}");
        let read = format!("XREADGROUP GROUP workers {name} COUNT {CALL_TASKS} BLOCK 0 STREAMS {stream} >");
        let commands = [words(&ack, held_ids), words(&delete, held_ids), words(&read, &[])];
        let strings = connection.pipeline(&commands[if held_ids.is_empty() { 2 } else { 0 }..]).await?;

        // The name of the stream comes first.
        let (_, entries) = strings.as_rchunks();
        *held_ids = entries.iter().map(|[id, _, _]| id.clone()).collect();
        Ok(entries.iter().map(|[_, _, payload]| payload.clone()).collect())
    }
}

fn words<'w>(command: &'w str, more: &'w [Bytes]) -> Vec<&'w [u8]> {
    command.split(' ').map(str::as_bytes).chain(more.iter().map(|word| &word[..])).collect()
}
