//! Dead-letter queues: a dead task moves to another queue, and can be sent back.
//!
//! The task stays dead where it is until its copy exists (`workflow/outgoing.rs`), and then counts as cancelled.
//! Meanwhile it can be seen and purged, but not redriven, changed or cancelled, because the copy may be on its way. A
//! task that is sent back is first made dead, and then takes the same path.
//!
//! # Caveats
//! - The copy has no attempts, due time, TTL or key. The key is free while the task is away.
//!
//! Sources: ADR-0057.

use z4_types::limits::REASON_BYTES_MAX;
use z4_types::queue_settings::RECEIVER_GROUP_PREFIX;
use z4_types::{ByteReader, ClusterVersion, DurationMs, QueueName, TaskId, TaskState, cut, labels};

use crate::bucket::Bucket;
use crate::codec::RawTask;
use crate::command::{DueTime, NewTask, OnDependencyFailure, TargetTask, UniqueKey};
use crate::lifecycle::index::state_row;
use crate::outcome::CommandRefusal;
use crate::rows::stored_texts::StoredText;
use crate::rows::{Config, QueueRecord, State, key, read_unlabelled_body};
use crate::task::check::check_span;
use crate::workflow::hand_over::OutgoingContent;
use crate::workflow::outgoing::moving_to;
use crate::workflow::unique_keys::holder;
use crate::{ReplicaFault, RowReader, RowStore};

/// How often a task moves to a dead-letter queue at most. This ends a loop that the settings have made.
pub const DEAD_LETTER_MOVES_MAX: u32 = 4;

impl Bucket {
    /// Begins to move a task that is dying to its dead-letter queue, if it should go there.
    pub(crate) fn move_if_wanted(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
    ) -> Result<(), ReplicaFault> {
        let queue = self.queue(id.queue())?;
        let Some(to) = queue.effective.dead_letter_queue.clone().filter(|to| *to != queue.name) else {
            return Ok(());
        };

        let is_needed_here = self.is_needed(store, id)?;
        let task = content(store, id)?;
        // A return to the origin need not be a loop: the two queues may have swapped roles since the task first died.
        let is_loop = self.version < ClusterVersion::THIRD && is_origin(&task, &to);
        if is_needed_here || is_loop || number(&task, labels::DEAD_MOVES) >= DEAD_LETTER_MOVES_MAX {
            return Ok(());
        }
        self.add_outgoing(store, id.queue(), to, OutgoingContent::DeadLetter(id))
    }

    /// Begins to move a dead letter to the queue `to`.
    pub(crate) fn send_back(
        &mut self,
        store: &mut dyn RowStore,
        target: &TargetTask,
        to: QueueName,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let (id, found) = match self.target(store, target)? {
            Ok(task) => task,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if found.state.phase() == TaskState::Leased {
            return Ok(Err(CommandRefusal::TaskLeased {
                id,
                until: self.time().wall_at(found.state.lease().until),
            }));
        }
        match moving_to(store, id)? {
            Some(already) if already == to => return Ok(Ok(())),
            Some(to) => return Ok(Err(CommandRefusal::TaskMoving { id, to })),
            None => {}
        }
        if self.version >= ClusterVersion::THIRD && self.has_relationships(store, id, &found.state)? {
            return Ok(Err(CommandRefusal::TaskNotMovable(id)));
        }

        self.add_outgoing(store, id.queue(), to, OutgoingContent::SentBack(id))?;
        self.kill(store, id, &found, StoredText::SentBack).map(Ok)
    }

    /// Returns a refusal if a dead task is on its way to another queue.
    pub(crate) fn refuse_if_moving(
        &self,
        store: &dyn RowReader,
        id: TaskId,
    ) -> Result<Option<CommandRefusal>, ReplicaFault> {
        if self.queue(id.queue())?.stats.outgoing == 0 {
            return Ok(None);
        }
        Ok(moving_to(store, id)?.map(|to| CommandRefusal::TaskMoving { id, to }))
    }

    /// Ends a dead task whose copy now exists in the queue `to`.
    pub(crate) fn end_moved(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        to: &QueueName,
    ) -> Result<(), ReplicaFault> {
        let mut found = self.find(store, id)?.ok_or_else(|| lost(id))?;
        if self.version >= ClusterVersion::THIRD {
            self.edit_body(store, id, &mut found.state, |task| {
                labels::set(&mut task.metadata, labels::MOVED_TO, to.to_string())
            })?;
        }

        let key = if found.state.has_key { content(store, id)?.key } else { None };
        let reason = StoredText::Moved { to, error: &self.texts(store, id)?.last_error }.to_string();
        self.cancel_because(store, id, &found, &cut(&reason, REASON_BYTES_MAX))?;

        // A window would refuse the task itself when it comes back. Cluster version 2 could also move a task that
        // shared its key, which then belongs to the other task.
        if let Some(key) = key
            && let Some(holder) = holder(store, id.queue(), &key.name)?
            && (holder.id == id || self.version < ClusterVersion::THIRD)
        {
            self.forget_key(store, id.queue(), &key.name)?;
        }
        Ok(())
    }
}

/// Returns the copy of a dead task for its dead-letter queue `to`.
pub(crate) fn copy(store: &dyn RowReader, id: TaskId, to: &QueueName) -> Result<NewTask, ReplicaFault> {
    let mut task = departing(store, id)?;
    let returns_to_origin = is_origin(&task, to);
    let moves = number(&task, labels::DEAD_MOVES);
    let earlier_deliveries = number(&task, labels::DEAD_DELIVERIES);
    let task_key = task.key.take();
    let mut set = |name, value| labels::set(&mut task.metadata, name, value);

    // A queue must not be the origin of its own dead letters, or they could never be sent back.
    if moves == 0 || returns_to_origin {
        let record = store.get(&key::queue(id.queue()))?.ok_or_else(|| lost(id))?;
        set(labels::DEAD_QUEUE, QueueRecord::read(&record)?.name.to_string());
    }
    if moves == 0 {
        set(labels::DEAD_TASK, id.to_string());
    }
    if let Some(key) = task_key {
        set(labels::DEAD_KEY, key.name);
        if key.window > DurationMs(0) {
            set(labels::DEAD_KEY_WINDOW, key.window.0.to_string());
        }
    }
    let state = state_row(store, id)?.ok_or_else(|| lost(id))?;
    let (state, texts) = State::read(id, &state)?;
    set(labels::DEAD_ERROR, texts.last_error.to_owned());
    set(labels::DEAD_DELIVERIES, earlier_deliveries.saturating_add(state.deliveries).to_string());
    set(labels::DEAD_MOVES, moves.saturating_add(1).to_string());

    // The released limit for added labels can lack room for this one.
    if task.check().is_err() {
        task.metadata.retain(|(name, _)| name != labels::DEAD_KEY_WINDOW);
    }
    Ok(task)
}

/// Returns the task that a dead letter is a copy of.
pub(crate) fn original(store: &dyn RowReader, id: TaskId) -> Result<NewTask, ReplicaFault> {
    let mut task = departing(store, id)?;
    let key = labels::get(&task.metadata, labels::DEAD_KEY);

    // Anybody can set the label, so it may be invalid.
    let window = labels::get(&task.metadata, labels::DEAD_KEY_WINDOW).and_then(|text| text.parse().ok());
    let window =
        window.map(DurationMs).filter(|span| check_span("key_window", *span).is_ok()).unwrap_or_default();
    task.key = key.map(|name| Box::new(UniqueKey { name: name.to_owned(), window, ..UniqueKey::default() }));
    task.metadata
        .retain(|(name, _)| !name.starts_with(labels::DEAD_PREFIX) || name == labels::DEAD_WEBHOOK_ID);
    Ok(task)
}

/// Returns a task that is leaving its queue. Its copy gets a new id, so a webhook takes the old one along in a label:
/// the receiver needs it to recognize a repeat. It leaves its receiver's group, as the next queue may post elsewhere.
fn departing(store: &dyn RowReader, id: TaskId) -> Result<NewTask, ReplicaFault> {
    let mut task = content(store, id)?;
    let receiver_group = task.group.take_if(|group| group.starts_with(RECEIVER_GROUP_PREFIX));
    let config = store.get(&key::config(id.queue()))?.map(|row| Config::read(&row)).transpose()?;

    let is_webhook = receiver_group.is_some() || config.is_some_and(|config| config.settings.has_webhook());
    if is_webhook && labels::get(&task.metadata, labels::DEAD_WEBHOOK_ID).is_none() {
        labels::set(&mut task.metadata, labels::DEAD_WEBHOOK_ID, id.to_string());
    }
    Ok(task)
}

/// Returns what a task takes along. The defaults of its queue stay behind.
fn content(store: &dyn RowReader, id: TaskId) -> Result<NewTask, ReplicaFault> {
    let body = store.get(&key::body(id))?.ok_or_else(|| lost(id))?;
    let mut task = RawTask::read(&mut ByteReader::new(read_unlabelled_body(&body)?.raw))?.to_new_task();
    task.metadata.retain(|(name, _)| name != labels::BATCH);
    Ok(NewTask {
        due: DueTime::Now,
        ttl: None,
        request: None,
        after: Vec::new(),
        on_failure: OnDependencyFailure::default(),
        ..task
    })
}

fn is_origin(task: &NewTask, queue: &QueueName) -> bool {
    labels::get(&task.metadata, labels::DEAD_QUEUE) == Some(queue.as_str())
}

fn number(task: &NewTask, label: &str) -> u32 {
    labels::get(&task.metadata, label).and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn lost(id: TaskId) -> ReplicaFault {
    ReplicaFault::corrupt(format!("task {id} is moving to another queue, but one of its rows is missing"))
}
