//! The encoding of commands and log entries (`docs/FORMATS.md`, "Log entry").
//!
//! The thread that accepts a request encodes the command, once. The leader only has to join such commands in an
//! [`EntryBuilder`] and add the time. When the entry is applied, it is read in place: names and payloads are
//! slices of its bytes, and a new task's bytes are copied into its row as they are.
//!
//! # Invariants
//! - Damaged bytes never cause a panic. They cannot make a reader allocate much more memory than they take
//!   themselves, or than a frame has if they are compressed.
//! - Decoding an entry returns the commands that were encoded, except that texts over their limits are cut.
//!
//! # Not here
//! - Checksums: the log has them.

mod fields;
mod import;
mod item;
mod lease;
mod link;
mod queue;
mod raw;
mod schedule;
mod stored;
mod transfer;
mod update;

use std::borrow::Cow;

use bytes::Bytes;
use z4_compress::{Compressor, decompress};
use z4_types::limits::{CONSUMER_NAME_BYTES_MAX, FRAME_BYTES_MAX, PROGRESS_BYTES_MAX, REASON_BYTES_MAX};
use z4_types::{ClusterVersion, Millis, QueueName, RequestId, ShardTime};

pub(crate) use item::{
    RawKey, RawTask, on_failure_byte, put_group, put_item, put_retry, read_group, read_on_failure, read_retry,
};
pub(crate) use raw::{RawCommand, RawCreate, RawLease, RawList, RawReport, RawSettlement, RawVerdict};
pub(crate) use schedule::{RawSchedule, put_schedule, put_some_time, read_some_time};
pub(crate) use stored::StoredValue;
pub(crate) use z4_types::{
    ByteReader, MalformedBytes, cut, put_len, put_long_text, put_u32, put_u64, put_u128,
};

use crate::ReplicaFault;
use crate::command::{AttemptReport, Command, CreatePrecondition, LeaseVerdict, NewTask};
use crate::workflow::link::DependencyStatuses;
use fields::put_queue;

/// The size of a log entry's header in bytes: version, elapsed time, difference to the wall clock, and number of
/// commands.
const HEADER_BYTES: usize = 21;
/// If this stands for the number of commands, the header is followed by the whole entry, compressed.
const COMPRESSED: [u8; 4] = [u8::MAX; 4];

/// Encodes one command, so that [`EntryBuilder::push_encoded`] can add it to a log entry.
///
/// # Panics
/// If the command is larger than 4 GiB. The limits for commands are far lower.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let mut out = Vec::with_capacity(64);
    put_command(&mut out, command);
    out.into()
}

/// Returns whether these bytes of [`encode`] are a [`Command::Settle`].
#[must_use]
pub fn is_settle(encoded: &[u8]) -> bool {
    // A command begins with its length.
    encoded.get(size_of::<u32>()) == Some(&raw::SETTLE)
}

/// Encodes a `Create` command directly from its parts, so that the tasks need not be copied into a [`Command`]
/// first.
///
/// # Panics
/// If the command is larger than 4 GiB. The limits for commands are far lower.
#[must_use]
pub fn encode_create(queue: &QueueName, request: Option<RequestId>, tasks: &[NewTask]) -> Bytes {
    // Most tasks need fewer than 64 bytes for their fixed parts. If not, the buffer grows once.
    let mut out = Vec::with_capacity(300 + tasks.iter().map(|task| task.weight() + 64).sum::<usize>());
    framed(&mut out, |out| put_create(out, queue, request, tasks));
    out.into()
}

/// Turns the result of [`encode_create`] for a batch without a request id into a `CreateIf` command.
#[must_use]
pub fn with_condition(create: &[u8], condition: CreatePrecondition) -> Bytes {
    let mut out = Vec::with_capacity(create.len() + 1 + size_of::<CreatePrecondition>());
    framed(&mut out, |out| {
        out.push(raw::CREATE_IF);
        condition.put(out);
        out.extend_from_slice(&create[size_of::<u32>()..]);
    });
    out.into()
}

/// Decodes the result of [`encode`], as strictly as if it were in the log. Returns `None` if it cannot be read.
#[must_use]
pub fn decode(encoded: &[u8]) -> Option<Command> {
    let mut entry = EntryBuilder::new(ShardTime::default());
    entry.push_encoded(encoded);
    let (_, mut commands) = decode_entry(&entry.finish()).ok()?;
    commands.pop()
}

/// Reads the result of [`encode`].
pub(crate) fn read_command(encoded: &[u8]) -> Result<RawCommand<'_>, MalformedBytes> {
    RawCommand::read(encoded.get(size_of::<u32>()..).unwrap_or_default())
}

/// Reads the result of [`encode_create`].
pub(crate) fn read_create(encoded: &[u8]) -> Result<RawCreate<'_>, MalformedBytes> {
    match read_command(encoded)? {
        RawCommand::Create(create) => Ok(create),
        _ => Err(MalformedBytes("not a create")),
    }
}

/// Returns whether an encoded command is a step of something that involves another shard.
#[must_use]
pub fn involves_other_shard(encoded: &[u8]) -> bool {
    matches!(
        encoded.get(size_of::<u32>()),
        Some(&(raw::MOVE | raw::LINK | raw::OFFER | raw::WITHDRAW | raw::FORGET_OUTGOING | raw::BATCH))
    )
}

/// Decodes a command if it is one with which an operator changes existing tasks.
pub(crate) fn change_of_tasks(encoded: &[u8]) -> Option<Command> {
    changes_tasks(encoded).then(|| read_command(encoded).and_then(RawCommand::into_command).ok())?
}

/// Returns whether an encoded command is one whose tasks [`TaskMachine::probe`](crate::TaskMachine::probe) reads.
#[must_use]
pub fn changes_tasks(encoded: &[u8]) -> bool {
    let kinds = [
        raw::PURGE,
        raw::PURGE_IF,
        raw::ERASE,
        raw::CANCEL,
        raw::CANCEL_IF,
        raw::REDRIVE,
        raw::RUN_NOW,
        raw::UPDATE,
        raw::IMPORT,
    ];
    encoded.get(size_of::<u32>()).is_some_and(|kind| kinds.contains(kind))
}

/// Turns the result of [`encode_create`] into a `CreateLinked` command.
#[must_use]
pub fn with_standings(create: &[u8], standings: &DependencyStatuses) -> Bytes {
    let mut out = Vec::with_capacity(create.len() + 32 * (1 + standings.len()));
    framed(&mut out, |out| {
        out.push(raw::CREATE_LINKED);
        link::put_standings(out, standings);
        out.extend_from_slice(&create[size_of::<u32>()..]);
    });
    out.into()
}

/// Decodes a log entry into its commands. This is for tools and tests; the state machine reads entries without
/// copying them.
///
/// # Errors
/// If the bytes are not an entry, or if a newer version wrote them.
pub fn decode_entry(entry: &[u8]) -> Result<(ShardTime, Vec<Command>), ReplicaFault> {
    let entry = plain_entry(entry)?;
    let mut reader = EntryReader::read(&entry)?;
    let mut commands = Vec::new();
    while let Some(raw) = reader.next()? {
        commands.push(raw.into_command()?);
    }
    Ok((reader.time, commands))
}

/// Returns the time of a log entry, without reading its commands.
///
/// # Errors
/// If the bytes are not an entry, or if a newer version wrote them.
pub fn entry_time(entry: &[u8]) -> Result<ShardTime, ReplicaFault> {
    Ok(EntryReader::read(entry)?.time)
}

/// Joins commands into one log entry.
#[derive(Debug)]
pub struct EntryBuilder {
    out: Vec<u8>,
    commands: u32,
}

impl EntryBuilder {
    /// Starts a log entry. `time` is the time at which its commands count as executed.
    #[must_use]
    pub fn new(time: impl Into<ShardTime>) -> Self {
        let time = time.into();
        let mut out = Vec::with_capacity(1_024);
        out.push(ClusterVersion::FIRST.number());
        put_u64(&mut out, time.elapsed.0);
        out.extend_from_slice(&time.ahead_ms().to_le_bytes());
        put_u32(&mut out, 0);
        Self { out, commands: 0 }
    }

    /// Switches the shard to `version`, starting with this entry. A shard never goes back to an older version.
    #[must_use]
    pub fn with_version(mut self, version: ClusterVersion) -> Self {
        self.out[0] = version.number();
        self
    }

    /// Adds a command to the log entry.
    pub fn push(&mut self, command: &Command) {
        put_command(&mut self.out, command);
        self.commands += 1;
    }

    /// Adds a command that was encoded by [`encode`] or [`encode_create`], perhaps on another thread.
    pub fn push_encoded(&mut self, command: &[u8]) {
        self.out.extend_from_slice(command);
        self.commands += 1;
    }

    /// Returns the size of the log entry so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.out.len()
    }

    /// Returns how many commands the log entry has so far.
    #[must_use]
    pub fn commands(&self) -> usize {
        self.commands as usize
    }

    /// Returns the bytes of the finished log entry.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        self.out[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&self.commands.to_le_bytes());
        self.out.into()
    }
}

/// Compresses the log entries of one shard.
#[derive(Debug, Default)]
pub struct EntryCompressor(Compressor);

impl EntryCompressor {
    /// Takes the result of [`EntryBuilder::finish`]. Returns it unchanged if compression does not pay, or if its
    /// cluster version does not know it.
    pub fn compress(&mut self, entry: Bytes) -> Bytes {
        // No replica would decompress a larger entry, so its shard would stop for good.
        if entry[0] < ClusterVersion::SECOND.number() || entry.len() > FRAME_BYTES_MAX {
            return entry;
        }
        let Some(frame) = self.0.compress(&entry) else { return entry };
        [&entry[..HEADER_BYTES - COMPRESSED.len()], &COMPRESSED, &frame].concat().into()
    }
}

/// Returns an entry as it was before it was compressed, if it was.
pub(crate) fn plain_entry(entry: &[u8]) -> Result<Cow<'_, [u8]>, MalformedBytes> {
    match entry.split_at_checked(HEADER_BYTES) {
        Some((header, frame)) if header.ends_with(&COMPRESSED) => {
            decompress(frame, FRAME_BYTES_MAX).map(Cow::Owned).ok_or(MalformedBytes("compressed entry"))
        }
        _ => Ok(Cow::Borrowed(entry)),
    }
}

/// Reads the commands of a log entry one after the other.
#[derive(Clone)]
pub(crate) struct EntryReader<'a> {
    /// The time of the log entry. Invariant: neither clock shows more than `Millis::MAX_NAMEABLE`.
    pub(crate) time: ShardTime,
    pub(crate) version: ClusterVersion,
    left: u32,
    reader: ByteReader<'a>,
}

impl<'a> EntryReader<'a> {
    pub(crate) fn read(entry: &'a [u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(entry);
        let version = ClusterVersion::new(reader.u8("entry version")?)
            .ok_or(MalformedBytes("unknown entry version"))?;
        let elapsed = Millis(reader.u64("entry time")?);
        let time = ShardTime::new(elapsed, reader.u64("entry wall clock")?.cast_signed());
        if time.elapsed.max(time.wall) > Millis::MAX_NAMEABLE {
            return Err(MalformedBytes("entry time is past the year 9999"));
        }
        let left = reader.u32("command count")?;
        Ok(Self { time, version, left, reader })
    }

    /// Returns how many commands are left. If the stored number is damaged, the result is still not more than the
    /// remaining bytes allow.
    pub(crate) fn len(&self) -> usize {
        (self.left as usize).min(self.reader.rest().len() / 5)
    }

    pub(crate) fn next(&mut self) -> Result<Option<RawCommand<'a>>, MalformedBytes> {
        self.next_bytes()?.map(RawCommand::read).transpose()
    }

    /// Returns the next command without decoding it.
    pub(crate) fn next_bytes(&mut self) -> Result<Option<&'a [u8]>, MalformedBytes> {
        if self.left == 0 {
            self.reader.end("bytes behind the last command")?;
            return Ok(None);
        }
        self.left -= 1;
        let len = self.reader.u32("command length")? as usize;
        self.reader.bytes(len, "command").map(Some)
    }
}

/// Appends to `out` the bytes that `body` writes, preceded by their length.
fn framed(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    put_u32(out, 0);
    body(out);
    let len = u32::try_from(out.len() - at - 4).expect("checked commands are far below 4 GiB");
    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

fn put_create(out: &mut Vec<u8>, queue: &QueueName, request: Option<RequestId>, tasks: &[NewTask]) {
    out.push(raw::CREATE);
    put_queue(out, queue);
    out.push(request.is_some().into());
    if let Some(request) = request {
        put_u128(out, request.0);
    }
    put_len(out, tasks.len());
    for task in tasks {
        item::put_item(out, task);
    }
}

fn put_command(out: &mut Vec<u8>, command: &Command) {
    framed(out, |out| match command {
        Command::Create { queue, request, tasks } => put_create(out, queue, *request, tasks),
        Command::Lease { queue, consumer, owner, is_managed, in_runs, filter, max, max_bytes, ttl } => {
            out.push(raw::LEASE);
            put_queue(out, queue);
            put_long_text(out, cut(consumer, CONSUMER_NAME_BYTES_MAX));
            put_u64(out, owner.0);
            out.push((*is_managed).into());
            put_u32(out, *max);
            put_u64(out, *max_bytes);
            put_u64(out, ttl.0);
            lease::put_options(out, *in_runs, filter);
        }
        Command::Settle(settlements) => {
            out.push(raw::SETTLE);
            put_len(out, settlements.len());
            for settlement in settlements {
                put_u128(out, settlement.id.0);
                put_u64(out, settlement.token.0);
                put_report(out, &settlement.report);
                put_verdict(out, &settlement.verdict);
            }
        }
        Command::Cancel(ids) => {
            out.push(raw::CANCEL);
            put_len(out, ids.len());
            for id in ids {
                put_u128(out, id.0);
            }
        }
        Command::Advance { limit } => {
            out.push(raw::ADVANCE);
            put_u32(out, *limit);
        }
        Command::SetQueue(set) => queue::put_set(out, set),
        Command::DeleteQueue { queue, etag } => queue::put_delete(out, queue, *etag),
        Command::SetPolicies(policies) => queue::put_policies(out, policies),
        Command::Pause(pause) => queue::put_pause(out, pause),
        Command::Purge(purge) => queue::put_purge(out, purge),
        Command::CancelIf(tasks) => {
            out.push(raw::CANCEL_IF);
            put_len(out, tasks.len());
            tasks.iter().for_each(|target| update::put_target(out, target));
        }
        Command::PurgeIf(tasks) => {
            out.push(raw::PURGE_IF);
            put_len(out, tasks.len());
            tasks.iter().for_each(|target| update::put_target(out, target));
        }
        Command::Redrive(tasks) => {
            out.push(raw::REDRIVE);
            put_len(out, tasks.len());
            for (target, delay) in tasks {
                update::put_target(out, target);
                put_u64(out, delay.0);
            }
        }
        Command::UpdateTask(task) => update::put_update(out, task),
        Command::RunNow(tasks) => {
            out.push(raw::RUN_NOW);
            put_len(out, tasks.len());
            tasks.iter().for_each(|target| update::put_target(out, target));
        }
        Command::FreeKey { queue, key } => {
            out.push(raw::FREE_KEY);
            put_queue(out, queue);
            item::put_key(out, key);
        }
        Command::Import(import) => import.put(out),
        Command::SetGroup(set) => queue::put_set_group(out, set),
        Command::SetSchedule(set) => schedule::put_set(out, set),
        Command::DeleteSchedule { queue, name, etag } => schedule::put_delete(out, queue, name, *etag),
        Command::PauseSchedule(pause) => schedule::put_pause(out, pause),
        Command::RunSchedule(run) => schedule::put_run(out, run),
        Command::Fire(fire) => schedule::put_fire(out, fire),
        Command::Move(step) => {
            out.push(raw::MOVE);
            step.write(out);
        }
        Command::Offer(offer) => {
            out.push(raw::OFFER);
            offer.put(out);
        }
        Command::ForgetOutgoing(bucket, rows) => {
            out.push(raw::FORGET_OUTGOING);
            bucket.put(out);
            rows.put(out);
        }
        Command::SendBack(tasks) => {
            out.push(raw::SEND_BACK);
            tasks.put(out);
        }
        Command::OpenBatch(open) => {
            out.push(raw::OPEN_BATCH);
            open.put(out);
        }
        Command::Batch(id, step) => {
            out.push(raw::BATCH);
            id.put(out);
            step.put(out);
        }
        Command::CreateIf(queue, condition, tasks) => {
            out.push(raw::CREATE_IF);
            condition.put(out);
            put_create(out, queue, None, tasks);
        }
        Command::Withdraw(withdrawal) => {
            out.push(raw::WITHDRAW);
            withdrawal.put(out);
        }
        Command::Erase(erase) => {
            out.push(raw::ERASE);
            erase.put(out);
        }
        Command::Requeue(queue, step) => {
            out.push(raw::REQUEUE);
            queue.put(out);
            step.put(out);
        }
        Command::Link(step) => {
            out.push(raw::LINK);
            step.write(out);
        }
        Command::CreateLinked { standings, queue, request, tasks } => {
            out.push(raw::CREATE_LINKED);
            link::put_standings(out, standings);
            put_create(out, queue, *request, tasks);
        }
    });
}

fn put_report(out: &mut Vec<u8>, report: &AttemptReport) {
    if report.run_micros > 0 {
        out.push(raw::RUN_TIME);
        put_u64(out, report.run_micros);
    }
    if let Some(output) = &report.output {
        out.push(raw::OUTPUT);
        put_u64(out, output.cause.map_or(0, |cause| cause.0));
        put_long_text(out, &output.stack_trace);
        put_long_text(out, &output.log);
    }
}

fn put_verdict(out: &mut Vec<u8>, verdict: &LeaseVerdict) {
    match verdict {
        LeaseVerdict::Ack => out.push(raw::ACK),
        LeaseVerdict::AckWith { result } => {
            out.push(raw::ACK_WITH);
            put_len(out, result.len());
            out.extend_from_slice(result);
        }
        LeaseVerdict::AckThen { result, follow_ups } => {
            out.push(raw::FOLLOW_UPS);
            framed(out, |out| follow_ups.put(out));
            let ack = if result.is_empty() {
                LeaseVerdict::Ack
            } else {
                LeaseVerdict::AckWith { result: result.clone() }
            };
            put_verdict(out, &ack);
        }
        LeaseVerdict::NackDead { reason } => {
            out.push(raw::NACK_DEAD);
            put_long_text(out, cut(reason, REASON_BYTES_MAX));
        }
        LeaseVerdict::ExtendWith { ttl, progress } => {
            out.push(raw::EXTEND_WITH);
            put_u64(out, ttl.0);
            put_long_text(out, cut(progress, PROGRESS_BYTES_MAX));
        }
        LeaseVerdict::Nack { delay, slow_group: Some(slow), reason } => {
            out.push(raw::NACK_SLOW);
            put_u64(out, slow.0);
            out.push(delay.is_some().into());
            if let Some(delay) = delay {
                put_u64(out, delay.0);
            }
            put_long_text(out, cut(reason, REASON_BYTES_MAX));
        }
        LeaseVerdict::Nack { delay: None, slow_group: None, reason } => {
            out.push(raw::NACK);
            put_long_text(out, cut(reason, REASON_BYTES_MAX));
        }
        LeaseVerdict::Nack { delay: Some(delay), slow_group: None, reason } => {
            out.push(raw::NACK_DELAY);
            put_u64(out, delay.0);
            put_long_text(out, cut(reason, REASON_BYTES_MAX));
        }
        LeaseVerdict::Release { delay } => {
            out.push(raw::RELEASE);
            put_u64(out, delay.0);
        }
        LeaseVerdict::Unsent => out.push(raw::UNSENT),
        LeaseVerdict::Lost => out.push(raw::LOST),
        LeaseVerdict::Silent => out.push(raw::SILENT),
        LeaseVerdict::Overdue => out.push(raw::OVERDUE),
        LeaseVerdict::Renew { ttl } => {
            out.push(raw::RENEW);
            put_u64(out, ttl.0);
        }
        LeaseVerdict::AckIfLeased => out.push(raw::ACK_IF_LEASED),
        LeaseVerdict::Withhold { span } => {
            out.push(raw::WITHHOLD);
            put_u64(out, span.0);
        }
        LeaseVerdict::Throttle { pause } => {
            out.push(raw::THROTTLE);
            put_u64(out, pause.0);
        }
        LeaseVerdict::Spare { ttl } => {
            out.push(raw::SPARE);
            put_u64(out, ttl.0);
        }
        LeaseVerdict::Alone { ttl, is_alone } => {
            out.push(raw::ALONE);
            put_u64(out, ttl.0);
            out.push((*is_alone).into());
        }
        LeaseVerdict::Extend { ttl } => {
            out.push(raw::EXTEND);
            put_u64(out, ttl.0);
        }
    }
}
