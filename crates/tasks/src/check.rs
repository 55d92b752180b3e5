//! Checks that the rows of a shard are consistent.
//!
//! Reads all rows and compares them with each other, with the counters, and with the memory of the machine. The
//! time grows with the number of tasks. Used by the simulator, by tests, and by operators who do not trust a
//! replica.

macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        if !$holds {
            return Err(format!($($text)*));
        }
    };
}

mod dependencies;
mod events;
mod groups;
mod hand_over;
mod recent;
mod schedules;

use std::collections::{BTreeMap, BTreeSet};

use z4_machine::bug_log;
use z4_types::{BucketId, Millis, TaskId, TaskState};

use crate::bucket::{Bucket, ResourceCounts};
use crate::clock::Elapsed;
use crate::counts::due_counts::step_of;
use crate::counts::stats::QueueStats;
use crate::lifecycle::Status;
use crate::lifecycle::retention::FinishedRow;
use crate::lifecycle::shared_leases::LeaseIndex;
use crate::machine::TaskMachine;
use crate::queue::Queue;
use crate::rows::head::{FirstRow, IndexHead, IndexPoint, sooner};
use crate::rows::{
    Config, GroupMember, LeaseRow, Meta, QueueRecord, RememberedResponse, RequestsByAge, ScheduledRow, State,
    key, read_body, read_policies, read_time,
};
use crate::settings::Policies;
use crate::workflow::unique_keys::{KeyHolder, read_end};
use crate::{ReplicaFault, RowReader};

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns all rows of a bucket whose keys start with `letter`, which stands for the kind of row.
fn rows(store: &dyn RowReader, letter: u8, bucket: BucketId) -> Result<Rows, ReplicaFault> {
    let mut rows = Vec::new();
    let [from, to] = key::span(letter, bucket);
    store.scan(&from, Some(&to), &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        true
    })?;
    Ok(rows)
}

impl TaskMachine {
    /// Checks that the stored rows are consistent with each other, and with what the state machine has in memory.
    ///
    /// # Errors
    /// A description of the first problem.
    pub fn check(&self, store: &dyn RowReader) -> Result<(), String> {
        let get = |key: &[u8]| store.get(key).map_err(|fault| fault.what);
        let text = |malformed: crate::codec::MalformedBytes| ReplicaFault::from(malformed).what;
        let (_, time) =
            get(&key::TIME)?.map_or(Ok(Default::default()), |value| read_time(&value)).map_err(text)?;
        ensure!(time == self.time, "the time is {time:?} on disk and {:?} in memory", self.time);
        let policies = get(&key::POLICIES)?;
        let policies =
            policies.map_or(Ok(Policies::default()), |value| read_policies(&value)).map_err(text)?;
        ensure!(policies == *self.policies, "policies differ between disk and memory");
        let (mut of_buckets, mut counts) = (0, ResourceCounts::default());
        for bucket in self.buckets.iter().flatten() {
            bucket.set_time(self.time);
            bucket.check(store).map_err(|broken| format!("bucket {}: {broken}", bucket.id))?;
            counts = counts.plus(bucket.counts());
            for [from, to] in key::ranges(bucket.id) {
                of_buckets += count(store, &from, &to)?;
            }
        }
        ensure!(
            counts == self.counts,
            "the counts of the buckets are {counts:?}, those of the shard are {:?}",
            self.counts
        );
        let moves = crate::machine::move_state(store).map_err(|fault| fault.what)?;
        ensure!(moves == self.transfer, "the state of the move differs between disk and memory");
        ensure!(moves.closed.iter().all(|id| self.bucket(id).is_none()), "a closed bucket is in memory");
        if moves.phase != crate::transfer::MovePhase::Done {
            for [from, to] in moves.buckets.intersection(&moves.closed).iter().flat_map(key::ranges) {
                of_buckets += count(store, &from, &to)?;
            }
        }
        let of_shard = [get(&key::TIME)?, get(&key::POLICIES)?, get(&key::MOVE)?, get(bug_log::KEY)?]
            .iter()
            .flatten()
            .count();
        let all = count(store, &[], &[u8::MAX])?;
        ensure!(
            all == of_buckets + of_shard,
            "there are {all} rows, but only {of_buckets} belong to buckets and {of_shard} to the shard"
        );
        Ok(())
    }
}

/// Returns the number of rows in a range of keys.
fn count(store: &dyn RowReader, from: &[u8], to: &[u8]) -> Result<usize, String> {
    let mut count = 0;
    let counted = store.scan(from, Some(to), &mut |_, _| {
        count += 1;
        true
    });
    counted.map(|()| count).map_err(|fault| fault.what)
}

impl Bucket {
    fn check(&self, store: &dyn RowReader) -> Result<(), String> {
        let read = |letter| rows(store, letter, self.id).map_err(|fault| fault.what);
        let text = |malformed: crate::codec::MalformedBytes| ReplicaFault::from(malformed).what;

        let bodies = read(b'B')?;
        let scheduled = read(b'S')?;
        let leased = rows(&LeaseIndex::of(store), b'L', self.id).map_err(|fault| fault.what)?;
        ensure!(leased.is_sorted_by(|one, next| one.0 < next.0), "the leases are not in order");
        let mut dates: BTreeMap<_, _> =
            read(b'd')?.into_iter().filter(|(key, _)| key.get(5) != Some(&key::PARKED)).collect();
        let mut ttls: BTreeSet<Vec<u8>> = read(b'X')?.into_iter().map(|(key, _)| key).collect();
        // During a quarantine, heads skip the hidden rows.
        if self.quarantine.is_empty() {
            check_head("ttl", self.ttls.get(), ttls.first(), |key| {
                key::read_ttl(key).map(|(at, id)| (at.0, id.0))
            })?;
            check_head("lease", self.leases.get(), leased.first().map(|(key, _)| key), |key| {
                key::read_lease(key).map(|(until, token)| (until.0, token.0.into()))
            })?;
        }

        let mut state_rows = BTreeMap::new();
        for (key, value) in read(b'T')?.iter().chain(&read(b'D')?) {
            let id = key::read_id(key).map_err(text)?;
            let state = State::read(id, value).map_err(text)?.0;
            ensure!(
                state.key(id)[..] == *key,
                "the state row of task {id} is in the wrong place for state {}",
                state.phase()
            );
            ensure!(state_rows.insert(id, state).is_none(), "task {id} has two state rows");
            if let Some((key, dated)) = state.by_date(id) {
                let found = dates.remove(&key[..]);
                ensure!(found == Some(dated.write().to_vec()), "the row by date of task {id} is {found:?}");
            }
        }
        ensure!(dates.is_empty(), "{} rows by date without a task", dates.len());
        self.check_jobs(store, &state_rows).map_err(|fault| fault.what)?;
        self.check_recent(store, &state_rows)?;
        self.check_attempts(store, &state_rows)?;
        let mut counted = vec![QueueStats::default(); self.queues.given_out() as usize];
        let mut lines: BTreeMap<(u32, u8), u64> = BTreeMap::new();
        let mut due: BTreeMap<u32, BTreeMap<u64, u64>> = BTreeMap::new();
        let mut finished: BTreeMap<_, _> = read(b'H')?.into_iter().collect();
        let mut results: BTreeMap<_, _> = read(b'R')?.into_iter().collect();
        let mut tokens = BTreeSet::new();
        let mut counters = BTreeSet::new();
        let (mut in_schedule, mut in_leases) = (0, 0);
        let scheduled: BTreeMap<_, _> = scheduled.into_iter().collect();
        let leased: BTreeMap<_, _> = leased.into_iter().collect();
        let (mut keys, key_ends) = (read(b'K')?.into_iter().collect::<BTreeMap<_, _>>(), read(b'Z')?);

        let mut holders: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
        let mut edges = dependencies::Seen::read(self.id, store).map_err(|fault| fault.what)?;
        let mut groups = groups::Seen::read(self, store).map_err(|fault| fault.what)?;
        for (key, value) in &bodies {
            let id = key::read_id(key).map_err(text)?;
            let (queue, item) = (id.queue(), read_body(value).map_err(text)?);
            ensure!(id.counter() < self.meta.next_counter, "the counter of task {id} was not used yet");
            ensure!(id.created_at() <= self.meta.latest, "task {id} was created in the future");
            let row = state_rows.remove(&id);
            let state = row.unwrap_or_else(|| State::pristine(id, &item));
            // An imported task keeps its counter, which another task of this bucket may have too.
            ensure!(
                state.may_be_imported() || counters.insert(id.counter()),
                "counter {} is used twice",
                id.counter()
            );
            let record = self.queue(queue).map_err(|fault| fault.what)?;
            ensure!(
                state.priority == item.priority.unwrap_or_default().0,
                "the body and the state of task {id} have different priorities"
            );
            ensure!(
                state.has_key == item.key.is_some(),
                "the body and the state of task {id} disagree about its key"
            );
            if let Some(asked) = item.key.filter(|_| !state.phase().is_finished()) {
                let name = key::task_key(queue, asked.name);
                let row = keys.get(&name).ok_or_else(|| format!("the key of open task {id} has no row"))?;
                let holder = KeyHolder::read(row).map_err(text)?;
                ensure!(holder.until == Elapsed(0), "open task {id} has a key whose task has ended");
                match holder.next {
                    None => ensure!(holder.id == id, "another task has the key of task {id}"),
                    Some(_) if holder.id == id => {
                        ensure!(
                            matches!(state.phase(), TaskState::Leased | TaskState::Waiting),
                            "another task waits for the key of task {id}, which cannot run"
                        );
                    }
                    Some(next) => {
                        ensure!(next == id, "two other tasks have the key of task {id}");
                        ensure!(state.phase() == TaskState::Blocked, "task {id} does not wait for its key");
                    }
                }
                *holders.entry(name).or_insert(0) += 1;
            }
            ensure!(state.payload_bytes == item.payload_bytes(), "task {id} has a wrong payload length");
            ensure!(
                row.is_some() || (state.deliveries == 0 && state.phase() == TaskState::Waiting),
                "task {id} was delivered or has ended, but has no state row"
            );
            ensure!(
                row.is_some() == (state.revision > 0),
                "task {id} has revision {}, which does not fit its rows",
                state.revision
            );
            // Deliveries prove nothing here: an imported task keeps them, but not its token.
            ensure!(state.token.0 > 0 || state.phase() != TaskState::Leased, "leased task {id} has no token");
            ensure!(state.token.0 < self.meta.next_token, "the token of task {id} was not used yet");
            ensure!(state.token.0 == 0 || tokens.insert(state.token), "token {} is used twice", state.token);
            ensure!(state.failures <= state.deliveries, "task {id} failed more often than it was delivered");
            groups.task(self, id, &item, &state, row.is_some())?;
            edges.open.insert(crate::workflow::dependencies::final_end(id), !state.phase().is_finished());
            edges.open.insert(id, !state.phase().is_finished() && state.phase() != TaskState::Dead);

            let stats = &mut counted[usize::from(queue as u16)];
            stats.bytes += if state.phase().is_finished() { 0 } else { state.payload_bytes.into() };
            match state.phase() {
                TaskState::Waiting
                    if state.member != GroupMember::None || matches!(state.status, Status::Parked(_)) =>
                {
                    stats.waiting += 1;
                    *due.entry(queue).or_default().entry(step_of(state.next_try)).or_default() += 1;
                }
                TaskState::Waiting => {
                    stats.waiting += 1;
                    in_schedule += 1;
                    *lines.entry((queue, state.priority)).or_default() += 1;
                    *due.entry(queue).or_default().entry(step_of(state.next_try)).or_default() += 1;
                    let value =
                        scheduled.get(key::schedule(queue, state.priority, state.next_try, id).as_slice());
                    let value = value.ok_or_else(|| format!("waiting task {id} is not in the schedule"))?;
                    let expected = state.scheduled(row.is_some());
                    let found = ScheduledRow::read(value).map_err(text)?;
                    ensure!(
                        ScheduledRow::signature(value).may_have(item.signature()),
                        "task {id} has a wrong signature"
                    );
                    ensure!(
                        found == expected,
                        "the schedule row of task {id} is {found:?} instead of {expected:?}"
                    );
                }
                TaskState::Leased => {
                    stats.leased += 1;
                    in_leases += 1;
                    ensure!(
                        state.lease().until <= state.lease().deadline,
                        "the lease of task {id} is longer than its time limit"
                    );
                    let key = key::lease(self.id, state.lease().until, state.token);
                    let value = leased.get(&key[..]);
                    let value = value.ok_or_else(|| format!("leased task {id} has no lease row"))?;
                    let found = LeaseRow::read(&key, value).map_err(text)?;
                    ensure!(found.id == id, "the lease row of task {id} belongs to another task: {found:?}");
                }
                TaskState::Blocked => {
                    stats.blocked += 1;
                    edges.task(id, &item, &state)?;
                }
                TaskState::Dead => {
                    stats.dead += 1;
                }
                _ if state.history.recent_row.is_some() => stats.finished += 1,
                TaskState::Done | TaskState::Cancelled | TaskState::Expired => {
                    stats.finished += 1;
                    let row = finished.remove(key::finished(queue, state.retained_from(), id).as_slice());
                    let row = row.map(|row| FinishedRow::read(&row)).transpose().map_err(text)?;
                    ensure!(
                        row.map_or(state.keep.0 > 0, |row| row == FinishedRow::of(&state)),
                        "the row of finished task {id} is wrong: {row:?}"
                    );
                    ensure!(
                        (state.ttl_at == Millis::NEVER) == (state.keep.0 == 0),
                        "finished task {id} has a wrong TTL"
                    );
                    ensure!(
                        record.evict_at.get().is_some(),
                        "queue {} will never delete finished task {id}",
                        record.name
                    );
                }
            }
            if let Some(bytes) = state.result_bytes {
                let result = results.remove(key::result(id).as_slice());
                ensure!(
                    state.phase() == TaskState::Done,
                    "task {id} has a result, but is {:?}",
                    state.phase()
                );
                ensure!(
                    result.is_some_and(|result| result.len() == 1 + bytes as usize),
                    "the result of task {id} should have {bytes} bytes, but its row has not"
                );
            }
            if state.ttl_at != Millis::NEVER {
                ensure!(ttls.remove(key::ttl(state.ttl_at, id).as_slice()), "task {id} has no TTL row");
            }
        }
        for (name, tasks) in holders {
            let row = keys.remove(&name).ok_or("two tasks refer to the same key row")?;
            let named = 1 + usize::from(KeyHolder::read(&row).map_err(text)?.next.is_some());
            ensure!(named == tasks, "{tasks} open tasks have the same key, but its row has {named}");
        }
        ensure!(
            state_rows.is_empty(),
            "state rows without a body: {:?}",
            state_rows.keys().collect::<Vec<&TaskId>>()
        );
        ensure!(ttls.is_empty(), "{} TTL rows without a task", ttls.len());
        ensure!(
            in_schedule == scheduled.len(),
            "{} schedule rows, but {in_schedule} waiting tasks",
            scheduled.len()
        );
        ensure!(in_leases == leased.len(), "{} lease rows, but {in_leases} leased tasks", leased.len());
        ensure!(finished.is_empty(), "{} finished rows without a task", finished.len());
        ensure!(results.is_empty(), "{} results without a task", results.len());
        edges.check(self, &mut counted)?;
        self.check_queues(&counted, &lines, &read(b'Q')?, &read(b'N')?)?;
        self.check_settings(store)?;
        self.check_groups(store, &mut groups)?;
        self.check_evictions(store)?;
        self.check_events(store)?;
        self.check_schedules(store)?;
        for (number, queue) in self.queues.iter() {
            queue.steps.check(store, number, &due.remove(&number).unwrap_or_default())?;
        }
        let steps = read(b'W')?;
        let orphan = steps
            .iter()
            .find(|(key, _)| key::read_queue(key).is_ok_and(|number| self.queue(number).is_err()));
        ensure!(orphan.is_none(), "a step row without a queue: {orphan:?}");
        self.check_key_ends(&keys, &key_ends)?;
        self.check_lines(&scheduled)?;
        self.check_requests(&read(b'P')?, &read(b'E')?)?;
        let meta = store.get(&key::meta(self.id)).map_err(|fault| fault.what)?;
        let meta = meta.map_or(Ok(Meta::NEW), |value| Meta::read(&value)).map_err(text)?;
        ensure!(
            meta == self.meta,
            "the counters of the bucket are {meta:?} on disk and {:?} in memory",
            self.meta
        );
        Ok(())
    }

    fn check_queues(
        &self,
        counted: &[QueueStats],
        lines: &BTreeMap<(u32, u8), u64>,
        records: &Rows,
        names: &Rows,
    ) -> Result<(), String> {
        let (known, next) = (self.queues.given_out(), self.meta.next_queue);
        ensure!(known == next, "there are {known} queue numbers, but {next} were assigned");
        let free: BTreeSet<u32> = self.queues.free().collect();
        ensure!(free == self.free, "the free queue numbers are {free:?} instead of {:?}", self.free);
        let queues: Vec<(u32, &Queue)> = self.queues.iter().collect();
        ensure!(
            records.len() == queues.len(),
            "{} queue records on disk, but {} in memory",
            records.len(),
            queues.len()
        );
        ensure!(names.len() == queues.len(), "{} names for {} queues", names.len(), queues.len());
        ensure!(self.names.len() == queues.len(), "{} names in memory", self.names.len());
        for (&(number, queue), (key, value)) in queues.iter().zip(records) {
            let name = &queue.name;
            ensure!(*key == key::queue(number), "queue {name} has another number on disk");
            let record = QueueRecord::read(value).map_err(|malformed| ReplicaFault::from(malformed).what)?;
            let expected =
                lines.range((number, 0)..=(number, u8::MAX)).map(|((_, priority), n)| (*priority, *n));
            let expected: Vec<(u8, u64)> = expected.collect();
            ensure!(record.recent == queue.recent, "queue {name} has other recent tasks on disk");
            ensure!(record.name == *name, "queue {number} is {} on disk, {name} in memory", record.name);
            ensure!(
                record.stats == queue.stats,
                "queue {name}: {:?} on disk, {:?} in memory",
                record.stats,
                queue.stats
            );
            ensure!(
                record.counted == queue.steps.counted,
                "queue {name}: {:?} on disk, {:?} in memory",
                record.counted,
                queue.steps.counted
            );
            ensure!(
                queue.steps.counted.step <= step_of(self.time().wall),
                "the current step of queue {name} is after the wall clock"
            );
            ensure!(
                record.grouped == queue.grouped && record.served == queue.served,
                "queue {name}: {:?} {:?} on disk, {:?} {:?} in memory",
                record.grouped,
                record.served,
                queue.grouped,
                queue.served
            );
            ensure!(
                record.lines == expected,
                "queue {name}: tasks by priority are {:?} on disk, but {expected:?} were found",
                record.lines
            );
            let (stats, counted) = (&queue.stats, &counted[usize::from(number as u16)]);
            for (what, counts, has) in [
                ("waiting tasks", stats.waiting, counted.waiting),
                ("leased tasks", stats.leased, counted.leased),
                ("dead tasks", stats.dead, counted.dead),
                ("bytes", stats.bytes, counted.bytes),
            ] {
                ensure!(counts == has, "queue {name} counts {counts} {what}, but has {has}");
            }
            ensure!(
                stats.finished == counted.finished,
                "queue {name} counts {} finished tasks, but has {}",
                stats.finished,
                counted.finished
            );
            ensure!(
                (stats.blocked, stats.awaited) == (counted.blocked, counted.awaited),
                "queue {name} counts {} blocked tasks and {} edges, but has {} and {}",
                stats.blocked,
                stats.awaited,
                counted.blocked,
                counted.awaited
            );
            let ends = stats.acked + stats.expired + stats.cancelled;
            let open = stats.waiting + stats.blocked + stats.leased + stats.dead;
            ensure!(
                stats.pushed == open + ends,
                "queue {name}: {} tasks were pushed, but {open} are open and {ends} have ended",
                stats.pushed
            );
            ensure!(self.names.get(name.as_str()) == Some(&number), "queue {name} is not found by name");
            let row = names.iter().find(|(key, _)| *key == key::name(name));
            ensure!(
                row.is_some_and(|(_, value)| *value == number.to_le_bytes()),
                "queue {name} has a wrong name row"
            );
        }
        Ok(())
    }

    fn check_settings(&self, store: &dyn RowReader) -> Result<(), String> {
        let text = |malformed: crate::codec::MalformedBytes| ReplicaFault::from(malformed).what;
        let mut configs: BTreeMap<_, _> =
            rows(store, b'C', self.id).map_err(|fault| fault.what)?.into_iter().collect();
        for (number, queue) in self.queues.iter() {
            let row = configs.remove(key::config(number).as_slice());
            let row = row.map(|value| Config::read(&value)).transpose().map_err(text)?;
            ensure!(
                row.as_ref() == queue.config.as_deref(),
                "queue {} has other settings on disk than in memory",
                queue.name
            );
            let own = queue.config.as_ref().map(|config| &config.settings);
            let effective = self.policies.resolve(queue.name.as_str(), own);
            ensure!(effective == *queue.effective, "queue {} still uses old settings", queue.name);
            ensure!(queue.limits == effective.limits(), "queue {} still uses old limits", queue.name);
            ensure!(
                *queue.group_limits == effective.group_limits(),
                "the groups of queue {} still use old limits",
                queue.name
            );
        }
        ensure!(configs.is_empty(), "{} rows with settings without a queue", configs.len());
        Ok(())
    }

    fn check_evictions(&self, store: &dyn RowReader) -> Result<(), String> {
        let order = self.evictions.queues();
        let mut listed = 0;
        for (number, queue) in self.queues.iter() {
            let kept = queue.stats.finished > 0;
            ensure!(
                kept == queue.evict_at.get().is_some(),
                "queue {} has finished tasks but never deletes them, or the other way around",
                queue.name
            );
            if let Some(at) = queue.evict_at.get() {
                ensure!(
                    order.contains(&(at, number)),
                    "queue {} is not in the order of evictions",
                    queue.name
                );
                listed += 1;
                let first =
                    rows(store, b'H', self.id).map_err(|fault| fault.what)?.into_iter().map(|(key, _)| key);
                let first = first.filter(|key| key[1..5] == number.to_be_bytes()).min();
                check_head("finished", queue.finished.get(), first.as_ref(), |key| {
                    key::read_finished(key).map(|(at, id)| (at.0, id.0))
                })?;
                let over = queue.effective.retention.count.is_some_and(|count| queue.stats.finished > count);
                let exact = first.map(|key| key::read_finished(&key).map(|(at, _)| at));
                let exact = exact.transpose().map_err(|malformed| ReplicaFault::from(malformed).what)?;
                let has_retained = queue.stats.finished > queue.stats.recent;
                let exact = exact.or(has_retained.then_some(Millis::MAX_NAMEABLE));
                let exact = exact.map(|first| first + queue.effective.retention.age);
                let exact = sooner(exact, queue.evicts_recent_at()).unwrap_or(Millis(0));
                ensure!(
                    at <= if over { Millis(0) } else { exact },
                    "queue {} deletes its next finished task at {at}, which is too late",
                    queue.name
                );
            }
        }
        ensure!(
            order.len() == listed,
            "{} queues delete finished tasks, but {listed} have some",
            order.len()
        );
        Ok(())
    }

    /// Checks the rows of task keys that stay reserved for a while after their task has ended. `keys` has all keys
    /// without an open task.
    fn check_key_ends(&self, keys: &BTreeMap<Vec<u8>, Vec<u8>>, ends: &Rows) -> Result<(), String> {
        let text = |malformed: crate::codec::MalformedBytes| ReplicaFault::from(malformed).what;
        ensure!(
            keys.len() == ends.len(),
            "{} keys of ended tasks, but {} rows for the end of their window",
            keys.len(),
            ends.len()
        );
        for (key, value) in ends {
            let (until, id) = key::read_key_end(key).map_err(text)?;
            let (queue, name) = (id.queue(), read_end(value).map_err(text)?);
            ensure!(self.queue(queue).is_ok(), "the queue of key {name} does not exist");
            let row = keys.get(&key::task_key(queue, name));
            let row = row
                .ok_or_else(|| format!("the window of key {name} ends at {until}, but the key has no row"))?;
            let expected = KeyHolder { id, until, next: None };
            ensure!(
                KeyHolder::read(row).map_err(text)? == expected,
                "the window of key {name} has two different ends"
            );
        }
        check_head("key end", self.key_windows.head(), ends.first().map(|(key, _)| key), |key| {
            key::read_key_end(key).map(|(until, id)| (until.0, id.0))
        })
    }

    fn check_lines(&self, scheduled: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), String> {
        for (number, queue) in self.queues.iter() {
            for line in &queue.lines {
                let from = key::schedule(number, line.priority, Millis(0), TaskId(0)).to_vec();
                let to = key::schedule_end(number, line.priority).to_vec();
                let first = scheduled.range(from..to).next().map(|(key, _)| key);
                check_head("schedule", line.head.get(), first, |key| {
                    key::read_schedule(key).map(|(at, id)| (at.0, id.0))
                })?;
            }
        }
        Ok(())
    }

    fn check_requests(&self, requests: &Rows, evictions: &Rows) -> Result<(), String> {
        let mut by_age = BTreeSet::new();
        for (key, value) in evictions {
            let row =
                RequestsByAge::read(key, value).map_err(|malformed| ReplicaFault::from(malformed).what)?;
            for request in row.requests() {
                ensure!(
                    by_age.insert((row.at, request, row.scope)),
                    "request {} is twice in the index",
                    request.0
                );
            }
        }
        ensure!(
            requests.len() == by_age.len(),
            "{} remembered requests, but {} in the index by age",
            requests.len(),
            by_age.len()
        );
        let requests: BTreeMap<&[u8], &[u8]> =
            requests.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        for (at, request, scope) in by_age {
            let value = requests.get(key::request(self.id, scope, request).as_slice());
            let value = value
                .ok_or_else(|| format!("request {} from {at} has a row by age, but no answer", request.0))?;
            let remembered =
                RememberedResponse::read(value).map_err(|malformed| ReplicaFault::from(malformed).what)?;
            ensure!(
                remembered.at == at,
                "request {} was made at {}, but its row by age has {at}",
                request.0,
                remembered.at
            );
            ensure!(at <= self.time().elapsed, "request {} was made in the future", request.0);
        }
        let first = evictions.first().map(|(key, _)| key);
        check_head("eviction", self.request_ids.head(), first, |key| {
            key::read_eviction(key).map(|(at, request, _)| (at.0, request.0))
        })?;
        Ok(())
    }
}

/// Checks what the state machine remembers about the first row of an index. `head` is either the position of this
/// row, or a position before which there is no row. `first` is the key of the first row in storage.
fn check_head(
    what: &str,
    head: IndexHead,
    first: Option<&Vec<u8>>,
    read: impl Fn(&[u8]) -> Result<IndexPoint, crate::codec::MalformedBytes>,
) -> Result<(), String> {
    let first =
        first.map(|key| read(key)).transpose().map_err(|malformed| ReplicaFault::from(malformed).what)?;
    let holds = match head.first() {
        FirstRow::Nothing => first.is_none(),
        FirstRow::At(point) => first == Some(point),
        FirstRow::From(low) => first.is_none_or(|first| low <= first),
    };
    ensure!(holds, "the head of the {what} index is {head:?}, but the first row is at {first:?}");
    Ok(())
}
