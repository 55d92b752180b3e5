//! On a cold disk, building an entry reads nothing, because that runs on the thread of all shards.

use z4_env::MemoryDisk;
use z4_env::disk::DiskOp;

use super::*;

#[test]
fn cancels_are_probed_in_a_turn_and_a_later_one_waits_for_the_next_turn() {
    let disk = MemoryDisk::default();
    let store = Store::open(Arc::new(disk.clone()), Config::new("/data")).expect("opens");
    let mut rig = Rig { store: store.shard(SHARD).expect("is new"), ..Rig::new(48 << 20) };
    rig.create("mail", 60, &task(4_000));
    let (_, reader) = rig.consume("mail", 60, 16 << 20);
    rig.rest();
    let ids = Vec::from_iter(reader.try_iter().flatten().map(|task| task.pick.id));
    let done = store.checkpoint(rig.store.freeze().as_slice()).expect("writes");
    rig.store.installed(&done);

    let mut parts = ids.chunks(12);
    let mut cancel = |rig: &mut Rig| {
        let command = Command::Cancel(parts.next().expect("there are enough").to_vec());
        rig.write(WriteRequest::Propose(TaskProposal::new(&command, Box::new(drop), None)));
    };
    cancel(&mut rig);
    assert!(!rig.shard.must_read_ahead(&rig.store), "nobody has waited for the disk yet");
    rig.rest();

    cancel(&mut rig);
    assert!(rig.shard.must_read_ahead(&rig.store));
    rig.shard.read_ahead(&rig.store);
    cancel(&mut rig);
    assert!(!rig.shard.must_read_ahead(&rig.store), "new commands do not starve the earlier ones");

    let reads = disk.counters().op(DiskOp::Read);
    assert!(rig.pack());
    assert_eq!(disk.counters().op(DiskOp::Read), reads);
    assert!(rig.shard.must_read_ahead(&rig.store));
}
