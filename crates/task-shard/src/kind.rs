//! Plugs task shards into a host, which does not know their types.

use std::sync::Arc;

use z4_host::{Config, Error, HostRead, HostWrite, MemoryBudget, NativeMachine, NativeMachineFactory, read};
use z4_store::ShardStore;
use z4_types::{ReplicaFault, ShardId, ShardKind, ShardTime, VersionGate};

use crate::rows::ShardRowsRef;
use crate::shard::{TaskMetrics, TaskShard, WriteRequest};

/// What the task shards of a host share. [`z4_host::HostHandle::native`] returns it.
#[derive(Debug)]
pub struct TaskShardFactory {
    /// The counters of the task shards.
    pub metrics: Arc<TaskMetrics>,
    /// Limits the memory for tasks that are being delivered.
    pub outbox: Arc<MemoryBudget>,
}

/// What a read of a task shard can see.
pub struct ShardReadContext<'a> {
    /// The shard, at its applied index.
    pub shard: &'a mut TaskShard,
    /// The rows of the shard.
    pub store: &'a mut ShardStore,
    /// The current time of the shard.
    pub now: ShardTime,
}

/// Lets the host run task shards. If it forms a new cluster, that gets this many.
#[must_use]
pub fn with_tasks(mut config: Config, shards: u32) -> Config {
    config.machines =
        config.machines.with_native(ShardKind::TASKS, |outbox_bytes| TaskShardFactory::new(outbox_bytes));
    config.task_shards = shards;
    config
}

impl TaskShardFactory {
    /// Returns new counters, and an outbox of this many bytes.
    #[must_use]
    pub fn new(outbox_bytes: usize) -> Arc<Self> {
        Arc::new(Self { metrics: Arc::default(), outbox: MemoryBudget::new(outbox_bytes) })
    }
}

impl NativeMachineFactory for TaskShardFactory {
    fn open(&self, store: &ShardStore, gate: VersionGate) -> Result<Box<dyn NativeMachine>, ReplicaFault> {
        let mut shard =
            TaskShard::open(store.id(), store, Arc::clone(&self.metrics), Arc::clone(&self.outbox))?;
        shard.gate = gate;
        Ok(Box::new(shard))
    }
}

impl NativeMachine for TaskShard {}

impl From<WriteRequest> for HostWrite {
    fn from(write: WriteRequest) -> Self {
        Self::native(write)
    }
}

impl ShardReadContext<'_> {
    /// Returns the rows, for functions of `z4-tasks` that read them.
    #[must_use]
    pub fn rows(&self) -> ShardRowsRef<'_> {
        ShardRowsRef(self.store)
    }
}

/// Returns a read of a task shard. `look` computes the answer, and `reply` gets it, or an error.
pub fn read_tasks<T>(
    shard: ShardId,
    reply: impl FnOnce(Result<T, Error>) + Send + 'static,
    look: impl FnOnce(ShardReadContext<'_>) -> Result<T, ReplicaFault> + Send + 'static,
) -> HostRead {
    read(shard, reply, move |shown| match shown.machine.native() {
        Some(tasks) => look(ShardReadContext { shard: tasks, store: shown.store, now: shown.now }).map(Ok),
        None => Ok(Err(Error::NoSuchShard(shard))),
    })
}
