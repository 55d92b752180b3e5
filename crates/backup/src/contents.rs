//! Counts what a backup has, for previews, and merges the rows of some buckets into one shard.
//!
//! The numbers come from the rows themselves. So they are as true for a backup of 0.1.0, and reading them checks every
//! byte.

use std::collections::BTreeMap;

use bytes::Bytes;
use z4_tasks::{ReshardPlan, ShardOutline};
use z4_types::{BucketSet, ByteReader, Failure, ShardKind, put_long_bytes};

use crate::rows::{PIECE_BYTES, row};
use crate::{Backup, PartFile, ShardManifest, damaged};

/// How the rows of a state machine begin, and those of the current keys in the key-value store (`docs/FORMATS.md`).
const MACHINE_ROW: &[u8] = b"\x01";
const KEY_ROW: &[u8] = b"\x01K";

/// What a backup has.
pub struct BackupContents {
    /// The queues of the wanted buckets, and how many unfinished or dead tasks each has.
    pub queues: BTreeMap<String, u64>,
    /// The keys of the key-value store.
    pub keys: u64,
    /// The rows of users' state machines.
    pub machine_rows: u64,
    regrouping: ReshardPlan,
}

impl BackupContents {
    /// Reads all shards of the manifest, and calls `progress` with the size of each part.
    ///
    /// # Errors
    /// As [`Backup::read`].
    pub async fn read(
        backup: &Backup,
        wanted: &BucketSet,
        mut progress: impl FnMut(u64),
    ) -> Result<Self, Failure> {
        let mut outlines = Vec::new();
        let mut keys = 0;
        let mut machine_rows = 0;
        for shard in &backup.manifest.shards {
            let mut outline = shard.has_tasks().then(ShardOutline::default);
            for part in &shard.parts {
                let bytes = backup.read(part).await?;
                let mut rows = ByteReader::new(&bytes);
                while !rows.rest().is_empty() {
                    let (key, value) = row(&mut rows)?;
                    match &mut outline {
                        Some(outline) => outline.note(key, value),
                        None if shard.kind == "kv" => keys += u64::from(key.starts_with(KEY_ROW)),
                        None => machine_rows += u64::from(key.starts_with(MACHINE_ROW)),
                    }
                }
                progress(part.bytes);
            }
            outlines.extend(outline);
        }

        let regrouping = ReshardPlan::new(&outlines, wanted).map_err(damaged)?;
        let queues = regrouping.queues.iter().map(|queue| {
            let stats = queue.stats;
            (queue.name.to_string(), stats.waiting + stats.blocked + stats.leased + stats.dead)
        });
        Ok(Self { queues: queues.collect(), keys, machine_rows, regrouping })
    }

    /// Returns how many tasks are unfinished or dead.
    #[must_use]
    pub fn tasks(&self) -> u64 {
        self.queues.values().sum()
    }

    /// Returns the queues that have unfinished batches, or follow-ups whose tasks do not exist yet. An export of their
    /// tasks leaves those out.
    #[must_use]
    pub fn queues_with_workflows(&self) -> Vec<&str> {
        let queues = self.regrouping.queues.iter();
        let with_workflows =
            queues.filter(|queue| queue.stats.batches > 0 || queue.stats.outgoing > queue.stats.moving);
        with_workflows.map(|queue| queue.name.as_str()).collect()
    }

    /// Returns the receivers of each queue that has a webhook.
    #[must_use]
    pub fn webhooks(&self) -> &BTreeMap<String, String> {
        &self.regrouping.webhooks
    }

    /// Returns whether there is no data at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.keys == 0 && self.machine_rows == 0
    }

    /// Returns the rows of a task shard that holds exactly the wanted buckets. `backup` is the one that was read.
    #[must_use]
    pub fn merged<'a>(&'a self, backup: &'a Backup) -> MergedRows<'a> {
        let mut own_rows = Vec::new();
        for (key, value) in &self.regrouping.own_rows {
            put_row(&mut own_rows, key, value);
        }

        let mut sources = vec![Source { number: 0, parts: &[], rows: own_rows.into() }];
        for (number, shard) in backup.manifest.shards.iter().filter(|shard| shard.has_tasks()).enumerate() {
            if self.regrouping.needs(number) {
                sources.push(Source { number, parts: &shard.parts, rows: Bytes::new() });
            }
        }
        MergedRows { backup, regrouping: &self.regrouping, sources }
    }
}

impl ShardManifest {
    /// Returns whether this is a task shard.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        self.kind == ShardKind::TASKS.as_str()
    }
}

/// Rows from several shards of a backup, in the order of their keys. One part of each shard is in memory.
pub struct MergedRows<'a> {
    backup: &'a Backup,
    regrouping: &'a ReshardPlan,
    sources: Vec<Source<'a>>,
}

struct Source<'a> {
    /// Its position among the task shards.
    number: usize,
    /// The parts that were not read yet.
    parts: &'a [PartFile],
    /// The converted rows that were not given out yet.
    rows: Bytes,
}

impl MergedRows<'_> {
    /// Returns about a megabyte of rows, or `None` at the end.
    ///
    /// # Errors
    /// As [`Backup::read`].
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, Failure> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES {
            for source in &mut self.sources {
                source.refill(self.backup, self.regrouping).await?;
            }
            self.sources.retain(|source| !source.rows.is_empty());

            let least = self.sources.iter_mut().min_by(|one, other| one.key().cmp(other.key()));
            let Some(source) = least else { break };
            let mut rows = ByteReader::new(&source.rows);
            let (key, value) = row(&mut rows)?;
            put_row(&mut piece, key, value);
            source.rows = source.rows.slice_ref(rows.rest());
        }
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}

impl Source<'_> {
    fn key(&self) -> &[u8] {
        ByteReader::new(&self.rows).long_bytes("key").expect("we have written these rows")
    }

    async fn refill(&mut self, backup: &Backup, regrouping: &ReshardPlan) -> Result<(), Failure> {
        while self.rows.is_empty()
            && let Some(part) = self.parts.split_off_first()
        {
            let bytes = backup.read(part).await?;
            let mut rows = ByteReader::new(&bytes);
            let mut kept = Vec::new();
            while !rows.rest().is_empty() {
                let (key, value) = row(&mut rows)?;
                if let Some(value) = regrouping.convert(self.number, key, value).map_err(damaged)? {
                    put_row(&mut kept, key, &value);
                }
            }
            self.rows = kept.into();
        }
        Ok(())
    }
}

fn put_row(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    put_long_bytes(out, key);
    put_long_bytes(out, value);
}
