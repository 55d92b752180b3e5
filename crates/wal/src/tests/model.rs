//! Compares the log with a simple model under random batches, releases, recycling and crashes.
//!
//! The model is a map with the whole log of each shard. After a crash, the log must contain everything that was synced.
//! A batch that was not synced must be there completely or not at all, for all its shards. A floor per shard, which
//! only grows, stands for the base; the log learns of it only after it is "durable".

use super::*;

const SEEDS: u64 = 400;
const STEPS: u64 = 120;
const SHARDS: u64 = 5;

/// What the log of one shard must contain.
#[derive(Debug, Clone, Default, PartialEq)]
struct Naive {
    hard_state: HardState,
    /// All entries since the last snapshot, including those that the log no longer has to keep.
    entries: Vec<LogEntry>,
}

type Model = BTreeMap<ShardId, Naive>;

impl Naive {
    fn last(&self, floor: Index) -> Index {
        self.entries.last().map_or(floor, |e| e.index.max(floor))
    }

    fn apply(&mut self, record: &ShardRecord) {
        if let Some(state) = record.hard_state {
            self.hard_state = state;
        }
        if let Some(from) = record.truncate {
            self.entries.retain(|e| e.index < from);
        }
        if let Some(first) = record.entries.first() {
            self.entries.retain(|e| e.index < first.index);
            if self.entries.last().is_some_and(|e| e.index.next() != first.index) {
                self.entries.clear();
            }
            self.entries.extend(record.entries.iter().cloned());
        }
    }
}

struct Run {
    disk: MemoryDisk,
    rng: SeededRng,
    wal: Wal,
    segment_bytes: u64,
    /// What the log must contain according to the batches that were synced.
    model: Model,
    floor: BTreeMap<ShardId, Index>,
    /// How often each of these five things happened during the test: an unsynced batch was lost; an unsynced batch
    /// was kept; log files were reused; recovery was repeated; power failed within a call.
    reached: [u64; 5],
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let disk = MemoryDisk::default();
        let segment_bytes = [4096, 8192, 16384, 65536][rng.below(4) as usize];
        let (wal, recovered) = open(&disk, segment_bytes).expect("a new log");
        assert_eq!(recovered, RecoveredLog::default());
        let (model, floor) = (Model::new(), BTreeMap::new());
        Self { disk, rng, wal, segment_bytes, model, floor, reached: [0; 5] }
    }

    fn floor(&self, shard: ShardId) -> Index {
        self.floor.get(&shard).copied().unwrap_or_default()
    }

    fn record(&mut self, shard: ShardId, log: &Naive) -> ShardRecord {
        let rng = &mut self.rng;
        let floor = self.floor.get(&shard).copied().unwrap_or_default();
        let last = log.last(floor);
        let old = log.hard_state;
        // Entries that are committed or in the base are never replaced.
        let kept = old.commit.max(floor);
        let truncate =
            (rng.chance(1, 8) && last > kept).then(|| Index(kept.0 + 1 + rng.below(last.0 - kept.0)));
        let end = truncate.map_or(last, |t| Index(t.0 - 1));
        let from =
            if rng.chance(1, 6) && end > kept { kept.0 + 1 + rng.below(end.0 - kept.0) } else { end.0 + 1 };
        let term = old.term.0 + rng.below(2);
        let count = if rng.chance(1, 4) { 0 } else { 1 + rng.below(6) };
        let most = if rng.chance(1, 20) { 6000 } else { 300 };
        let entries: Vec<_> = (from..from + count)
            .map(|index| {
                let size = rng.below(most) as usize;
                let byte = rng.next_u64() as u8;
                LogEntry { kind: EntryKind::Normal, ..entry(index, term, &vec![byte; size]) }
            })
            .collect();
        let last = entries.last().map_or(end, |e| e.index);
        let commit = old.commit.0 + if last > old.commit { rng.below(last.0 - old.commit.0 + 1) } else { 0 };
        let hard_state = rng.chance(2, 3).then(|| state(term, rng.below(3), commit));
        ShardRecord { shard, hard_state, truncate, entries }
    }

    fn batch(&mut self) -> (WriteBatch, Model) {
        let mut after = self.model.clone();
        let mut batch = WriteBatch::default();
        // Shard 0 stops writing early, so its data must be copied forward.
        let shards = if self.rng.chance(1, 30) { SHARDS } else { SHARDS - 1 };
        for _ in 0..=self.rng.below(3) {
            let shard = ShardId((SHARDS - 1 - self.rng.below(shards)) as u32);
            let log = after.get(&shard).cloned().unwrap_or_default();
            let record = self.record(shard, &log);
            if record.hard_state.is_some() || record.truncate.is_some() || !record.entries.is_empty() {
                after.entry(shard).or_default().apply(&record);
            }
            batch.records.push(record);
        }
        (batch, after)
    }

    fn step(&mut self) {
        // Power may also fail before any call to the disk, for example between writing a header and renaming the file.
        let (before, floor) = (self.model.clone(), self.floor.clone());
        let within = self.rng.chance(1, 5);
        if within {
            self.disk.copy_at_change(1 + self.rng.below(8));
        }
        match self.rng.below(20) {
            0 | 1 => self.checkpoint(),
            2 => drop(self.wal.recycle().expect("the disk is healthy")),
            3 => drop(self.wal.spare_maker().make().expect("the disk is healthy")),
            4 => self.wal.seal().expect("the disk is healthy"),
            5 => self.crash(None),
            6 => self.forget(),
            7 => self.snapshot(),
            _ => self.commit(),
        }
        if within && let Some(copy) = self.disk.take_copy() {
            self.disk = copy;
            self.reached[4] += 1;
            // When a shard is removed, the base learns of it last; anything else becomes durable in the base first.
            for (shard, index) in floor {
                self.floor.entry(shard).or_insert(index);
            }
            let after = std::mem::replace(&mut self.model, before);
            self.crash(Some(after));
        }
    }

    fn commit(&mut self) {
        let (batch, after) = self.batch();
        self.wal.append(&batch).expect("the disk is healthy");
        if self.rng.chance(1, 12) {
            return self.crash(Some(after));
        }
        self.wal.sync().expect("the disk is healthy");
        self.model = after;
        if self.rng.chance(1, 4) {
            self.read_back();
        }
    }

    /// Does what follows a checkpoint of `z4-store`: tells the log that it need not keep some entries any more.
    fn checkpoint(&mut self) {
        let shards: Vec<_> = self.model.keys().copied().collect();
        for shard in shards {
            let commit = self.model[&shard].hard_state.commit;
            let floor = self.floor(shard);
            if commit > floor {
                let through = Index(floor.0 + 1 + self.rng.below(commit.0 - floor.0));
                self.floor.insert(shard, through);
                self.wal.release(shard, through);
            }
        }
        self.reached[2] += self.wal.recycle().expect("the disk is healthy") as u64;
    }

    fn forget(&mut self) {
        let shard = ShardId(self.rng.below(SHARDS) as u32);
        if !self.rng.chance(1, 4) || !self.model.contains_key(&shard) {
            return;
        }
        // In the order a host must keep: first the log forgets the shard durably, then the base deletes it.
        self.wal.forget(shard);
        self.wal.seal().expect("the disk is healthy");
        self.model.remove(&shard);
        self.floor.remove(&shard);
        // A new shard with the same id starts at 1. The log must have forgotten what was released for the old one.
        assert_eq!(self.wal.reader().last_index(shard), None);
    }

    /// Behaves like a snapshot: a shard's log starts again at a much higher index.
    fn snapshot(&mut self) {
        let shard = ShardId(self.rng.below(SHARDS) as u32);
        let Some(log) = self.model.get(&shard) else { return };
        if !self.rng.chance(1, 4) {
            return;
        }
        let index = Index(log.last(self.floor(shard)).0 + 1 + self.rng.below(50));
        self.floor.insert(shard, index);
        self.wal.release(shard, index);
        let hard_state = Some(HardState { commit: index, ..log.hard_state });
        let entries = vec![entry(index.0 + 1, log.hard_state.term.0, b"behind the snapshot")];
        let record = ShardRecord { shard, hard_state, truncate: None, entries };
        commit(&mut self.wal, &WriteBatch { records: vec![record.clone()] });
        self.model.get_mut(&shard).expect("seen above").apply(&record);
    }

    /// Simulates a power failure and a restart. If a batch was being written, `after` is the model with this batch,
    /// because it may or may not survive.
    fn crash(&mut self, after: Option<Model>) {
        self.disk = crashed(&self.disk, &mut self.rng);
        let (wal, recovered) = open_above(&self.disk, self.segment_bytes, &self.floor)
            .unwrap_or_else(|e| panic!("refused: {e}"));
        self.wal = wal;
        // The records of an empty shard may all have been recycled.
        let mut recovered = recovered;
        recovered.shards.retain(|_, log| *log != crate::ShardLog::default());
        if let Some(after) = after {
            let kept = self.expected(&after) == recovered;
            self.reached[usize::from(kept)] += 1;
            if kept {
                self.model = after;
            }
        }
        let expected = self.expected(&self.model);
        assert!(
            recovered == expected,
            "what was synced is there, and nothing else\n{}\n{}",
            sketch(&recovered),
            sketch(&expected)
        );
        // Power failed after the log forgot a shard but before the base deleted it, so the host does both again.
        let forgotten: Vec<_> = self.floor.keys().copied().filter(|g| !self.model.contains_key(g)).collect();
        for shard in forgotten {
            self.wal.forget(shard);
            self.wal.seal().expect("the disk is healthy");
            self.floor.remove(&shard);
        }
        // The next crash may interrupt recovery itself. A second recovery must find the same.
        if self.rng.chance(1, 2) {
            self.reached[3] += 1;
            self.crash(None);
        }
        self.read_back();
    }

    fn expected(&self, model: &Model) -> RecoveredLog {
        let mut recovered = RecoveredLog::default();
        for (shard, log) in model {
            let floor = self.floor(*shard);
            let entries = log.entries.iter().filter(|e| e.index > floor).cloned().collect();
            let log = crate::ShardLog { hard_state: log.hard_state, entries };
            if log != crate::ShardLog::default() {
                recovered.shards.insert(*shard, log);
            }
        }
        recovered
    }

    /// Checks that all entries that the log still has can be read, and that these include all that it has to keep.
    fn read_back(&mut self) {
        let reader = self.wal.reader();
        for (shard, log) in &self.model {
            let unreleased = log.entries.iter().find(|e| e.index > self.floor(*shard));
            let first = reader.first_index(*shard);
            assert!(
                unreleased.is_none_or(|e| first.is_some_and(|f| f <= e.index)),
                "{shard}: recycled too early"
            );
            let (Some(first), Some(last)) = (first, reader.last_index(*shard)) else { continue };
            let most = self.rng.below(5000) as usize;
            let found = reader.entries(*shard, first, last.next(), most).expect("it says it holds them");
            let expected = log.entries.iter().skip_while(|e| e.index < first);
            assert!(!found.is_empty() && found.iter().eq(expected.take(found.len())), "{shard} reads back");
        }
    }
}

/// Describes shards by their hard states, indexes and sizes, so that a person can see a difference.
fn sketch(recovered: &RecoveredLog) -> String {
    let mut text = String::new();
    for (shard, log) in &recovered.shards {
        let entries: Vec<_> = log.entries.iter().map(|e| (e.index.0, e.data.len())).collect();
        let HardState { term, vote, commit } = log.hard_state;
        text += &format!("{shard}: term {term} vote {vote} commit {commit} {entries:?}\n");
    }
    text
}

#[test]
fn the_log_equals_a_naive_model_through_crashes_and_recycling() {
    let mut reached = [0; 5];
    let (mut copied, mut recycled) = (0, 0);
    for seed in 0..SEEDS {
        let mut run = Run::new(seed);
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..STEPS {
                run.step();
                let stats = run.wal.stats();
                copied += stats.copied_forward.min(1);
                recycled += stats.recycled.min(1);
            }
        }));
        assert!(done.is_ok(), "seed {seed}");
        for (sum, n) in reached.iter_mut().zip(run.reached) {
            *sum += n;
        }
    }
    // The test proves nothing unless each of these cases really happened.
    assert!(
        reached.iter().all(|n| *n > 100),
        "dropped, kept, recycled, recovered twice, within: {reached:?}"
    );
    assert!(copied > 100 && recycled > 100, "{copied} {recycled}");
}
