//! A snapshot arrives unchanged, whatever happens on the way.

use std::assert_matches;

use crate::support::lose_power;
use crate::support::replica::{
    LONG, Map, Replica, SHARD, chunks, content, filled, leader, open, stage_all, state,
};
use z4_env::{Disk, MemoryDisk, Rng, SeededRng};
use z4_store::{ChunkHeader, Error, IncomingSnapshot, SnapshotReader, StagedSnapshot, Store};
use z4_types::{ErrorKind, Index, Term};

/// Sends a snapshot over an unreliable connection to a receiver that sometimes restarts.
struct Line<'r> {
    rng: &'r mut SeededRng,
    disk: &'r MemoryDisk,
    stream: u64,
    lost: u64,
    lives: u64,
}

impl Line<'_> {
    fn restart(&mut self, crash: bool) -> (Store, IncomingSnapshot) {
        if crash {
            lose_power(self.disk);
        }
        self.lives += 1;
        let store = open(self.disk);
        let staging = store.stage(SHARD, self.stream).unwrap();
        (store, staging)
    }

    fn offer(&mut self, staging: &mut IncomingSnapshot, chunk: &[u8]) {
        let wanted = staging.next_number();
        let number = ChunkHeader::peek(chunk).unwrap().number;
        match self.rng.below(10) {
            0 => self.lost += 1,
            1 => {
                let mut bad = chunk.to_vec();
                bad[self.rng.below(chunk.len() as u64) as usize] ^= 1 << self.rng.below(8);
                assert_eq!(staging.append(&bad).unwrap_err().kind(), ErrorKind::Invalid);
                assert_eq!(staging.next_number(), wanted);
            }
            2 => {
                let cut = &chunk[..self.rng.below(chunk.len() as u64) as usize];
                assert_eq!(staging.append(cut).unwrap_err().kind(), ErrorKind::Invalid);
            }
            twice => {
                for _ in 0..if twice == 3 { 2 } else { 1 } {
                    let wanted = staging.next_number();
                    let result = staging.append(chunk);
                    assert_eq!(result.is_ok(), number <= wanted, "{result:?}");
                    assert_eq!(staging.next_number(), wanted + u32::from(number == wanted));
                }
            }
        }
    }
}

fn journey(seed: u64) -> (u64, u64) {
    let mut rng = SeededRng::new(seed);
    let leader = open(&MemoryDisk::default());
    let mut shard = Replica::new(&leader, SHARD);
    for _ in 0..rng.below(4) {
        let count = rng.below(80);
        shard.change(&mut rng, count);
        if rng.chance(1, 2) {
            shard.checkpoint(&leader);
        }
    }
    let (meta, model) = (shard.store.meta().clone(), shard.model.clone());
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let (disk, mut expected) = filled(seed, LONG);
    let stream = reader.stream();
    let mut line = Line { rng: &mut rng, disk: &disk, stream, lost: 0, lives: 0 };
    let (mut store, mut staging) = line.restart(false);
    while !staging.is_complete() {
        let Some(chunk) = reader.next_chunk().unwrap() else {
            reader.seek(staging.next_number()).unwrap();
            continue;
        };
        line.offer(&mut staging, &chunk);
        match line.rng.below(12) {
            0 => reader.seek(staging.next_number()).unwrap(),
            1 => {
                let any = line.rng.below(u64::from(staging.next_number()) + 1);
                reader.seek(any as u32).unwrap();
            }
            2 => {
                // The receiver stops, cleanly or not, and then asks again for what it lost.
                drop((store, staging));
                let crash = line.rng.chance(1, 2);
                (store, staging) = line.restart(crash);
                reader.seek(staging.next_number()).unwrap();
            }
            // Meanwhile the leader continues to write.
            3..8 => {
                let count = line.rng.below(30);
                shard.change(line.rng, count);
            }
            8 => shard.checkpoint(&leader),
            _ => {}
        }
    }
    let seen = (line.lost, line.lives);
    let mut follower = store.shard(SHARD).unwrap();
    follower.put(b"only in memory", b"1");
    let staged = staging.finish().unwrap();
    assert_eq!((staged.rows(), staged.meta()), (model.len() as u64, &meta));
    assert_eq!(store.install(&staged).unwrap(), meta);
    follower.reset_to_base().unwrap();
    assert_eq!((follower.meta(), follower.digest()), (&meta, meta.digest));
    assert!(content(&follower) == model, "seed {seed}");
    assert_eq!(store.discard_staging().unwrap(), 0, "the staging file is gone");
    expected.insert(SHARD, (meta, model.clone()));
    lose_power(&disk);
    drop((follower, staged));
    let store = open(&disk);
    assert!(state(&store) == expected, "seed {seed}");
    let live: usize = expected.values().flat_map(|(_, rows)| rows).map(|(k, v)| 4 + k.len() + v.len()).sum();
    // What keys have in common is stored once, so a section can be a little shorter than its rows.
    assert!(
        (live - live / 100..=live).contains(&(store.base_bytes().live as usize)),
        "the sizes are those of the new rows"
    );
    // The shard works on over the new rows.
    let mut follower = Replica::new(&store, SHARD);
    follower.change(&mut rng, 50);
    follower.checkpoint(&store);
    assert!(content(&follower.store) == follower.model, "seed {seed}");
    seen
}

#[test]
fn a_snapshot_arrives_over_a_bad_line_and_many_restarts_as_it_was_when_it_was_taken() {
    let (mut lost, mut lives) = (0, 0);
    for seed in 0..60 {
        let seen = journey(seed);
        (lost, lives) = (lost + seen.0, lives + seen.1);
    }
    assert!(lost > 20 && lives > 90, "the line was bad: {lost} lost, {lives} lives");
}

#[test]
fn equal_rows_make_equal_chunks_however_they_lie_and_seeking_finds_them_again() {
    let (_leader, mut shard) = leader(1, LONG);
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let whole = chunks(&mut reader);
    assert!(whole.len() > 4 && whole.iter().all(|chunk| chunk.len() < 300 << 10));
    // Another host that received the rows by this very snapshot, so all are in its base.
    let store = open(&MemoryDisk::default());
    reader.seek(0).unwrap();
    store.install(&stage_all(&store, &mut reader)).unwrap();
    let mut other = SnapshotReader::new(store.shard(SHARD).unwrap().view().unwrap());
    assert_eq!(other.stream(), reader.stream());
    let last = whole.len() as u32 - 1;
    // Forward past chunks that were not read yet, then back.
    for number in [last, 1, last - 1, 2] {
        other.seek(number).unwrap();
        assert_eq!(other.next_number(), number);
        assert!(other.next_chunk().unwrap().as_ref() == Some(&whole[number as usize]));
    }
    other.seek(last + 1).unwrap();
    assert_eq!(other.next_chunk().unwrap(), None);
    other.seek(1).unwrap();
    assert_eq!(other.seek(last + 2).unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(other.next_number(), 1, "a failed seek does not move");
    assert!(chunks(&mut other) == whole[1..]);
}

#[test]
fn an_empty_shard_travels_as_one_chunk() {
    let leader = open(&MemoryDisk::default());
    let mut shard = leader.shard(SHARD).unwrap();
    shard.set_applied(Index(7), Term(2));
    let mut reader = SnapshotReader::new(shard.view().unwrap());
    let (disk, _) = filled(3, LONG);
    let store = open(&disk);
    let staged = stage_all(&store, &mut reader);
    assert_eq!((reader.next_number(), staged.rows()), (1, 0));
    store.install(&staged).unwrap();
    assert_eq!(state(&store)[&SHARD], (shard.meta().clone(), Map::new()));
}

#[test]
fn chunks_of_another_stream_and_gaps_are_refused_and_a_new_stream_replaces_the_old_file() {
    let (_leader, mut shard) = leader(2, LONG);
    let older = chunks(&mut SnapshotReader::new(shard.store.view().unwrap()));
    shard.change(&mut SeededRng::new(5), 5);
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let newer = chunks(&mut reader);
    let disk = MemoryDisk::default();
    let store = open(&disk);
    let mut staging = store.stage(SHARD, ChunkHeader::peek(&older[0]).unwrap().stream).unwrap();
    staging.append(&older[0]).unwrap();
    for bad in [&older[2], &newer[0], &newer[1]] {
        let error = staging.append(bad).unwrap_err();
        assert_matches!(error, Error::ChunkRefused { chunk: 1, .. });
    }
    assert_eq!(staging.finish().unwrap_err().kind(), ErrorKind::Invalid, "chunks are missing");
    let mut staging = store.stage(SHARD, reader.stream()).unwrap();
    assert_eq!((staging.next_number(), staging.progress()), (0, (0, None)));
    staging.append(&newer[0]).unwrap();
    assert_eq!(staging.progress(), (newer[0].len() as u64, Some(reader.bytes_about())));
    assert_eq!(disk.list("/data/snapshots".as_ref()).unwrap().len(), 1);
    staging.discard().unwrap();
    assert_eq!(disk.list("/data/snapshots".as_ref()).unwrap().len(), 0);
}

#[test]
fn streams_cross_threads() {
    fn send<T: Send>() {}
    send::<SnapshotReader>();
    send::<IncomingSnapshot>();
    send::<StagedSnapshot>();
}

#[test]
fn compressed_chunks_are_checked_stay_small_on_disk_and_survive_a_restart() {
    let (_leader, mut shard) = leader(1, LONG);
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let disk = MemoryDisk::default();
    let mut plain_bytes = 0;
    for chunk in chunks(&mut reader) {
        plain_bytes += chunk.len() as u64;
        let head = ChunkHeader::peek(&chunk);
        let chunk = reader.compress(chunk);
        assert_eq!(ChunkHeader::peek(&chunk), head);

        let mut staging = open(&disk).stage(SHARD, reader.stream()).unwrap();
        for at in 0..chunk.len() {
            let mut damaged = chunk.clone();
            damaged[at] ^= 4;
            assert_eq!(staging.append(&damaged).unwrap_err().kind(), ErrorKind::Invalid);
        }
        staging.append(&chunk).unwrap();
    }
    assert!(disk.files().into_iter().map(|(_, bytes)| bytes).sum::<u64>() < plain_bytes / 10);

    let store = open(&disk);
    store.install(&store.stage(SHARD, reader.stream()).unwrap().finish().unwrap()).unwrap();
    assert!(content(&store.shard(SHARD).unwrap()) == shard.model);
}
