//! RabbitMQ as a queue: a quorum queue, persistent messages and publisher confirms.
//!
//! A consumer acks all that it has got with one message. AMQP has no answer to an ack, so nobody waits for it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use amqprs::callbacks::ChannelCallback;
use amqprs::channel::{
    BasicAckArguments, BasicConsumeArguments, BasicPublishArguments, BasicQosArguments, Channel,
    ConfirmSelectArguments, ConsumerMessage, QueueDeclareArguments,
};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::{Ack, BasicProperties, Cancel, CloseChannel, FieldTable, Nack, Return};
use anyhow::{Context, Result};
use bytes::Bytes;
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use z4_local_cluster::{Poller, Process, ReservedPort, TIMEOUT};
use z4_proto::v1::NewTask;

use super::{Broker, fresh_name};
use crate::task_shape::TaskShape;
use crate::usage;
use crate::workload::{CALL_TASKS, Consumer, Producer};

/// The script in `/usr/sbin` would change to another user, and use the folders of the system's own server.
const PROGRAM: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

pub(super) struct Server {
    process: Process,
    /// Erlang's name service. If we did not start it, the server would leave one behind.
    _names: Process,
    ports: [ReservedPort; 3],
    /// The last field, so that it is removed after the server has ended.
    _folder: TempDir,
}

pub(super) struct Publisher {
    channel: Channel,
    _connection: Connection,
    queue: String,
    published: u64,
    confirms: UnboundedReceiver<Option<Ack>>,
}

pub(super) struct Subscriber {
    channel: Channel,
    _connection: Connection,
    messages: UnboundedReceiver<ConsumerMessage>,
    last_tag: Option<u64>,
}

/// Passes on the confirms of a channel, and `None` if something was refused.
struct Confirms(UnboundedSender<Option<Ack>>);

impl Server {
    pub(super) async fn start(parent: &Path) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("z4-rabbitmq-").tempdir_in(parent)?;
        let ports = [(); 3].map(|()| ReservedPort::reserve());
        let [amqp, erlang, epmd] = ports.each_ref().map(|port| port.number().to_string());
        let missing = "RabbitMQ is missing; install the package rabbitmq-server";

        let mut names = Process::new(Command::new("epmd"), folder.path().join("epmd.log"));
        names.command.args(["-address", "127.0.0.1", "-port", &epmd]);
        names.start().context(missing)?;

        let mut process = Process::new(Command::new(PROGRAM), folder.path().join("rabbitmq.log"));
        let files = ["MNESIA_BASE", "LOG_BASE", "ENABLED_PLUGINS_FILE", "CONFIG_FILE", "CONF_ENV_FILE"];
        process
            .command
            .env("HOME", folder.path())
            .envs(files.map(|name| (format!("RABBITMQ_{name}"), folder.path().join(name))))
            .envs([("ERL_EPMD_PORT", &epmd), ("RABBITMQ_DIST_PORT", &erlang), ("RABBITMQ_NODE_PORT", &amqp)])
            .envs([("RABBITMQ_NODENAME", "bench@localhost"), ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")])
            .env(
                "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                "-noinput -kernel inet_dist_use_interface {127,0,0,1}",
            )
            // With this, the script becomes the server instead of starting it.
            .env("RABBITMQ_ALLOW_INPUT", "1");
        process.start().context(missing)?;

        let server = Self { process, _names: names, ports, _folder: folder };
        let answers =
            Poller::at_most(TIMEOUT).until("RabbitMQ answers", async || server.connect().await.ok());
        answers.await.with_context(|| server.process.log_tail())?;
        Ok(server)
    }

    async fn connect(&self) -> Result<(Channel, Connection)> {
        let login = OpenConnectionArguments::new("127.0.0.1", self.ports[0].number(), "guest", "guest");
        let connection = Connection::open(&login).await?;
        Ok((connection.open_channel(None).await?, connection))
    }
}

impl Broker for Server {
    const NAME: &str = "RabbitMQ";
    const HAS_FULL_TASKS: bool = false;

    async fn create_queue(&self, _: TaskShape) -> Result<String> {
        let queue = fresh_name("tasks");
        let mut kind = FieldTable::new();
        kind.insert("x-queue-type".try_into()?, "quorum".into());
        let (channel, _connection) = self.connect().await?;
        channel
            .queue_declare(QueueDeclareArguments::durable_client_named(&queue).arguments(kind).finish())
            .await?;
        Ok(queue)
    }

    async fn producer(&self, queue: &str) -> Result<Publisher> {
        let (channel, _connection) = self.connect().await?;
        let (sender, confirms) = unbounded_channel();
        channel.register_callback(Confirms(sender)).await?;
        channel.confirm_select(ConfirmSelectArguments::default()).await?;
        Ok(Publisher { channel, _connection, queue: queue.to_owned(), published: 0, confirms })
    }

    async fn consumer(&self, queue: &str) -> Result<Subscriber> {
        let (channel, _connection) = self.connect().await?;
        channel.basic_qos(BasicQosArguments::new(0, CALL_TASKS as u16, false)).await?;
        let (_, messages) = channel.basic_consume_rx(BasicConsumeArguments::new(queue, "worker")).await?;
        Ok(Subscriber { channel, _connection, messages, last_tag: None })
    }

    fn cpu_seconds(&self) -> f64 {
        self.process.pid().map_or(f64::NAN, usage::cpu_seconds)
    }
}

impl Producer for Publisher {
    async fn push(&mut self, tasks: Vec<NewTask>) -> Result<()> {
        let mut unconfirmed = BTreeSet::new();
        for task in tasks {
            let persistent = BasicProperties::default().with_persistence(true).finish();
            let to = BasicPublishArguments::new("", &self.queue);
            self.channel.basic_publish(persistent, task.payload.into(), to).await?;
            self.published += 1;
            unconfirmed.insert(self.published);
        }

        while !unconfirmed.is_empty() {
            let confirm = self.confirms.recv().await.flatten().context("a message was refused")?;
            if confirm.mutiple() {
                unconfirmed = unconfirmed.split_off(&confirm.delivery_tag());
            }
            unconfirmed.remove(&confirm.delivery_tag());
        }
        Ok(())
    }
}

impl Consumer for Subscriber {
    async fn next(&mut self) -> Result<Vec<Bytes>> {
        if let Some(tag) = self.last_tag {
            self.channel.basic_ack(BasicAckArguments::new(tag, true)).await?;
        }

        let mut messages = Vec::new();
        self.messages.recv_many(&mut messages, CALL_TASKS).await;
        let last = messages.last().and_then(|message| message.deliver.as_ref());
        self.last_tag = Some(last.context("the channel is closed")?.delivery_tag());
        Ok(messages.into_iter().map(|message| message.content.unwrap_or_default().into()).collect())
    }
}

#[async_trait::async_trait]
impl ChannelCallback for Confirms {
    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        let _ = self.0.send(Some(ack));
    }

    async fn publish_nack(&mut self, _: &Channel, _: Nack) {
        let _ = self.0.send(None);
    }

    async fn close(&mut self, _: &Channel, _: CloseChannel) -> Result<(), amqprs::error::Error> {
        let _ = self.0.send(None);
        Ok(())
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), amqprs::error::Error> {
        Ok(())
    }

    async fn flow(&mut self, _: &Channel, is_active: bool) -> Result<bool, amqprs::error::Error> {
        Ok(is_active)
    }

    async fn publish_return(&mut self, _: &Channel, _: Return, _: BasicProperties, _: Vec<u8>) {}
}
