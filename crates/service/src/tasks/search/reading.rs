//! Searches the queues of some buckets in a frozen view, and reads as little as it can.
//!
//! - A task with a given id, and the open tasks with a given key, are looked up.
//! - The counters of a queue say in which states it has tasks at all. The bounds of the filter narrow the states and
//!   times.
//! - The remaining tasks come from the indexes, through the same [`TaskScan`] as for SQL. Their stored rows are only
//!   read if the filter needs them, and if the signature of their metadata fits.
//!
//! A list shows finished tasks only if its filter names their state. But somebody who searches for an id, a key or
//! metadata wants to know what has become of a task. So these filters also find finished tasks that are kept.
//!
//! # Invariants
//! - Every search gets further than where it began, however little time it has.
//! # Caveats
//! - Finished tasks have no index by key, and no signature. They are all read, which takes a few seconds for a million.

use std::ops::ControlFlow;

use tokio::time::Instant;
use z4_access::NameSet;
use z4_filter::{Field, Filter, RequiredValues, TaskFields};
use z4_host::Error;
use z4_tasks::{
    ErrorVariant, ListFilter, QueueInfo, QueueStats, RowReader, ScanPage, ScanPosition, ScannedTask,
    TaskDetails, TaskInfo, TaskScan,
};
use z4_types::{BucketId, Millis, Priority, QueueName, ReplicaFault, TaskId, TaskState, TaskStates};

use super::{Place, ScanBudget, ShardMatches, ShardSearch};
use crate::tasks::filters;

/// How many queues are read at a time.
const QUEUES_AT_ONCE: usize = 256;
/// How many tasks are taken from the indexes at a time: at first few, because the page may soon be full, then more.
const BATCH_FIRST: usize = 256;
const BATCH_MAX: usize = 4_096;

/// Searches the buckets of `part`.
pub(super) fn search(rows: &dyn RowReader, part: &ShardSearch, now: Millis) -> Result<ShardMatches, Error> {
    let filter = filters::parse(&part.filter, now)?;
    let needs = filter.bounds().needs();
    let identifying = [Field::Id, Field::Key, Field::Metadata, Field::Label, Field::Payload, Field::Type];
    let is_about_one = identifying.into_iter().any(|field| needs.has(field));
    let states = if is_about_one || part.has_all_states { TaskStates::ALL } else { TaskStates::OPEN };
    let Some(wanted) = filters::wanted(&part.filter, ListFilter { states, ..ListFilter::OPEN }, now)? else {
        return Ok(ShardMatches { tasks: Vec::new(), now, stopped: None });
    };
    let required = filter.required();
    let mut search = Search {
        rows,
        filter: &filter,
        bounds: wanted.filter,
        needs_details: needs.state() || needs.body() || needs.has(Field::Priority),
        with_id: required.id.map(|id| z4_tasks::get(rows, id)).transpose()?.flatten(),
        required,
        names: NameSet::from_iter(part.names.clone()),
        room: part.room,
        until: Instant::now() + part.room.time,
        has_advanced: false,
        found: Vec::new(),
    };
    let mut from = part.from.clone();
    for bucket in part.buckets.iter() {
        if let ControlFlow::Break(place) = search.bucket(bucket, std::mem::take(&mut from))? {
            return Ok(ShardMatches { tasks: search.found, now, stopped: Some((bucket, place)) });
        }
    }
    Ok(ShardMatches { tasks: search.found, now, stopped: None })
}

struct Search<'a> {
    rows: &'a dyn RowReader,
    filter: &'a Filter,
    bounds: ListFilter,
    required: RequiredValues<'a>,
    /// The task whose id the filter requires, if it exists.
    with_id: Option<TaskInfo>,
    /// Whether the filter uses anything that the indexes do not know.
    needs_details: bool,
    names: NameSet,
    room: ScanBudget,
    until: Instant,
    has_advanced: bool,
    found: Vec<TaskInfo>,
}

impl Search<'_> {
    /// Searches the rest of a bucket. If it has to stop before the end, it returns where.
    fn bucket(&mut self, bucket: BucketId, from: Place) -> Result<ControlFlow<Place>, ReplicaFault> {
        let mut first = from.queue.clone();
        loop {
            let wanted = |name: &str| self.names.contains(name.as_bytes());
            let queues = z4_tasks::queues_from(self.rows, bucket, &first, &wanted, QUEUES_AT_ONCE)?;
            for queue in &queues {
                let after = from.after.filter(|_| queue.name.as_str() == from.queue);
                if let ControlFlow::Break(after) = self.queue(queue, after)? {
                    return Ok(ControlFlow::Break(Place { queue: queue.name.to_string(), after }));
                }
            }
            let Some(last) = queues.get(QUEUES_AT_ONCE - 1) else { return Ok(ControlFlow::Continue(())) };
            // The first possible name after that one.
            first = format!("{}\0", last.name);
        }
    }

    /// Searches the rest of a queue. If it has to stop before the end, it returns the last task that is done.
    fn queue(
        &mut self,
        queue: &QueueInfo,
        mut after: Option<(Millis, TaskId)>,
    ) -> Result<ControlFlow<Option<(Millis, TaskId)>>, ReplicaFault> {
        if self.must_stop() {
            return Ok(ControlFlow::Break(after));
        }

        // What can be looked up directly needs no scan. If nothing is left to do, we do not even open one.
        let (mut looked_up, to_scan) = self.look_up(queue)?;
        looked_up.retain(|task| self.bounds.states.contains(task.state) && after < Some(place(task)));
        let scan = match looked_up.is_empty() && to_scan.is_empty() {
            true => None,
            false => TaskScan::of(self.rows, &queue.name)?,
        };
        let ListFilter { from, to, tried_from, tried_to, .. } = self.bounds;
        let start = from.unwrap_or(Millis(0));
        let end = to.unwrap_or(Millis::NEVER);
        let mut range = ScanPosition::at(start)..ScanPosition::at(end);
        let mut limit = BATCH_FIRST;
        let scan = scan.map(|scan| scan.only(to_scan).new_ones_between(tried_from, tried_to));

        while let Some(scan) = &scan {
            if let Some((deliver_at, id)) = after {
                range.start = range.start.max(ScanPosition::after(deliver_at, id));
            }
            let ScanPage { mut tasks, is_full } = scan.first(range.clone(), limit)?;
            let last = tasks.last().filter(|_| is_full).map(place);

            // Both kinds must come in one order, because a page token is a single position.
            if !looked_up.is_empty() {
                tasks.extend(looked_up.extract_if(.., |task| last.is_none_or(|last| place(task) < last)));
                tasks.sort_unstable_by_key(place);
            }

            let mut rest = &tasks[..];
            while !rest.is_empty() {
                if self.must_stop() {
                    return Ok(ControlFlow::Break(after));
                }
                let done = self.test(scan, &queue.name, rest)?;
                after = Some(place(&rest[done - 1]));
                rest = &rest[done..];
                self.has_advanced = true;
            }

            // Batches begin small, because the page may be full soon, and grow if it is not.
            if last.is_none() {
                break;
            }
            limit = BATCH_MAX.min(2 * limit);
        }

        self.has_advanced = true;
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the tasks of a queue that can be looked up, and the states of those that have to be scanned.
    fn look_up(&self, queue: &QueueInfo) -> Result<(Vec<ScannedTask>, TaskStates), ReplicaFault> {
        let states = self.bounds.states.and(occupied(&queue.stats));
        if self.required.id.is_some() {
            let task = self.with_id.iter().filter(|task| task.queue == queue.name);
            return Ok((task.map(ScannedTask::from).collect(), TaskStates::NONE));
        }
        let Some(key) = self.required.key.filter(|_| !states.is_empty()) else {
            return Ok((Vec::new(), states));
        };
        let open = z4_tasks::open_with_key(self.rows, &queue.name, key)?;
        Ok((open.iter().map(ScannedTask::from).collect(), states.and(TaskStates::FINISHED)))
    }

    /// Tests the first few of `tasks`, and keeps those that match. Returns how many are done: at least one.
    fn test(
        &mut self,
        scan: &TaskScan<'_>,
        queue: &QueueName,
        tasks: &[ScannedTask],
    ) -> Result<usize, ReplicaFault> {
        let (filter, mut matching) = (self.filter, Vec::new());
        let tested = if self.needs_details {
            scan.read(tasks, &self.required.metadata, |at, details| {
                matching.extend(filter.matches(&Scanned(&tasks[at], Some(details))).then_some(at));
            })?
        } else {
            matching.extend((0..tasks.len()).filter(|at| filter.matches(&Scanned(&tasks[*at], None))));
            tasks.len()
        };
        matching.sort_unstable();
        for at in matching {
            let lost =
                || ReplicaFault::corrupt(format!("an index of queue {queue} has a task without a body row"));
            let task = z4_tasks::get(self.rows, tasks[at].id)?.ok_or_else(lost)?;
            self.room.take(&task);
            self.found.push(task);
            if self.room.is_used_up() {
                return Ok(at + 1);
            }
        }
        Ok(tested)
    }

    fn must_stop(&self) -> bool {
        self.has_advanced && (self.room.is_used_up() || Instant::now() >= self.until)
    }
}

/// Returns what the tasks of a queue are sorted by.
fn place(task: &ScannedTask) -> (Millis, TaskId) {
    (task.deliver_at, task.id)
}

/// Returns the states in which a queue with these counters can have tasks.
fn occupied(stats: &QueueStats) -> TaskStates {
    let of = |tasks: u64, state| if tasks > 0 { TaskStates::of(&[state]) } else { TaskStates::NONE };
    (if stats.finished > 0 { TaskStates::FINISHED } else { TaskStates::NONE })
        .or(of(stats.waiting, TaskState::Waiting))
        .or(of(stats.leased, TaskState::Leased))
        .or(of(stats.blocked, TaskState::Blocked))
        .or(of(stats.dead, TaskState::Dead))
}

/// Lets filters look up the fields of a task from a scan. It has details if the filter needs them.
struct Scanned<'a>(&'a ScannedTask, Option<&'a TaskDetails<'a>>);

impl<'a> Scanned<'a> {
    fn details(&self) -> &'a TaskDetails<'a> {
        self.1.expect("the details are read if the filter uses one of them")
    }
}

impl TaskFields for Scanned<'_> {
    fn id(&self) -> TaskId {
        self.0.id
    }

    fn state(&self) -> TaskState {
        self.0.state
    }

    fn priority(&self) -> Priority {
        Priority(self.details().priority)
    }

    fn deliver_at(&self) -> Millis {
        self.0.deliver_at
    }

    fn next_try(&self) -> Millis {
        self.0.next_try().unwrap_or(self.0.deliver_at)
    }

    fn deliveries(&self) -> u32 {
        self.details().deliveries
    }

    fn failures(&self) -> u32 {
        self.details().failures
    }

    fn key(&self) -> &str {
        self.details().key.unwrap_or_default()
    }

    fn group(&self) -> &str {
        self.details().group.unwrap_or_default()
    }

    fn consumer(&self) -> &str {
        self.details().consumer.unwrap_or_default()
    }

    fn last_error(&self) -> &str {
        self.details().last_error.unwrap_or_default()
    }

    fn labels(&self) -> impl Iterator<Item = &str> {
        self.details().metadata().map(|(_, value)| value)
    }

    fn cause(&self) -> String {
        let task = self.details();
        task.latest.cause(task.failures, task.last_error).map(|cause| cause.to_string()).unwrap_or_default()
    }

    fn variant(&self) -> String {
        let task = self.details();
        let cause = task.latest.cause(task.failures, task.last_error);
        cause.map(|_| ErrorVariant::of(self.last_error()).to_string()).unwrap_or_default()
    }

    fn ended_at(&self) -> Option<Millis> {
        self.details().ended_at
    }

    fn payload(&self) -> &[u8] {
        self.details().payload
    }

    fn metadata(&self, name: &str) -> Option<&str> {
        self.details().label(name)
    }
}
