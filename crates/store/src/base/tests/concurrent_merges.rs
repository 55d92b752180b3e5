//! What can happen between the preparation of a merge and its commit. Power cuts are in `tests/store/crash.rs`.

use z4_env::{Rng as _, SeededRng};

use super::vacuum::{is_on_disk, key, vacuum, value};
use super::*;
use crate::{ShardStore, Store};

const SHARD: ShardId = ShardId(1);

struct MergeFixture {
    disk: MemoryDisk,
    store: Store,
    rows: ShardStore,
}

impl MergeFixture {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let config = Config { section_bytes: SECTION, ..Config::new("/data") };
        let store = Store::open(Arc::new(disk.clone()), config).expect("in memory");
        Self { disk, rows: store.shard(SHARD).expect("opens"), store }
    }

    /// Returns a base with the rows 0 to 14, in a section that is due for a merge.
    fn with_garbage() -> Self {
        let mut this = Self::new();
        (0..30).for_each(|number| this.rows.put(&key(number), &value(number)));
        this.checkpoint();
        (15..30).for_each(|number| this.rows.delete(&key(number)));
        this.checkpoint();
        this
    }

    fn checkpoint(&mut self) {
        let done = self.store.checkpoint(self.rows.freeze().as_slice()).expect("has room");
        self.rows.installed(&done);
    }

    fn prepare(&self) -> Option<PreparedMerge> {
        match self.store.prepare_merge().expect("in memory") {
            MergeStep::Prepared(merge) => Some(merge),
            MergeStep::Idle | MergeStep::Done => None,
        }
    }

    /// Commits `merge`, and checks that it has left no stray file.
    fn commit(&self, merge: PreparedMerge) {
        self.store.commit_merge(merge).expect("in memory");
        let base = self.store.base();
        let on_disk = base.directory.list().expect("lists").into_iter().map(|(number, _)| number);
        assert!(on_disk.eq(base.manifest().files.keys().copied()));
    }
}

#[test]
fn a_merge_keeps_what_checkpoints_have_written_meanwhile() {
    let mut overlaps = 0;
    for seed in 0..40 {
        let mut rng = SeededRng::new(seed);
        let mut fixture = MergeFixture::new();
        let mut model = BTreeMap::new();
        let mut pending = None;
        for round in 0..60 {
            // Whole ranges come and go, so that sections are cut, joined and emptied.
            let first = rng.below(200) as u32;
            let deletes = rng.chance(2, 5);
            for number in (first..first + rng.below(120) as u32).step_by(1 + rng.below(2) as usize) {
                if deletes {
                    fixture.rows.delete(&key(number));
                    model.remove(&number);
                } else {
                    fixture.rows.put(&key(number), &value(round));
                    model.insert(number, value(round));
                }
            }
            fixture.checkpoint();

            let before = fixture.store.checkpointed(SHARD);
            if let Some(merge) = pending.take_if(|_| rng.chance(2, 3)) {
                overlaps += 1;
                fixture.commit(merge);
            }
            if rng.chance(1, 10) {
                fixture.store.begin_vacuum();
            }
            pending = pending.or_else(|| fixture.prepare());

            for view in [before, fixture.store.checkpointed(SHARD)] {
                for number in 0..320 {
                    let found = view.get(&key(number)).expect("reads");
                    assert_eq!(found.as_deref(), model.get(&number).map(Vec::as_slice), "seed {seed}");
                }
            }
        }
    }
    assert!(overlaps > 1_000, "{overlaps}");
}

#[test]
fn a_checkpoint_neither_waits_for_a_merge_nor_spoils_it() {
    let mut fixture = MergeFixture::with_garbage();
    let merge = fixture.prepare().expect("is due");
    assert!(fixture.prepare().is_none() && !fixture.store.maintain().expect("in memory"), "one at a time");

    fixture.rows.put(&key(3), b"late");
    fixture.checkpoint();
    let late_file = *fixture.store.base().manifest().files.keys().last().expect("has files");
    fixture.commit(merge);

    assert!(!is_on_disk(&fixture.store, &value(20)), "the merge has taken effect");
    assert!(
        fixture.store.base().manifest().files.contains_key(&late_file),
        "the late run is not written again"
    );
    assert_eq!(fixture.rows.get(&key(3)).expect("reads").as_deref(), Some(&b"late"[..]));
}

#[test]
fn a_merge_does_not_bring_back_a_shard_that_was_deleted_or_replaced() {
    for is_replaced in [false, true] {
        let fixture = MergeFixture::with_garbage();
        let merge = fixture.prepare().expect("is due");
        let base = fixture.store.base();
        if is_replaced {
            base.replace(SHARD, ShardMeta::default(), |push| push(&key(3), b"snapshot")).expect("has room");
        } else {
            base.delete(SHARD).expect("has room");
        }

        let before = base.manifest();
        fixture.commit(merge);
        assert!(Arc::ptr_eq(&before, &base.manifest()));
        assert!(!is_on_disk(&fixture.store, &value(3)));
    }
}

#[test]
fn a_vacuum_that_begins_during_a_merge_removes_what_was_deleted_in_between() {
    let mut fixture = MergeFixture::with_garbage();
    let merge = fixture.prepare().expect("is due");
    fixture.rows.delete(&key(3));
    fixture.checkpoint();

    fixture.store.begin_vacuum();
    while fixture.store.maintain().expect("in memory") {}
    assert!(fixture.store.is_vacuuming(), "the merge's files still have the row");

    let before = fixture.store.base().manifest();
    fixture.commit(merge);
    assert!(Arc::ptr_eq(&before, &fixture.store.base().manifest()), "its runs could count as clean");
    vacuum(&fixture.store);
    assert!(!is_on_disk(&fixture.store, &value(3)) && is_on_disk(&fixture.store, &value(4)));
}

#[test]
fn a_merge_that_finds_the_disk_full_at_its_commit_is_planned_again() {
    let fixture = MergeFixture::with_garbage();
    let merge = fixture.prepare().expect("is due");
    fixture.disk.set_full(true);
    assert_eq!(fixture.store.commit_merge(merge), Ok(false));

    fixture.disk.set_full(false);
    fixture.commit(fixture.prepare().expect("is still due"));
    assert!(!is_on_disk(&fixture.store, &value(20)));
}

#[test]
fn on_a_nearly_full_disk_a_merge_does_not_compete_with_checkpoints() {
    let fixture = MergeFixture::with_garbage();
    fixture.disk.set_capacity(Some(fixture.disk.used_bytes() + 16 * SECTION));
    assert!(matches!(fixture.store.prepare_merge(), Ok(MergeStep::Done)));
}

#[test]
fn checkpoints_wait_for_a_merge_only_if_merging_is_behind() {
    let mut fixture = MergeFixture::with_garbage();
    let merge = fixture.prepare().expect("is due");
    for round in 0..22 {
        assert_eq!(fixture.store.must_await_merge(), Ok(false), "round {round}");
        fixture.rows.put(&key(3), &[round]);
        fixture.checkpoint();
    }
    assert_eq!(fixture.store.must_await_merge(), Ok(true));
    fixture.commit(merge);
    assert_eq!(fixture.store.must_await_merge(), Ok(false));
}

#[test]
fn checkpoints_do_not_wait_for_a_merge_that_can_no_longer_be_committed() {
    let mut fixture = MergeFixture::with_garbage();
    let merge = fixture.prepare().expect("is due");
    while fixture.store.must_await_merge() == Ok(false) {
        fixture.rows.put(&key(3), b"late");
        fixture.checkpoint();
    }

    fixture.store.base().close();
    assert!(fixture.store.commit_merge(merge).is_err());
    assert_eq!(fixture.store.must_await_merge(), Ok(false));
}

#[test]
fn a_late_run_lies_on_top_even_if_it_is_written_before_the_merged_one() {
    let fixture = MergeFixture::with_garbage();
    let mut other = fixture.store.shard(ShardId(2)).expect("opens");
    for round in 0..2 {
        (0..15).for_each(|number| other.put(&key(number), &value(round)));
        let done = fixture.store.checkpoint(other.freeze().as_slice()).expect("has room");
        other.installed(&done);
    }

    // This hook is called when the job begins its first run, which belongs to the first shard.
    other.put(&key(3), b"late");
    let late = Mutex::new(other.freeze().map(|frozen| (fixture.store.clone(), frozen)));
    fixture.store.compress_if(move || {
        let taken = late.lock().take();
        if let Some((store, frozen)) = taken {
            store.checkpoint(&[frozen]).expect("has room");
        }
        false
    });

    fixture.commit(fixture.prepare().expect("is due"));
    let stored = &fixture.store.base().manifest().shards[&ShardId(2)];
    assert_eq!(stored.runs().count(), 2, "the merged run and the late one");
    stored.assert_order();
}

#[test]
fn a_move_does_not_keep_a_copy_of_a_shard_that_was_deleted() {
    let fixture = MergeFixture::new();
    let base = fixture.store.base();
    for shard in 2..40 {
        base.replace(ShardId(shard), ShardMeta::default(), |push| push(&key(0), &value(shard)))
            .expect("has room");
    }

    let moving = fixture.prepare().expect("there are many small files");
    base.delete(ShardId(2)).expect("has room");
    fixture.commit(moving);
    assert!(!is_on_disk(&fixture.store, &value(2)) && is_on_disk(&fixture.store, &value(3)));
}
