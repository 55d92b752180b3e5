//! The values of the rows of a task: body, schedule and state.

use z4_types::{DurationMs, LeaseToken, Millis, Priority, TaskId, TaskState};

use super::AttemptHistory;
use super::run::RunFlags;
use crate::FailureCause;
use crate::clock::{BucketTime, Elapsed};
use crate::codec::{ByteReader, MalformedBytes, RawTask, put_retry, put_u32, put_u64, read_retry};
use crate::command::{DueTime, RetryPolicy};
use crate::fair::GroupNumber;
use crate::lifecycle::{LeaseTerm, Status};
use crate::rows::key;
use crate::rows::signature::MetadataBloom;
use crate::task_types::TypeHash;

const BODY_VERSION: u8 = 1;
const STATE_VERSION: u8 = 1;
/// The version of a state row that has an [`AttemptHistory`].
const STATE_WITH_HISTORY: u8 = 2;

const DEFAULT_PRIORITY: u8 = 1;
const DEFAULT_TTL: u8 = 2;
const DEFAULT_MAX_ATTEMPTS: u8 = 4;
const DEFAULT_RETRY: u8 = 8;
const HAS_IMPORTED_FROM: u8 = 16;

/// This is stored instead of a group number if the group is identified by its name. The name is in the body of the
/// task.
const NAMED: u32 = u32::MAX;

const HAS_STATE: u8 = 1;
const HAS_TTL: u8 = 2;
const HAS_KEY: u8 = 4;
const IS_DATED: u8 = 8;
const HAS_SIGNATURE: u8 = 16;
const HAS_DURATIONS: u8 = 32;

// The flags of a state row. Most of them say that a field is present.
const STATE_HAS_NEXT_TRY: u16 = 1;
const STATE_HAS_TTL: u16 = 2;
const STATE_HAS_RESULT: u16 = 4;
const STATE_HAS_GROUP: u16 = 8;
const STATE_HAS_BLOCKERS: u16 = 16;
const STATE_HAS_POLICY: u16 = 32;
const STATE_HAS_RETRY: u16 = 64;
const STATE_HAS_KEY: u16 = 128;
const STATE_IS_DATED: u16 = 256;
const STATE_HAS_INTERRUPTIONS: u16 = 512;
const STATE_IS_BLAMED: u16 = 1_024;
const STATE_TAKES_LATE_ACK: u16 = 2_048;
const STATE_HAS_TIME_LIMIT: u16 = 4_096;
const STATE_HAS_DEADLINE: u16 = 8_192;
const STATE_HAS_KEEP: u16 = 16_384;
const STATE_HAS_BEGUN: u16 = 32_768;

/// The settings of the queue at the time when a task was created, for the fields that the task's creator left open.
/// A field is `None` if the task has its own value, or if the built-in default applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Defaults {
    pub(crate) priority: Option<Priority>,
    /// How long after its creation the task expires, unless it has a TTL of its own. Computed from the queue's
    /// setting, which counts from the due time.
    pub(crate) ttl: Option<DurationMs>,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry: Option<RetryPolicy>,
    /// Not a setting: the number of the queue that an imported task was exported from. Needs cluster version 3.
    pub(crate) imported_from: Option<u32>,
}

impl Defaults {
    fn write(&self, out: &mut Vec<u8>) {
        let bit = |is_some, bit| if is_some { bit } else { 0 };
        out.push(
            bit(self.priority.is_some(), DEFAULT_PRIORITY)
                | bit(self.ttl.is_some(), DEFAULT_TTL)
                | bit(self.max_attempts.is_some(), DEFAULT_MAX_ATTEMPTS)
                | bit(self.retry.is_some(), DEFAULT_RETRY)
                | bit(self.imported_from.is_some(), HAS_IMPORTED_FROM),
        );
        if let Some(priority) = self.priority {
            out.push(priority.0);
        }
        if let Some(ttl) = self.ttl {
            put_u64(out, ttl.0);
        }
        if let Some(max_attempts) = self.max_attempts {
            put_u32(out, max_attempts);
        }
        if let Some(retry) = &self.retry {
            put_retry(out, retry);
        }
        if let Some(queue) = self.imported_from {
            put_u32(out, queue);
        }
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let flags = reader.u8("defaults flags")?;
        let known = DEFAULT_PRIORITY | DEFAULT_TTL | DEFAULT_MAX_ATTEMPTS | DEFAULT_RETRY | HAS_IMPORTED_FROM;
        if flags & !known != 0 {
            return Err(MalformedBytes("unknown defaults flags"));
        }
        let mut defaults = Self::default();
        if flags & DEFAULT_PRIORITY != 0 {
            defaults.priority = Some(Priority(reader.u8("default priority")?));
        }
        if flags & DEFAULT_TTL != 0 {
            defaults.ttl = Some(DurationMs(reader.u64("default ttl")?));
        }
        if flags & DEFAULT_MAX_ATTEMPTS != 0 {
            defaults.max_attempts = Some(reader.u32("default max_attempts")?);
        }
        if flags & DEFAULT_RETRY != 0 {
            defaults.retry = Some(read_retry(reader)?);
        }
        if flags & HAS_IMPORTED_FROM != 0 {
            defaults.imported_from = Some(reader.u32("queue of an imported task")?);
        }
        Ok(defaults)
    }

    /// Sets the fields that the task's creator left open to these defaults.
    pub(crate) fn fill(&self, item: &mut RawTask<'_>) {
        item.priority = item.priority.or(self.priority);
        item.ttl = item.ttl.or(self.ttl);
        item.max_attempts = item.max_attempts.or(self.max_attempts);
        item.retry = item.retry.or(self.retry);
    }
}

/// Appends the stored value for the body of a task.
pub(crate) fn write_body(defaults: &Defaults, item: &RawTask<'_>, out: &mut Vec<u8>) {
    out.push(BODY_VERSION);
    defaults.write(out);
    out.extend_from_slice(item.raw);
}

/// Reads only the queue's defaults in the stored body of a task.
pub(crate) fn read_defaults(value: &[u8]) -> Result<Defaults, MalformedBytes> {
    let mut reader = ByteReader::new(value);
    check_body(&mut reader)?;
    Defaults::read(&mut reader)
}

/// Reads a string with a u16 length prefix. Most are empty, which lets us skip UTF-8 validation.
#[inline(always)]
fn read_short_text<'a>(reader: &mut ByteReader<'a>, what: &'static str) -> Result<&'a str, MalformedBytes> {
    match reader.u16(what)? {
        0 => Ok(""),
        len => reader.text(len.into(), what),
    }
}

/// Reads the stored body of a task. Returns the task as it was in the log entry, with the defaults of its queue
/// filled in.
pub(crate) fn read_body(value: &[u8]) -> Result<RawTask<'_>, MalformedBytes> {
    read_body_with(value, RawTask::read)
}

/// Like [`read_body`], but leaves out the labels, so the size of the task does not matter.
pub(crate) fn read_unlabelled_body(value: &[u8]) -> Result<RawTask<'_>, MalformedBytes> {
    read_body_with(value, RawTask::read_without_labels)
}

fn read_body_with<'a>(
    value: &'a [u8],
    read_item: impl FnOnce(&mut ByteReader<'a>) -> Result<RawTask<'a>, MalformedBytes>,
) -> Result<RawTask<'a>, MalformedBytes> {
    let mut reader = ByteReader::new(value);
    check_body(&mut reader)?;
    let defaults = Defaults::read(&mut reader)?;
    let mut item = read_item(&mut reader)?;
    defaults.fill(&mut item);
    reader.end("trailing bytes in a body row")?;
    Ok(item)
}

fn check_body(reader: &mut ByteReader<'_>) -> Result<(), MalformedBytes> {
    if reader.u8("body version")? == BODY_VERSION {
        Ok(())
    } else {
        Err(MalformedBytes("unknown body version"))
    }
}

/// The stored value for a waiting task in the order of its queue. It has everything that is needed to lease the
/// task for the first time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScheduledRow {
    /// Whether the state of the task is stored in a row of its own. New tasks have no such row yet.
    pub(crate) has_state: bool,
    pub(crate) payload_bytes: u32,
    /// When the task expires. `Millis::NEVER`, if it has no TTL.
    pub(crate) ttl_at: Millis,
    /// Whether the task has a key.
    pub(crate) has_key: bool,
    /// Whether the task is due at a date that the user has set. See [`State::is_dated`].
    pub(crate) is_dated: bool,
    /// Zero if the task has a state row, which has them instead.
    pub(crate) durations: OwnDurations,
}

/// A task's own time limit and `keep`. Leases and acks don't read the body, so a new task carries these in the row by
/// which it waits. That needs cluster version 3. Zero: the task has no such value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OwnDurations {
    pub(crate) time_limit: DurationMs,
    pub(crate) keep: DurationMs,
}

impl OwnDurations {
    /// Each duration takes 48 bits, which is enough for 8,900 years.
    pub(crate) const BYTES: usize = 12;

    pub(crate) fn is_set(self) -> bool {
        self != Self::default()
    }

    /// Returns whether [`OwnDurations::write`] can store both durations.
    pub(crate) fn fits(self) -> bool {
        (self.time_limit.0 | self.keep.0) >> 48 == 0
    }

    pub(crate) fn write(self) -> [u8; Self::BYTES] {
        debug_assert!(self.fits(), "a task with longer durations has a state row");
        let both = u128::from(self.keep.0) << 48 | u128::from(self.time_limit.0);
        *both.to_le_bytes().first_chunk().expect("has 16 bytes")
    }

    pub(crate) fn read(bytes: &[u8; Self::BYTES]) -> Self {
        let mut both = [0; 16];
        both[..Self::BYTES].copy_from_slice(bytes);
        let both = u128::from_le_bytes(both);
        Self { time_limit: DurationMs(both as u64 & ((1 << 48) - 1)), keep: DurationMs((both >> 48) as u64) }
    }
}

impl ScheduledRow {
    /// The largest size of the stored value.
    pub(crate) const BYTES_MAX: usize = 21 + OwnDurations::BYTES;

    /// Writes the stored value for a waiting task into `out`, and returns the part of `out` that is used.
    pub(crate) fn write<'o>(&self, signature: MetadataBloom, out: &'o mut [u8; Self::BYTES_MAX]) -> &'o [u8] {
        let has_ttl = self.ttl_at != Millis::NEVER;
        out[0] = if self.has_state { HAS_STATE } else { 0 }
            | if has_ttl { HAS_TTL } else { 0 }
            | if self.has_key { HAS_KEY } else { 0 }
            | if self.is_dated { IS_DATED } else { 0 };
        out[1..5].copy_from_slice(&self.payload_bytes.to_le_bytes());
        if has_ttl {
            out[5..13].copy_from_slice(&self.ttl_at.0.to_le_bytes());
        }
        let mut end = if has_ttl { 13 } else { 5 };
        if self.durations.is_set() {
            out[0] |= HAS_DURATIONS;
            out[end..end + OwnDurations::BYTES].copy_from_slice(&self.durations.write());
            end += OwnDurations::BYTES;
        }
        if self.has_state || signature == MetadataBloom::UNKNOWN {
            return &out[..end];
        }
        out[0] |= HAS_SIGNATURE;
        out[end..end + 8].copy_from_slice(&signature.0.to_le_bytes());
        &out[..end + 8]
    }

    /// Returns the signature of the task's metadata from a stored value. Only searches need it.
    #[inline]
    pub(crate) fn signature(value: &[u8]) -> MetadataBloom {
        match value.split_last_chunk() {
            Some(([flags, ..], bits)) if flags & HAS_SIGNATURE != 0 => {
                MetadataBloom(u64::from_le_bytes(*bits))
            }
            _ => MetadataBloom::UNKNOWN,
        }
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let flags = reader.u8("schedule flags")?;
        let payload_bytes = reader.u32("schedule payload length")?;
        let ttl_at = if flags & HAS_TTL != 0 { Millis(reader.u64("schedule ttl")?) } else { Millis::NEVER };
        let mut durations = OwnDurations::default();
        if flags & HAS_DURATIONS != 0 {
            let bytes = reader.rest().first_chunk().ok_or(MalformedBytes("schedule durations"))?;
            durations = OwnDurations::read(bytes);
        }
        Ok(Self {
            durations,
            has_state: flags & HAS_STATE != 0,
            payload_bytes,
            ttl_at,
            has_key: flags & HAS_KEY != 0,
            is_dated: flags & IS_DATED != 0,
        })
    }
}

/// The stored value in the index of tasks by `deliver_at`. If the task is not waiting, both fields are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DatedRow {
    /// When the task is tried next. See [`State::next_try`].
    next_try: Millis,
    /// When the failed task is tried again, if the other tasks of its group have to wait for that. Otherwise 0.
    held_until: Elapsed,
}

impl DatedRow {
    pub(crate) fn write(self) -> [u8; 16] {
        let mut value = [0; 16];
        value[..8].copy_from_slice(&self.next_try.0.to_le_bytes());
        value[8..].copy_from_slice(&self.held_until.0.to_le_bytes());
        value
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let dated =
            Self { next_try: Millis(reader.u64("next try")?), held_until: Elapsed(reader.u64("hold")?) };
        reader.end("trailing bytes in a date index row").map(|()| dated)
    }

    /// Returns when the waiting task is tried next.
    pub(crate) fn tried_at(self, time: BucketTime) -> Millis {
        self.next_try.max(time.wall_at(self.held_until))
    }
}

/// How the state of a task refers to its group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum GroupMember {
    /// The task has no group.
    #[default]
    None,
    /// The group is identified by its name, which is in the body of the task.
    Named,
    /// The group is identified by its number. A group keeps its number only while it has waiting or leased tasks.
    /// So this is used for leased tasks only.
    Leased(GroupNumber),
}

/// The state of a task, without its texts. It is `Copy`, so that it can be kept longer than the row that it was
/// read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) status: Status,
    /// Whether the task has a key, which is in its body. The key belongs to the task while the task is open.
    pub(crate) has_key: bool,
    pub(crate) queue: u32,
    pub(crate) priority: u8,
    /// When the user wants the task to be delivered, in wall-clock time. Failures do not change this.
    pub(crate) deliver_at: Millis,
    /// When a waiting task is tried next, in wall-clock time. Waiting tasks are sorted by this time. Tasks that are
    /// not waiting keep the value from when they last waited.
    pub(crate) next_try: Millis,
    /// Whether `next_try` is a date that the user has set. If so, the task still waits for this date when the wall
    /// clock is set back.
    pub(crate) is_dated: bool,
    /// When the back-off of a failed task ends. `next_try` is computed from this, and is corrected if the wall clock is
    /// set. Invariant: if there is one, the task is waiting and has a retry row.
    pub(crate) retry_at: Option<Elapsed>,
    pub(crate) deliveries: u32,
    pub(crate) failures: u32,
    pub(crate) payload_bytes: u32,
    /// The token of the last lease, or 0 if the task was never leased. Invariant: unique in the bucket, and grows
    /// with each lease.
    pub(crate) token: LeaseToken,
    /// When the task expires, or `Millis::NEVER`. If it is dead or finished: when it is deleted, unless the retention
    /// of its queue decides that.
    pub(crate) ttl_at: Millis,
    /// How often the state of the task was written to storage. 0 if that never happened: new tasks have no stored
    /// state.
    pub(crate) revision: u32,
    /// Length of the result in bytes. Only a finished task can have a result.
    pub(crate) result_bytes: Option<u32>,
    /// Which group the task belongs to.
    pub(crate) member: GroupMember,
    /// The number of attempts and the back-off that were set when somebody redrove the task. They replace the
    /// values in the body of the task.
    pub(crate) policy: Option<(u32, RetryPolicy)>,
    /// How often in a row a lease has ended without a report.
    pub(crate) interruptions: u8,
    /// For a leased task: what is known about its run.
    pub(crate) run: RunFlags,
    /// Whether the last lease has ended without a report, and nothing has happened to the task since.
    pub(crate) takes_late_ack: bool,
    /// The task's own limit for an attempt, as in its body. Zero: none.
    pub(crate) time_limit: DurationMs,
    /// How long the task itself asks to be kept, as in its body. Zero: it does not.
    pub(crate) keep: DurationMs,
    /// What is known about the attempts of the task.
    pub(crate) history: AttemptHistory,
}

/// The texts that are stored with the state of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Texts<'a> {
    /// The name of the consumer that has leased the task, or was the last to do so.
    pub(crate) consumer: &'a str,
    /// The reason for the last failure. Empty, if there was none.
    pub(crate) last_error: &'a str,
    /// The last progress message of a consumer.
    pub(crate) progress: &'a str,
}

/// [`Texts`] that can be kept longer than the row that they were read from.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnedTexts {
    pub(crate) consumer: String,
    pub(crate) last_error: String,
    pub(crate) progress: String,
}

impl Texts<'_> {
    pub(crate) fn bytes(&self) -> usize {
        self.consumer.len() + self.last_error.len() + self.progress.len()
    }
}

impl OwnedTexts {
    pub(crate) fn as_texts(&self) -> Texts<'_> {
        Texts { consumer: &self.consumer, last_error: &self.last_error, progress: &self.progress }
    }
}

impl From<Texts<'_>> for OwnedTexts {
    fn from(texts: Texts<'_>) -> Self {
        Self {
            consumer: texts.consumer.to_owned(),
            last_error: texts.last_error.to_owned(),
            progress: texts.progress.to_owned(),
        }
    }
}

impl State {
    fn flags(&self) -> u16 {
        let flags = [
            (self.next_try != self.deliver_at, STATE_HAS_NEXT_TRY),
            (self.ttl_at != Millis::NEVER, STATE_HAS_TTL),
            (self.result_bytes.is_some(), STATE_HAS_RESULT),
            (self.member != GroupMember::None, STATE_HAS_GROUP),
            (self.blockers() > 0, STATE_HAS_BLOCKERS),
            (self.policy.is_some(), STATE_HAS_POLICY),
            (self.retry_at.is_some(), STATE_HAS_RETRY),
            (self.has_key, STATE_HAS_KEY),
            (self.is_dated, STATE_IS_DATED),
            (self.interruptions > 0, STATE_HAS_INTERRUPTIONS),
            (matches!(self.run, RunFlags::Unmanaged | RunFlags::Alone), STATE_IS_BLAMED),
            (matches!(self.run, RunFlags::Begun | RunFlags::Alone), STATE_HAS_BEGUN),
            (self.takes_late_ack, STATE_TAKES_LATE_ACK),
            (self.time_limit.0 > 0, STATE_HAS_TIME_LIMIT),
            (self.has_deadline(), STATE_HAS_DEADLINE),
            (self.keep.0 > 0, STATE_HAS_KEEP),
        ];
        flags.into_iter().fold(0, |set, (is_set, flag)| set | if is_set { flag } else { 0 })
    }

    /// Appends the stored value for this state and its texts.
    pub(crate) fn write(&self, texts: Texts<'_>, out: &mut Vec<u8>) {
        let has_history = self.history != AttemptHistory::default();
        let version = if has_history { STATE_WITH_HISTORY } else { STATE_VERSION };
        let phase = if let Status::Parked(_) = self.status { key::PARKED } else { self.phase() as u8 };
        out.extend_from_slice(&[version, phase]);
        out.extend_from_slice(&self.flags().to_le_bytes());
        out.push(self.priority);
        put_u64(out, self.deliver_at.0);
        let at = match self.status {
            Status::Waiting { holds_group_until } => holds_group_until.unwrap_or_default().0,
            Status::Parked(task_type) => task_type.0,
            Status::Blocked { .. } => 0,
            Status::Leased(term) => term.until.0,
            Status::Dead { since: at } | Status::Finished { at, .. } => at.0,
        };
        put_u64(out, at);
        put_u64(out, self.token.0);
        for count in [self.deliveries, self.failures, self.payload_bytes, self.revision] {
            put_u32(out, count);
        }
        if self.next_try != self.deliver_at {
            put_u64(out, self.next_try.0);
        }
        if self.ttl_at != Millis::NEVER {
            put_u64(out, self.ttl_at.0);
        }
        if let Some(bytes) = self.result_bytes {
            put_u32(out, bytes);
        }
        match self.member {
            GroupMember::None => {}
            GroupMember::Leased(number) if self.phase() == TaskState::Leased => put_u32(out, number.0),
            _ => put_u32(out, NAMED),
        }
        if self.blockers() > 0 {
            put_u32(out, self.blockers());
        }
        if let Some((max_attempts, retry)) = &self.policy {
            put_u32(out, *max_attempts);
            put_retry(out, retry);
        }
        if let Some(retry_at) = self.retry_at {
            put_u64(out, retry_at.0);
        }
        if self.interruptions > 0 {
            out.push(self.interruptions);
        }
        if self.time_limit.0 > 0 {
            put_u64(out, self.time_limit.0);
        }
        if self.has_deadline() {
            put_u64(out, self.lease().deadline.0);
        }
        if self.keep.0 > 0 {
            put_u64(out, self.keep.0);
        }
        if has_history {
            self.history.write(out);
        }
        for text in [texts.consumer, texts.last_error, texts.progress] {
            let len = u16::try_from(text.len()).expect("texts were cut to a few KiB before");
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(text.as_bytes());
        }
    }

    /// Reads the stored state of a task, and its texts.
    pub(crate) fn read(id: TaskId, value: &[u8]) -> Result<(Self, Texts<'_>), MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let version = reader.u8("state version")?;
        if !matches!(version, STATE_VERSION | STATE_WITH_HISTORY) {
            return Err(MalformedBytes("unknown state version"));
        }
        let number = reader.u8("task state")?;
        let is_parked = number == key::PARKED;
        let phase = if is_parked { Some(TaskState::Waiting) } else { TaskState::from_number(number) };
        let phase = phase.ok_or(MalformedBytes("unknown task state"))?;
        let flags = reader.u16("state flags")?;

        let has = |flag| flags & flag != 0;
        let priority = reader.u8("state priority")?;
        let deliver_at = Millis(reader.u64("state deliver_at")?);
        let at = reader.u64("state at")?;
        let status = match phase {
            TaskState::Waiting if is_parked => Status::Parked(TypeHash(at)),
            TaskState::Waiting => Status::Waiting { holds_group_until: Elapsed(at).nonzero() },
            TaskState::Blocked => Status::Blocked { blockers: 0 },
            TaskState::Leased => Status::Leased(LeaseTerm { until: Elapsed(at), deadline: Elapsed::NEVER }),
            TaskState::Dead => Status::Dead { since: Millis(at) },
            TaskState::Done | TaskState::Cancelled | TaskState::Expired => {
                Status::Finished { outcome: phase, at: Millis(at) }
            }
        };

        let mut state = Self {
            status,
            has_key: has(STATE_HAS_KEY),
            queue: id.queue(),
            priority,
            deliver_at,
            next_try: deliver_at,
            is_dated: has(STATE_IS_DATED),
            retry_at: None,
            token: LeaseToken(reader.u64("state token")?),
            deliveries: reader.u32("deliveries")?,
            failures: reader.u32("failures")?,
            payload_bytes: reader.u32("state payload length")?,
            revision: reader.u32("state revision")?,
            ttl_at: Millis::NEVER,
            result_bytes: None,
            member: GroupMember::None,
            policy: None,
            interruptions: 0,
            run: match (has(STATE_IS_BLAMED), has(STATE_HAS_BEGUN)) {
                (false, false) => RunFlags::Held,
                (false, true) => RunFlags::Begun,
                (true, true) => RunFlags::Alone,
                (true, false) => RunFlags::Unmanaged,
            },
            takes_late_ack: has(STATE_TAKES_LATE_ACK),
            time_limit: DurationMs(0),
            keep: DurationMs(0),
            history: AttemptHistory::default(),
        };
        if has(STATE_HAS_NEXT_TRY) {
            state.next_try = Millis(reader.u64("state next try")?);
        }
        if has(STATE_HAS_TTL) {
            state.ttl_at = Millis(reader.u64("state ttl")?);
        }
        if has(STATE_HAS_RESULT) {
            state.result_bytes = Some(reader.u32("state result length")?);
        }
        if has(STATE_HAS_GROUP) {
            state.member = match reader.u32("state group")? {
                NAMED => GroupMember::Named,
                number if phase == TaskState::Leased => GroupMember::Leased(GroupNumber(number)),
                _ => return Err(MalformedBytes("a task that is not leased refers to its group by number")),
            };
        }
        if has(STATE_HAS_BLOCKERS) {
            let Status::Blocked { blockers } = &mut state.status else {
                return Err(MalformedBytes("a task that is not blocked has blockers"));
            };
            *blockers = reader.u32("state blockers")?;
        }
        if has(STATE_HAS_POLICY) {
            state.policy = Some((reader.u32("state attempts")?, read_retry(&mut reader)?));
        }
        if has(STATE_HAS_RETRY) {
            state.retry_at = Some(Elapsed(reader.u64("state retry")?));
        }
        if has(STATE_HAS_INTERRUPTIONS) {
            state.interruptions = reader.u8("state interruptions")?;
        }
        if has(STATE_HAS_TIME_LIMIT) {
            state.time_limit = DurationMs(reader.u64("state time limit")?);
        }
        if has(STATE_HAS_DEADLINE) {
            let Status::Leased(term) = &mut state.status else {
                return Err(MalformedBytes("a task that is not leased has a deadline"));
            };
            term.deadline = Elapsed(reader.u64("state deadline")?);
        }
        if has(STATE_HAS_KEEP) {
            state.keep = DurationMs(reader.u64("state keep")?);
        }
        if version == STATE_WITH_HISTORY {
            state.history = AttemptHistory::read(&mut reader)?;
        }
        let texts = Texts {
            consumer: read_short_text(&mut reader, "state consumer")?,
            last_error: read_short_text(&mut reader, "state last error")?,
            progress: read_short_text(&mut reader, "state progress")?,
        };
        reader.end("trailing bytes in a state row")?;
        Ok((state, texts))
    }

    /// Returns the value that is stored for this task while it is waiting.
    pub(crate) fn scheduled(&self, has_state: bool) -> ScheduledRow {
        ScheduledRow {
            has_state,
            durations: if has_state { OwnDurations::default() } else { self.own_durations() },
            payload_bytes: self.payload_bytes,
            ttl_at: self.ttl_at,
            has_key: self.has_key,
            is_dated: self.is_dated,
        }
    }

    pub(crate) fn own_durations(&self) -> OwnDurations {
        OwnDurations { time_limit: self.time_limit, keep: self.keep }
    }

    /// Returns the state of a new task. It is not stored, because all of it can be computed from the task's body
    /// and id.
    pub(crate) fn pristine(id: TaskId, item: &RawTask<'_>) -> Self {
        let deliver_at = item.deliver_at(id.created_at());
        Self {
            status: Status::WAITING,
            has_key: item.key.is_some(),
            queue: id.queue(),
            priority: item.priority.unwrap_or_default().0,
            deliver_at,
            next_try: deliver_at,
            is_dated: matches!(item.due, DueTime::At(_)),
            retry_at: None,
            deliveries: 0,
            failures: 0,
            payload_bytes: item.payload_bytes(),
            token: LeaseToken(0),
            ttl_at: item.ttl_at(id.created_at()),
            revision: 0,
            result_bytes: None,
            member: if item.group.is_some() { GroupMember::Named } else { GroupMember::None },
            policy: None,
            interruptions: 0,
            run: RunFlags::Held,
            takes_late_ack: false,
            time_limit: item.time_limit.unwrap_or_default(),
            keep: item.keep.unwrap_or_default(),
            history: AttemptHistory::default(),
        }
    }

    /// Returns the time by which a finished task is sorted among those of its queue, whose retention deletes the first
    /// ones. A task with a `keep` of its own comes last, and is deleted at `ttl_at`.
    pub(crate) fn retained_from(&self) -> Millis {
        if self.keep.0 > 0 {
            Millis::MAX_NAMEABLE
        } else {
            self.ended_at().expect("only finished tasks are retained")
        }
    }

    /// Returns the cause of the task's last failure, whose text is `last_error`.
    pub(crate) fn cause(&self, last_error: &str) -> FailureCause {
        self.history
            .failure
            .and_then(|failure| failure.cause)
            .unwrap_or_else(|| FailureCause::of(last_error, ""))
    }

    /// Returns the key of the state row of this task.
    pub(crate) fn key(&self, id: TaskId) -> [u8; 17] {
        if self.phase() == TaskState::Leased { key::leased(id) } else { key::state(id) }
    }

    /// Returns the row of this task in the index by `deliver_at`, as key and value, if it needs one. Leased tasks
    /// that were due when they were created do not: the state rows of leased tasks are sorted by creation time.
    pub(crate) fn by_date(&self, id: TaskId) -> Option<([u8; 30], DatedRow)> {
        // Recent tasks have an index of their own.
        if self.history.recent_row.is_some() {
            return None;
        }

        let is_in_place = self.phase() == TaskState::Leased && self.deliver_at == id.created_at();
        let value = match self.phase() {
            TaskState::Waiting => {
                DatedRow { next_try: self.next_try, held_until: self.holds_group_until().unwrap_or_default() }
            }
            // Otherwise the row would have to be written again whenever a lease is extended.
            _ => DatedRow { next_try: Millis(0), held_until: Elapsed(0) },
        };
        (!is_in_place).then(|| (key::by_date(self.queue, self.phase(), self.deliver_at, id), value))
    }

    /// Returns when a waiting task is tried next. This may be later than `next_try` if the other tasks of its group
    /// have to wait for this one.
    pub(crate) fn tried_at(&self, time: BucketTime) -> Millis {
        DatedRow { next_try: self.next_try, held_until: self.holds_group_until().unwrap_or_default() }
            .tried_at(time)
    }
}
