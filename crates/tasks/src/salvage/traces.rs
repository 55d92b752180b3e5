//! What the indexes of a bucket say about the tasks whose own rows are doubtful.

use std::collections::BTreeMap;

use z4_machine::DamagedRows;
use z4_types::{BucketId, BucketSet, Millis, QueueName, TaskId, TaskState};

use super::prefix;
use crate::groups::chunks;
use crate::lifecycle::retention::FinishedRow;
use crate::lifecycle::shared_leases::leases_in_row;
use crate::rows::{LeaseRow, RecentRow, ScheduledRow, State, key, read_queue_id};
use crate::workflow::unique_keys::KeyHolder;
use crate::{LeaseOwner, ReplicaFault, TaskMachine};

/// What is known about one task.
#[derive(Debug, Default)]
pub(super) struct Trace {
    /// Its state, if a row that is not doubtful tells it.
    pub(super) phase: Option<TaskState>,
    pub(super) deliver_at: Option<Millis>,
    pub(super) next_try: Option<Millis>,
    /// Whether it certainly had no state row.
    pub(super) is_pristine: bool,
    /// Whether it is in the index of recent tasks.
    pub(super) is_recent: bool,
    pub(super) key: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Traces {
    pub(super) tasks: BTreeMap<TaskId, Trace>,
    /// Who has each leased task, doubtful or not. Only the lease rows know that.
    pub(super) owners: BTreeMap<TaskId, LeaseOwner>,
}

/// Returns the tasks of a queue that have no body any more, as far as other rows name them. Changes nothing.
///
/// # Errors
/// If storage fails.
pub fn lost_tasks(rows: &mut dyn DamagedRows, queue: &QueueName) -> Result<Vec<TaskId>, ReplicaFault> {
    let number = rows.get(&key::name(queue))?.map(|value| read_queue_id(&value)).transpose()?;
    let mut lost = Vec::new();
    for id in Traces::read(rows, BucketId::of(queue))?.tasks.into_keys() {
        if Some(id.queue()) == number && is_body_lost(rows, id)? {
            lost.push(id);
        }
    }
    Ok(lost)
}

pub(super) fn is_body_lost(rows: &dyn DamagedRows, id: TaskId) -> Result<bool, ReplicaFault> {
    Ok(rows.is_doubtful(&key::body(id)) && rows.get(&key::body(id))?.is_none())
}

impl Traces {
    /// Reads the indexes. Those that say more come later, and win.
    pub(super) fn read(rows: &mut dyn DamagedRows, bucket: BucketId) -> Result<Self, ReplicaFault> {
        let mut this = Self::default();
        this.read_lines(rows, bucket)?;

        rows.each(&prefix(b'L', bucket), &mut |rows, row, value| {
            for LeaseRow { id, owner } in leases_in_row(row, value)? {
                this.owners.insert(id, owner);
                this.note(rows, row, id, |trace| trace.enter(TaskState::Leased, None));
            }
            Ok(())
        })?;
        rows.each(&prefix(b'H', bucket), &mut |rows, row, value| {
            let (_, id) = key::read_finished(row)?;
            let FinishedRow { phase, deliver_at, .. } = FinishedRow::read(value)?;
            this.note(rows, row, id, |trace| trace.enter(phase, Some(deliver_at)));
            Ok(())
        })?;
        rows.each(&prefix(b'f', bucket), &mut |rows, row, value| {
            for task in RecentRow::read(value)?.tasks {
                this.note(rows, row, task.id, |trace| {
                    trace.enter(task.phase, Some(task.deliver_at));
                    trace.is_recent = true;
                });
            }
            Ok(())
        })?;
        rows.each(&prefix(b'd', bucket), &mut |rows, row, _| {
            let (deliver_at, id) = key::read_by_date(row)?;
            // The state follows the letter and the queue. The rows of parked lines have none, and add nothing.
            if let Some(phase) = TaskState::from_number(row[5]) {
                this.note(rows, row, id, |trace| trace.enter(phase, Some(deliver_at)));
            }
            Ok(())
        })?;
        for letter in *b"DT" {
            rows.each(&prefix(letter, bucket), &mut |rows, row, value| {
                let id = key::read_id(row)?;
                let (state, _) = State::read(id, value)?;
                this.note(rows, row, id, |trace| trace.enter(state.phase(), Some(state.deliver_at)));
                Ok(())
            })?;
        }

        rows.each(&prefix(b'K', bucket), &mut |rows, row, value| {
            let holder = KeyHolder::read(value)?;
            let name = key::read_task_key(row)?;
            for id in holder.is_open().then_some(holder.id).into_iter().chain(holder.next) {
                this.note(rows, row, id, |trace| trace.key = Some(name.to_owned()));
            }
            Ok(())
        })?;
        Ok(this)
    }

    fn read_lines(&mut self, rows: &mut dyn DamagedRows, bucket: BucketId) -> Result<(), ReplicaFault> {
        // The row of a group's first task can still list tasks that have gone. Only the group knows which.
        let machine = TaskMachine::open_some(rows, &BucketSet::from_iter([bucket])).ok();
        let groups = machine.as_ref().and_then(|machine| machine.bucket(bucket));
        rows.each(&prefix(b'F', bucket), &mut |rows, row, value| {
            chunks::read_row(row, value, &mut |line, (at, id), scheduled| {
                let is_head_known = !rows.is_doubtful(&key::group(line.queue, line.group.0));
                match groups.and_then(|groups| groups.head_of(line)).filter(|_| is_head_known) {
                    Some(head) if (at, id) < head => {}
                    Some(_) => self.note(rows, row, TaskId(id), |trace| trace.wait(Millis(at), scheduled)),
                    None => self.note(rows, row, TaskId(id), |_| {}),
                }
                true
            })?;
            Ok(())
        })?;

        rows.each(&prefix(b'S', bucket), &mut |rows, row, value| {
            let (at, id) = key::read_schedule(row)?;
            let scheduled = ScheduledRow::read(value)?;
            self.note(rows, row, id, |trace| trace.wait(at, scheduled));
            Ok(())
        })
    }

    /// Notes that `row` names the task `id`. What else it says counts only if it cannot be out of date.
    fn note(&mut self, rows: &dyn DamagedRows, row: &[u8], id: TaskId, learn: impl FnOnce(&mut Trace)) {
        if [key::body, key::state, key::leased].iter().any(|own| rows.is_doubtful(&own(id))) {
            let trace = self.tasks.entry(id).or_default();
            if !rows.is_doubtful(row) {
                learn(trace);
            }
        }
    }
}

impl Trace {
    fn wait(&mut self, next_try: Millis, scheduled: ScheduledRow) {
        self.phase = Some(TaskState::Waiting);
        self.next_try = Some(next_try);
        self.is_pristine = !scheduled.has_state;
    }

    fn enter(&mut self, phase: TaskState, deliver_at: Option<Millis>) {
        self.phase = Some(phase);
        self.deliver_at = deliver_at;
        self.is_pristine = false;
    }
}
