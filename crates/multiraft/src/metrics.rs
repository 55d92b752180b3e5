//! Counters of the threads, for monitoring, and for what the threads need to know of each other.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::disk_space::DiskFullness;

/// Number of buckets of a [`Histogram`]. They are powers of two, from 1 µs to about 36 minutes.
const BUCKETS: usize = 32;

/// A histogram of durations. The bounds of its buckets are powers of two, in microseconds.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

impl Histogram {
    /// Adds a duration.
    pub fn record_ns(&self, ns: u64) {
        let micros = ns / 1_000;
        let bucket = (64 - micros.leading_zeros() as usize).min(BUCKETS - 1);
        self.counts[bucket].fetch_add(1, Relaxed);
        self.sum_ns.fetch_add(ns, Relaxed);
    }

    /// Returns the upper bound of each bucket in seconds, and the number of durations in it.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> + '_ {
        self.counts.iter().enumerate().map(|(at, count)| ((1u64 << at) as f64 / 1e6, count.load(Relaxed)))
    }

    /// Returns the sum of all durations in seconds.
    #[must_use]
    pub fn sum_seconds(&self) -> f64 {
        self.sum_ns.load(Relaxed) as f64 / 1e9
    }
}

/// The counters of the runner's threads.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The shards whose state machines are slow, each with the seconds that work has waited for it.
    pub slow_machines: parking_lot::Mutex<Vec<(z4_types::ShardId, u64)>>,
    /// The replicas that are damaged or differ from others, each with a text for people.
    pub troubles: parking_lot::Mutex<Vec<(z4_types::ShardId, String)>>,
    /// The bugs that the replicas know of.
    pub bugs: parking_lot::Mutex<Vec<crate::ShardBugs>>,
    /// Whether the log still has a file in which the scrub has found damage.
    pub is_log_damaged: std::sync::atomic::AtomicBool,
    /// How often damage was found.
    pub damage_found: AtomicU64,
    /// How often it was repaired.
    pub damage_repaired: AtomicU64,
    /// Bytes that the scrub has read.
    pub scrubbed_bytes: AtomicU64,
    /// The wall time at which the scrub last ended a pass, or 0.
    pub scrubbed_at_ms: AtomicU64,
    /// The wall time at which the last complete vacuum began, or 0.
    pub vacuumed_at_ms: AtomicU64,
    /// Duration of the fdatasync calls of the log.
    pub fsync: Histogram,
    /// How long it takes to apply the committed entries, for each pass of the driver.
    pub apply: Histogram,
    /// The CPU time that the driver has used between two looks at its inbox. All shards wait for it.
    pub held: Histogram,
    /// The longest of these times, nanoseconds.
    pub held_ns_max: AtomicU64,
    /// The CPU time of the turns that took long, and therefore ran beside the driver. Only their shard waits for it.
    pub long_turns: Histogram,
    /// Duration of checkpoints.
    pub checkpoint: Histogram,
    /// Nanoseconds in which the driver was busy. Its own writes to the log count as `log_busy_ns`.
    pub driver_busy_ns: AtomicU64,
    /// Nanoseconds in which the log was written or synced.
    pub log_busy_ns: AtomicU64,
    /// Nanoseconds of the threads for checkpoints and merges together, with the pauses in which they let others go
    /// first.
    pub compaction_busy_ns: AtomicU64,
    pub(crate) log_speed: parking_lot::Mutex<crate::log_speed::LogSpeed>,
    /// Bytes written to the log.
    pub log_bytes: AtomicU64,
    /// Snapshots that were read completely for other hosts.
    pub snapshots_sent: AtomicU64,
    /// Bytes of snapshots that were read for other hosts, including repetitions.
    pub snapshot_bytes_sent: AtomicU64,
    /// Snapshots from other hosts that were installed.
    pub snapshots_received: AtomicU64,
    /// Bytes of snapshots that were received from other hosts.
    pub snapshot_bytes_received: AtomicU64,
    /// Checkpoints that failed. They are tried again.
    pub checkpoint_failures: AtomicU64,
    /// Nanoseconds during which nothing was proposed because too many changes were only in memory.
    pub stalled_ns: AtomicU64,
    /// Bytes of changes that are only in memory, of all shards together.
    pub delta_bytes: AtomicU64,
    /// Size of the database on disk, bytes.
    pub base_bytes: AtomicU64,
    /// The part of the database that contains rows, bytes.
    pub base_live_bytes: AtomicU64,
    /// How full the disks are: a [`DiskFullness`] as a number.
    disk_fullness: AtomicU64,
    /// How many bytes new data can still use: the free space without the reserve.
    pub disk_left_bytes: AtomicU64,
    /// The size of the file system with the database, bytes. Zero until it was looked at.
    pub disk_size_bytes: AtomicU64,
    /// The fuller one of the file systems with the log and with the database. None until they were looked at.
    pub fuller_disk: parking_lot::Mutex<Option<z4_env::FilesystemSpace>>,
    /// Size of the log's files on disk, bytes. Spare files are included.
    pub log_files_bytes: AtomicU64,
    /// Bytes that the log can write into files that exist already.
    pub log_room_bytes: AtomicU64,
    /// Files of the log that are in use.
    pub log_segments: AtomicU64,
    /// How many milliseconds the wall clock of this host is ahead of the wall time that the host uses for its
    /// shards, as a two's complement number.
    pub wall_ahead_ms: AtomicU64,
}

impl Metrics {
    pub(crate) fn set_disk(&self, fullness: DiskFullness, left_bytes: u64) {
        self.disk_fullness.store(fullness as u64, Relaxed);
        self.disk_left_bytes.store(left_bytes, Relaxed);
    }

    /// Returns how full the disks are.
    #[must_use]
    pub fn disk_fullness(&self) -> DiskFullness {
        let number = u8::try_from(self.disk_fullness.load(Relaxed)).ok();
        number.and_then(DiskFullness::from_number).expect("only such are stored")
    }
}
