//! The values of rows with counters: those of the shard, of a bucket and of a queue. Each is written at most once
//! for each log entry.

use z4_types::{ClusterVersion, LeaseToken, Millis, QueueName, ShardTime};

use super::RecentIndex;
use super::moves::ClockShifts;
use crate::clock::{BucketTime, Elapsed};
use crate::codec::{ByteReader, MalformedBytes, put_u32, put_u64};
use crate::counts::stats::QueueStats;
use crate::fair::TokenBucket;

const META_VERSION: u8 = 1;
const QUEUE_VERSION: u8 = 1;

/// Returns the stored value for the version and the time of the last applied log entry.
pub(crate) fn write_time(version: ClusterVersion, time: ShardTime) -> [u8; 17] {
    let mut value = [version.number(); 17];
    value[1..9].copy_from_slice(&time.elapsed.0.to_le_bytes());
    value[9..].copy_from_slice(&time.wall.0.to_le_bytes());
    value
}

pub(crate) fn read_time(value: &[u8]) -> Result<(ClusterVersion, ShardTime), MalformedBytes> {
    let mut reader = ByteReader::new(value);
    let version =
        ClusterVersion::new(reader.u8("time version")?).ok_or(MalformedBytes("unknown time version"))?;
    let elapsed = Millis(reader.u64("elapsed time")?);
    let time = ShardTime { elapsed, wall: Millis(reader.u64("wall clock")?) };
    reader.end("trailing bytes in the time row")?;
    Ok((version, time))
}

/// The counters of a bucket. When the bucket moves to another shard, its counters move, too, so that no id is used
/// twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The difference between the elapsed time of this bucket and that of the shard, in milliseconds. Two
    /// shards can have different elapsed times, and the rows of a bucket keep those of the shard where it was created.
    pub(crate) ahead_ms: i64,
    /// The creation time of the newest task in the bucket. May be in the future if the wall clock was set back.
    pub(crate) latest: Millis,
    /// How many queue numbers were assigned so far. The numbers of deleted queues can be used again.
    pub(crate) next_queue: u32,
    /// The counter for the id of the next task. Invariant: larger than the counters of all ids so far.
    pub(crate) next_counter: u64,
    /// The token for the next lease. Invariant: larger than all tokens so far. The first one is 1, so that 0 can
    /// mean "no lease".
    pub(crate) next_token: u64,
    /// The highest etag that any deleted queue or schedule had. New queues and schedules start with a higher one.
    pub(crate) spent_etag: u64,
    /// The floor of the policies to which the numbers of this bucket were raised. The etags of its tasks count from
    /// here.
    pub(crate) floor: u64,
    /// Number of schedules in the bucket.
    pub(crate) schedules: u64,
    /// Which tasks still have to be moved in the order by due time, because the wall clock was changed.
    pub(crate) moves: ClockShifts,
}

impl Meta {
    /// The counters of a new bucket, which are not stored yet.
    pub(crate) const NEW: Self = Self {
        ahead_ms: 0,
        latest: Millis(0),
        next_queue: 0,
        next_counter: 1,
        next_token: 1,
        spent_etag: 0,
        floor: 0,
        schedules: 0,
        moves: ClockShifts::NONE,
    };

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.push(META_VERSION);
        put_u64(out, self.ahead_ms.cast_unsigned());
        put_u64(out, self.latest.0);
        put_u32(out, self.next_queue);
        for count in [self.next_counter, self.next_token, self.spent_etag, self.floor, self.schedules] {
            put_u64(out, count);
        }
        self.moves.write(out);
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("bucket version")? != META_VERSION {
            return Err(MalformedBytes("unknown bucket version"));
        }
        let meta = Self {
            ahead_ms: reader.u64("bucket time")?.cast_signed(),
            latest: Millis(reader.u64("latest creation")?),
            next_queue: reader.u32("next queue")?,
            next_counter: reader.u64("next task counter")?,
            next_token: reader.u64("next token")?,
            spent_etag: reader.u64("spent etag")?,
            floor: reader.u64("floor")?,
            schedules: reader.u64("number of schedules")?,
            moves: ClockShifts::read(&mut reader)?,
        };
        reader.end("trailing bytes in the row of a bucket")?;
        Ok(meta)
    }

    /// Converts a time of the shard to the time of this bucket, whose elapsed time may have started in another
    /// shard.
    pub(crate) fn time_at(&self, time: ShardTime) -> BucketTime {
        BucketTime { elapsed: Elapsed(time.elapsed.0.saturating_add_signed(self.ahead_ms)), wall: time.wall }
    }
}

/// How many waiting tasks of a queue are due. Due times are divided into steps of ten seconds. This has the counts
/// up to the current step. Each later step has a row of its own for its count (see `counts/due_counts.rs`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CountedDue {
    /// The number of the current ten-second step. Invariant: not later than the step of the wall clock.
    pub(crate) step: u64,
    /// Number of waiting tasks that were due before the current step.
    pub(crate) passed: u64,
    /// Number of waiting tasks that are due in the current step.
    pub(crate) current: u64,
}

/// How much of its rate limit a queue has used, and what its circuit breaker has counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeliveryState {
    /// The token bucket of the rate limit.
    pub(crate) bucket: TokenBucket,
    /// The start of the time window in which the circuit breaker counts deliveries.
    pub(crate) window: Elapsed,
    /// Number of deliveries that have ended in the present time window of the circuit breaker.
    pub(crate) ended: u32,
    /// How many of the deliveries that have ended in the present time window have failed.
    pub(crate) failed: u32,
    /// The token of the lease with which the circuit breaker tests whether deliveries succeed again. 0 if there is
    /// no such lease.
    pub(crate) probe: LeaseToken,
}

/// The stored value for a queue: its name and counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueRecord {
    pub(crate) name: QueueName,
    pub(crate) stats: QueueStats,
    pub(crate) counted: CountedDue,
    /// Number of waiting tasks without a group for each priority that has any. Sorted by priority.
    pub(crate) lines: Vec<(u8, u64)>,
    /// Number of waiting tasks with a group for each priority that has any. Sorted by priority.
    pub(crate) grouped: Vec<(u8, u64)>,
    pub(crate) served: DeliveryState,
    pub(crate) recent: RecentIndex,
}

impl QueueRecord {
    /// Appends the stored value for a queue. `lines` and `grouped` may contain priorities without tasks, which are
    /// left out.
    pub(crate) fn write(
        name: &QueueName,
        stats: &QueueStats,
        counted: CountedDue,
        lines: impl Iterator<Item = (u8, u64)> + Clone,
        grouped: impl Iterator<Item = (u8, u64)> + Clone,
        served: &DeliveryState,
        out: &mut Vec<u8>,
    ) {
        out.push(QUEUE_VERSION);
        let name = name.as_str();
        out.push(u8::try_from(name.len()).expect("a queue name has at most 255 bytes"));
        out.extend_from_slice(name.as_bytes());
        let used = stats.counters().iter().rposition(|counter| *counter > 0).map_or(0, |last| last + 1);
        let counters = used.max(QueueStats::FIRST_COUNTERS);
        out.push(counters as u8);
        for counter in stats.counters().into_iter().take(counters) {
            put_u64(out, counter);
        }
        put_u64(out, counted.step);
        put_u64(out, counted.passed);
        put_u64(out, counted.current);
        write_lines(lines, out);
        write_lines(grouped, out);
        put_u64(out, served.bucket.full_at);
        put_u64(out, served.window.0);
        put_u32(out, served.ended);
        put_u32(out, served.failed);
        put_u64(out, served.probe.0);
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("queue version")? != QUEUE_VERSION {
            return Err(MalformedBytes("unknown queue version"));
        }
        let len = reader.u8("queue name length")?;
        let name = QueueName::new(reader.text(len.into(), "queue name")?)
            .map_err(|_| MalformedBytes("queue name"))?;
        let known = usize::from(reader.u8("queue counters")?);
        let mut counters = [0; QueueStats::COUNTERS];
        let used = counters.get_mut(..known).ok_or(MalformedBytes("more queue counters than are known"))?;
        for counter in used {
            *counter = reader.u64("queue counter")?;
        }
        let counted = CountedDue {
            step: reader.u64("queue step")?,
            passed: reader.u64("tasks of passed steps")?,
            current: reader.u64("tasks of the step")?,
        };
        let (lines, grouped) = (read_lines(&mut reader)?, read_lines(&mut reader)?);
        let served = DeliveryState {
            bucket: TokenBucket { full_at: reader.u64("queue bucket")? },
            window: Elapsed(reader.u64("breaker window")?),
            ended: reader.u32("breaker deliveries")?,
            failed: reader.u32("breaker failures")?,
            probe: LeaseToken(reader.u64("breaker probe")?),
        };
        let recent = RecentIndex::read(&mut reader)?;
        reader.end("trailing bytes in a queue record")?;
        Ok(Self { name, stats: QueueStats::from_counters(counters), counted, lines, grouped, served, recent })
    }
}

fn write_lines(lines: impl Iterator<Item = (u8, u64)> + Clone, out: &mut Vec<u8>) {
    let used = lines.filter(|(_, waiting)| *waiting > 0);
    let count = u16::try_from(used.clone().count()).expect("there are 256 priorities");
    out.extend_from_slice(&count.to_le_bytes());
    for (priority, waiting) in used {
        out.push(priority);
        put_u64(out, waiting);
    }
}

fn read_lines(reader: &mut ByteReader<'_>) -> Result<Vec<(u8, u64)>, MalformedBytes> {
    let count = reader.u16("queue lines")?;
    let mut lines = Vec::with_capacity(usize::from(count).min(256));
    for _ in 0..count {
        lines.push((reader.u8("line priority")?, reader.u64("line count")?));
    }
    Ok(lines)
}

/// Reads the number of a queue from the value of the row that maps the queue's name to its number.
pub(crate) fn read_queue_id(value: &[u8]) -> Result<u32, MalformedBytes> {
    ByteReader::new(value).u32("queue number")
}
