//! Tests a host whose first start fails because of a disk error. When it starts later, it must keep its identity,
//! even after a power failure.

use std::path::Path;

use z4_env::disk::{DiskOp, MemoryDisk};
use z4_sim::SimClock;
use z4_sim::checks::StateDigests;
use z4_sim::simulated_host::SimulatedHost;
use z4_sim::swarm::HostSimConfig;
use z4_types::Millis;

/// The first start of a host makes at most this many disk calls of each kind.
const CALLS_MAX: u64 = 80;

/// If an fsync of a directory fails, a new file name can be in the page cache but not on the disk. The next start finds
/// the file, and must make its name durable before it relies on it.
#[test]
fn a_start_after_a_failed_one_syncs_the_files_that_it_finds() {
    let swarm = HostSimConfig::draw(1);
    for op in [DiskOp::SyncDir, DiskOp::Sync, DiskOp::Rename, DiskOp::Write, DiskOp::SetLen, DiskOp::Open] {
        for nth in 1..=CALLS_MAX {
            let (disk, clock, digests) = (MemoryDisk::new(nth), SimClock::new(), StateDigests::default());
            let config = swarm.config(Path::new("host"));
            let start = || SimulatedHost::start(&swarm, &config, &disk, &clock, &digests, true, Millis(0));
            disk.fail_nth(op, nth);
            if start().is_ok() {
                break;
            }
            disk.kill();
            disk.restart();
            disk.disarm();
            let mut shell = start().unwrap_or_else(|why| panic!("{op:?} {nth}: no second start: {why}"));
            shell.rest().expect("the disk is healthy now");
            disk.crash();
            drop(shell);
            disk.restart();
            let mut shell =
                start().unwrap_or_else(|why| panic!("{op:?} {nth}: no start after the crash: {why}"));
            shell.rest().expect("the disk is healthy now");
            assert_eq!(digests.check(), Ok(()), "{op:?} {nth}");
            assert!(shell.is_recovered(), "{op:?} {nth}");
        }
    }
}
