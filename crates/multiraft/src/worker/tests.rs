//! What is promised about users' state machines, tested without threads. `host/tests/cluster/machines.rs` has real
//! ones.

pub(crate) mod hosts;
mod machines;

use std::sync::{Arc, Barrier};

use z4_consensus::ForcedMembership;
use z4_types::{CounterFloor, Index};

use crate::{MachineFactory, ProposalError, QueryError, RefusalReason, WriteAdmission};
use hosts::{Cluster, SHARD};
use machines::{Bug, STYLES, files, files_slow_to_save, memory, rows, slow_to_save};

#[test]
fn a_leader_that_panics_hands_over_and_keeps_nothing_of_the_entry() {
    for style in STYLES {
        let mut cluster = Cluster::new([Bug::Panics, Bug::None, Bug::None].map(style));
        cluster.propose(1, "add");
        let before = cluster.status(0);
        let answers = [cluster.send(0, 2, "add"), cluster.send(0, 3, "poison")];
        cluster.pass(3);
        assert!(answers.iter().all(|answer| answer.try_recv() == Ok(Err(ProposalError::Unknown))));
        assert_eq!(
            cluster.stopped(0),
            Some((before.applied.next(), "the state machine panicked: poisoned".into()))
        );
        assert_eq!((cluster.status(0).durable, cluster.status(0).digest), (before.applied, before.digest));
        assert!(cluster.status(1).leading || cluster.status(2).leading, "without an election timeout");
        assert_eq!(
            cluster.send(0, 4, "add").try_recv(),
            Ok(Err(ProposalError::Refused(RefusalReason::Stopped)))
        );
        assert_eq!(cluster.propose(3, "poison").bytes, "3");
        cluster.restart(0, style(Bug::None));
        cluster.assert_all_count("3");
    }
}

#[test]
fn if_all_replicas_fail_at_one_entry_a_mended_machine_goes_on_from_there() {
    for style in STYLES {
        let mut cluster = Cluster::new([Bug::Panics; 3].map(style));
        let poisoned = cluster.propose(1, "add").index.next();
        cluster.send(0, 2, "poison");
        for bug in [Bug::Panics, Bug::None] {
            cluster.pass(100);
            for at in 0..3 {
                assert_eq!(cluster.stopped(at).expect("has stopped").0, poisoned);
                cluster.restart(at, style(bug));
            }
        }
        assert_eq!(cluster.propose(2, "poison").index, poisoned);
        cluster.assert_all_count("2");
    }
}

#[test]
fn a_panic_in_a_query_fails_only_that_query() {
    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    cluster.propose(1, "add");
    for question in ["poison", "long poison"] {
        assert_eq!(
            cluster.ask(0, question),
            Err(QueryError::Failed("the state machine panicked: poisoned".into()))
        );
    }
    assert_eq!(cluster.ask(0, "long"), Ok("1".into()));
    cluster.assert_all_count("1");
}

#[test]
fn a_leader_that_hangs_limits_its_callers_answers_them_all_and_comes_back() {
    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    cluster.hosts[0].hangs = true;
    let answers: Vec<_> = (0..10).map(|id| cluster.send(0, id, &"x".repeat(1 << 20))).collect();
    cluster.pass(20);
    assert_eq!(cluster.hosts[0].driver.slow().collect::<Vec<_>>(), [(SHARD, 1)]);
    cluster.checkpoint();
    assert_eq!(cluster.status(0).durable, cluster.status(0).applied);
    assert_eq!(cluster.ask(0, ""), Err(QueryError::Refused(RefusalReason::Stopped)));
    assert!(cluster.stopped(0).expect("has stopped").1.contains("is hung"));
    for (number, answer) in answers.iter().enumerate() {
        let why = if number < 8 {
            ProposalError::Unknown
        } else {
            ProposalError::Refused(RefusalReason::Overloaded)
        };
        assert_eq!(answer.try_recv(), Ok(Err(why)));
    }
    assert_eq!(cluster.propose(10, "add").bytes, "9");
    cluster.hosts[0].hangs = false;
    cluster.assert_all_count("9");
}

#[test]
fn a_machine_that_takes_a_minute_to_open_is_slow_but_has_not_failed() {
    let mut cluster = Cluster::new([Bug::None; 3].map(files));
    cluster.restart(0, files(Bug::None));
    cluster.hosts[0].hangs = true;
    cluster.pass(600);
    cluster.propose(1, "add");
    assert_eq!((cluster.stopped(0), cluster.hosts[0].driver.slow().count()), (None, 1));
    cluster.hosts[0].hangs = false;
    cluster.assert_all_count("1");
}

#[test]
fn a_save_of_a_minute_only_delays_callers_if_the_value_is_large_and_is_a_hang_if_it_is_small() {
    for (command_bytes, is_hang) in [(100_000, false), (3, true)] {
        let gate = Arc::new(Barrier::new(2));
        let mut cluster =
            Cluster::new([slow_to_save(Arc::clone(&gate)), memory(Bug::None), memory(Bug::None)]);
        cluster.hosts[0].hangs = true;
        let answer = cluster.send(0, 1, &"x".repeat(command_bytes));
        let job = cluster.until("a job", |cluster| cluster.hosts[0].jobs.pop());
        let saving = std::thread::spawn(|| job.run());
        gate.wait();
        cluster.pass(600);
        assert_eq!(cluster.hosts[0].driver.slow().count(), usize::from(!is_hang));
        assert_eq!(cluster.stopped(0).is_some(), is_hang);
        assert_eq!(cluster.status(1).leading || cluster.status(2).leading, is_hang);
        gate.wait();
        cluster.hosts[0].driver.machine_done(saving.join().expect("no panic")).expect("the host goes on");
        cluster.hosts[0].hangs = false;
        let answer = cluster.until("an answer", |_| answer.try_recv().ok()).map(|applied| applied.bytes);
        assert_eq!(answer, if is_hang { Err(ProposalError::Unknown) } else { Ok("1".into()) });
        cluster.assert_all_count("1");
    }
}

#[test]
fn a_leader_that_takes_a_minute_to_save_its_files_keeps_leading_and_gets_its_snapshot() {
    let gate = Arc::new(Barrier::new(2));
    let mut cluster =
        Cluster::new([files_slow_to_save(Arc::clone(&gate)), files(Bug::None), files(Bug::None)]);
    cluster.propose(1, "add");
    cluster.pass(5);

    cluster.hosts[0].hangs = true;
    let (sender, exported) = std::sync::mpsc::channel();
    cluster.hosts[0].driver.export(SHARD, move |_| sender.send(()).expect("the test waits"));
    let job = cluster.until("a job", |cluster| cluster.hosts[0].jobs.pop());
    let saving = std::thread::spawn(|| job.run());
    gate.wait();
    cluster.pass(600);
    gate.wait();
    assert_eq!((cluster.stopped(0), cluster.status(0).leading), (None, true));

    cluster.hosts[0].driver.machine_done(saving.join().expect("no panic")).expect("the host goes on");
    cluster.hosts[0].hangs = false;
    cluster.until("the snapshot", |_| exported.try_recv().ok());
}

#[test]
fn a_slow_follower_takes_a_limited_backlog_and_a_snapshot_overtakes_its_job() {
    for style in STYLES {
        let mut cluster = Cluster::new([Bug::None; 3].map(style));
        cluster.hosts[2].hangs = true;
        (0..12).for_each(|id| drop(cluster.propose(id, &"x".repeat(1 << 20))));
        let slow = cluster.status(2);
        assert!(!slow.stopped && slow.last.0 - slow.applied.0 <= 9, "{slow:?}");
        cluster.checkpoint();
        cluster.hosts[0].driver.unreachable(&z4_types::HostId("2".into()));
        cluster.until("a snapshot", |cluster| (cluster.status(2).applied > slow.last).then_some(()));
        cluster.hosts[2].hangs = false;
        cluster.propose(12, "add");
        cluster.assert_all_count("13");
    }
}

#[test]
fn after_a_single_command_the_replicas_that_differ_from_the_majority_stop() {
    for style in STYLES {
        for numbers in [[1, 0, 0], [0, 0, 1], [1, 2, 3]] {
            let mut cluster = Cluster::new(numbers.map(Bug::Differs).map(style));
            let index = cluster.propose(1, "add").index;
            cluster.pass(100);
            for (at, number) in numbers.into_iter().enumerate() {
                let stop = cluster.stopped(at).map(|(index, why)| (index, why.contains("not deterministic")));
                assert_eq!(stop, (number > 0).then_some((index, true)), "{numbers:?}");
            }
        }
    }
}

#[test]
fn after_a_restart_replicas_that_differ_copy_the_state_of_the_others() {
    for style in STYLES {
        for numbers in [[1, 0, 0], [0, 0, 1], [1, 2, 3]] {
            let mut cluster = Cluster::new(numbers.map(Bug::Differs).map(style));
            cluster.propose(1, "add");
            cluster.pass(20);
            cluster.checkpoint();
            (0..3).for_each(|at| cluster.restart(at, style(Bug::None)));
            cluster.pass(150);
            assert_eq!([0, 1, 2].map(|at| cluster.stopped(at)), [None, None, None], "{numbers:?}");
            let copies = [0, 1, 2].map(|at| cluster.hosts[at].snapshots as u64);
            assert!(numbers[1] != 0 || copies == numbers, "only the odd one copies: {numbers:?}");
            cluster.propose(2, "add");
            cluster.assert_all_count("2");
        }
    }
}

#[test]
fn a_restart_without_a_correction_stops_the_replica_again_at_its_next_difference() {
    let mut cluster = Cluster::new([0, 0, 1].map(Bug::Differs).map(rows));
    cluster.propose(1, "add");
    cluster.pass(20);
    cluster.checkpoint();
    cluster.restart(2, rows(Bug::Differs(1)));
    cluster.pass(150);
    let index = cluster.propose(2, "add").index;
    cluster.pass(150);
    assert_eq!([0, 1, 2].map(|at| cluster.stopped(at).map(|stop| stop.0)), [None, None, Some(index)]);
}

#[test]
fn a_request_id_that_comes_with_another_command_is_refused() {
    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    let first = cluster.propose(1, "add");
    let other = cluster.send(0, 1, "add more");
    assert_eq!(cluster.until("an answer", |_| other.try_recv().ok()), Err(ProposalError::IdReused));
    assert_eq!(cluster.propose(1, "add"), first);
    cluster.assert_all_count("1");
}

#[test]
fn a_follower_without_disk_space_stays_behind_until_a_snapshot_fits_or_it_is_needed() {
    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    let before = cluster.propose(1, "add").index;
    cluster.pass(5);
    cluster.hosts[2].driver.admit(WriteAdmission::BareOnly);
    cluster.hosts[2].driver.admit_snapshots(0);
    cluster.propose(2, &"x".repeat(1 << 20));
    cluster.checkpoint();
    cluster.pass(300);
    assert_eq!((cluster.status(2).last, cluster.status(2).leader), (before, cluster.status(0).replica));
    cluster.hosts[2].driver.admit_snapshots(1 << 20);
    cluster.assert_all_count("2");

    cluster.hosts[2].driver.admit_for_others([(SHARD, WriteAdmission::BareOnly)].into());
    cluster.propose(3, "add");
    cluster.assert_all_count("3");
    assert_eq!(cluster.hosts[2].snapshots, 1);
}

#[test]
fn a_snapshot_that_takes_minutes_to_install_is_sent_once() {
    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    cluster.restart(2, MachineFactory::Missing("is away".into()));
    cluster.propose(0, &"x".repeat(1 << 20));
    cluster.checkpoint();
    cluster.restart(2, rows(Bug::None));
    cluster.hosts[2].installs_slowly = true;
    for id in 1..=4 {
        cluster.pass(300);
        cluster.propose(id, "add");
    }
    let sending = cluster.status(0).progress[2].state;
    assert_eq!(sending, z4_consensus::ReplicationMode::Snapshot, "the leader has not given up");
    cluster.hosts[2].installs_slowly = false;
    cluster.assert_all_count("5");
    assert_eq!(cluster.hosts[2].snapshots, 1);
}

#[test]
fn own_files_can_be_ahead_of_the_checkpoint_or_behind_it() {
    for checkpoint_after in 0..=6 {
        let mut cluster = Cluster::new([Bug::None; 3].map(files));
        let mut answers = Vec::new();
        for id in 1..=6 {
            // The files are synced after the commands 1 and 4.
            cluster.pass(if id == 4 { 60 } else { 0 });
            answers.push(cluster.propose(id, "add"));
            if id == checkpoint_after {
                cluster.checkpoint();
            }
        }
        let synced = std::fs::read_to_string(cluster.dir.path().join("0/machine/files/count"));
        assert_eq!(synced.expect("is there"), format!("4 {}", answers[3].index));
        // Host 2 keeps running. Equal digests show that the others have the same answers and events again.
        (0..2).for_each(|at| cluster.restart(at, files(Bug::None)));
        assert_eq!((1..=6).map(|id| cluster.propose(id, "add")).collect::<Vec<_>>(), answers);
        cluster.checkpoint();
        cluster.assert_all_count("6");
        let left = std::fs::read_dir(cluster.dir.path().join("0/machine")).expect("is there").count();
        assert_eq!(left, 2, "only the lock and the machine's files stay");
    }
}

#[test]
fn own_files_survive_a_missing_kind_and_a_half_loaded_snapshot_and_go_with_their_replica() {
    let mut cluster = Cluster::new([Bug::None; 3].map(files));
    let dir = cluster.dir.path().join("2/machine");
    cluster.propose(1, "add");
    cluster.restart(2, MachineFactory::Missing("no such kind".into()));
    // Too long to be kept for a follower after the checkpoint.
    cluster.propose(2, &"x".repeat(1 << 20));
    cluster.checkpoint();
    assert_eq!(cluster.stopped(2).expect("has stopped").1, "no such kind");
    assert!(dir.join("files/count").exists());
    cluster.restart(2, files(Bug::Panics));
    assert!(cluster.until("loading fails", |cluster| cluster.stopped(2)).1.contains("poisoned"));
    cluster.restart(2, files(Bug::None));
    cluster.assert_all_count("2");
    assert_eq!(std::fs::read_dir(dir.join("../snapshots")).expect("is there").count(), 0);

    std::fs::remove_file(dir.join("files/count")).expect("was there");
    cluster.restart(2, files(Bug::None));
    assert!(
        cluster
            .until("the loss is noticed", |cluster| cluster.stopped(2))
            .1
            .contains("its files end at entry 0")
    );
    cluster.hosts[2].driver.remove(SHARD);
    cluster.pass(1);
    assert!(!dir.exists());
}

#[test]
fn the_late_result_of_a_replaced_snapshot_leaves_the_new_one_alone() {
    use z4_consensus::{Membership, Message, SnapshotMeta};
    use z4_types::{Index, Term};

    let mut cluster = Cluster::new([Bug::None; 3].map(rows));
    let driver = &mut cluster.hosts[1].driver;
    let mark = SnapshotMeta { index: Index(1_000), term: Term(9), membership: Membership::of(vec![1, 2, 3]) };
    for stream in [1, 2] {
        driver.offered(SHARD, stream, 0, Message::of_snapshot(2, &mark)).expect("it goes on");
    }
    drop(driver.take_frames());

    for work in driver.snapshot_work() {
        driver.snapshot_done(work.run(driver.store())).expect("it goes on");
    }
    assert_eq!(driver.take_frames().len(), 1, "it asks for the chunks of the second one");
}

#[test]
fn a_rescue_skips_the_indexes_of_lost_entries_wherever_a_restart_interrupts_it() {
    let renewal = CounterFloor { floor: 1 << 40, is_restore: false };
    let takeover = ForcedMembership { voter: 1, learners: vec![2, 3], renewal };
    for style in STYLES {
        for restart_after in [None, Some(1), Some(2), Some(3), Some(4), Some(20)] {
            let mut cluster = Cluster::new([Bug::None; 3].map(style));
            cluster.propose(1, "add");
            cluster.hosts[0].driver.take_over(SHARD, &takeover).expect("takes over");
            if let Some(passes) = restart_after {
                (0..passes).for_each(|_| cluster.hosts[0].work());
                cluster.restart(0, style(Bug::None));
            }

            assert!(cluster.propose(2, "add").index > Index(renewal.floor), "{restart_after:?}");
            cluster.restart(0, style(Bug::None));
            cluster.propose(3, "add");
            cluster.assert_all_count("3");
        }
    }
}

#[test]
fn a_received_snapshot_that_is_damaged_on_disk_is_fetched_again() {
    for style in STYLES {
        let mut cluster = Cluster::new([Bug::None; 3].map(style));
        cluster.restart(2, MachineFactory::Missing("is away".into()));
        cluster.propose(1, &"x".repeat(1 << 20));
        cluster.checkpoint();
        cluster.restart(2, style(Bug::None));
        cluster.hosts[2].installs_slowly = true;
        cluster.until("the snapshot has arrived", |this| this.hosts[2].installing.first().map(drop));

        let mut files = std::fs::read_dir(cluster.dir.path().join("2/snapshots")).expect("is there");
        std::fs::write(files.next().expect("a file").expect("is listed").path(), "rot").expect("writes");
        cluster.hosts[2].installs_slowly = false;

        // A bad disk can damage every attempt.
        cluster.until("a warning", |this| this.hosts[2].driver.health().stuck_work().pop());
        cluster.assert_all_count("1");
        assert_eq!(cluster.hosts[2].snapshots, 2);
    }
}

#[test]
fn commands_after_a_rescue_are_run_although_own_files_are_ahead_of_the_lost_log() {
    let mut cluster = Cluster::new([Bug::None; 3].map(files));
    cluster.checkpoint();
    for id in 1..=4 {
        // The files are synced after each of these commands.
        cluster.pass(60);
        cluster.propose(id, "add");
    }
    (1..3).for_each(|at| cluster.restart(at, MachineFactory::Missing("is lost".into())));
    std::fs::remove_dir_all(cluster.dir.path().join("0/wal")).expect("is removed");
    cluster.restart(0, files(Bug::None));

    let renewal = CounterFloor { floor: 1 << 40, is_restore: false };
    let takeover = ForcedMembership { voter: 1, learners: Vec::new(), renewal };
    cluster.hosts[0].driver.take_over(SHARD, &takeover).expect("takes over");
    assert_eq!(cluster.propose(5, "add").bytes, "5");
}

#[test]
fn entries_that_are_only_left_in_own_files_are_not_given_up_without_a_rescue() {
    let mut cluster = Cluster::new([Bug::None; 3].map(files));
    cluster.checkpoint();
    cluster.propose(1, "add");
    cluster.pass(5);
    for at in 0..3 {
        std::fs::remove_dir_all(cluster.dir.path().join(format!("{at}/wal"))).expect("is removed");
        cluster.restart(at, files(Bug::None));
    }
    cluster.pass(200);
    assert!((0..3).all(|at| cluster.stopped(at).is_some_and(|(_, why)| why.contains("z4t rescue"))));
}

#[test]
fn replicas_whose_own_files_find_the_disk_full_go_on_when_there_is_space() {
    let mut cluster = Cluster::new([Bug::FillsDisk; 3].map(files));
    let markers = [0, 1, 2].map(|at| cluster.dir.path().join(format!("{at}/machine/files/full")));
    cluster.propose(1, "add");
    cluster.propose(2, "add");
    cluster.pass(60);

    for marker in &markers {
        std::fs::write(marker, "").expect("writes");
    }
    cluster.send(0, 3, "add");
    cluster.until("the leader stops", |this| this.stopped(0));
    for _ in 0..200 {
        cluster.pass(1);
        assert!(cluster.stopped(0).is_some(), "a failed retry changes nothing");
    }

    for marker in &markers {
        std::fs::remove_file(marker).expect("is there");
    }
    assert_eq!(cluster.propose(3, "add").bytes, "3");

    // The files are ahead of the checkpoint now, so a restart needs the stored answers.
    cluster.pass(100);
    (0..3).for_each(|at| cluster.restart(at, files(Bug::None)));
    assert_eq!(cluster.propose(2, "add").bytes, "2");
    cluster.assert_all_count("3");
}

#[test]
fn a_rescue_skips_the_indexes_in_own_files_even_if_the_rows_are_damaged() {
    let mut cluster = Cluster::new([Bug::None; 3].map(files));
    cluster.propose(1, "add");
    (2..=4).for_each(|id| drop(cluster.propose(id, &"x".repeat(1 << 20))));
    cluster.checkpoint();
    for id in 5..=8 {
        cluster.pass(60);
        cluster.propose(id, "add");
    }
    (1..3).for_each(|at| cluster.restart(at, MachineFactory::Missing("is away".into())));
    std::fs::remove_dir_all(cluster.dir.path().join("0/wal")).expect("is removed");

    // This hits the second long command, whose row the machine does not need to open. No host can repair it.
    let base = |at| std::fs::read_dir(cluster.dir.path().join(format!("{at}/base"))).expect("is there");
    for file in (0..3).flat_map(base) {
        let path = file.expect("is listed").path();
        let mut bytes = std::fs::read(&path).expect("reads");
        if let Some(byte) = bytes.get_mut(3 << 19) {
            *byte ^= 1;
            std::fs::write(&path, bytes).expect("writes");
        }
    }
    cluster.restart(0, files(Bug::None));
    cluster.hosts[0].driver.store().scrub(&mut |_| true);
    assert!(cluster.hosts[0].driver.store().damage_found() > 0);

    let renewal = CounterFloor { floor: 1 << 40, is_restore: false };
    let takeover = ForcedMembership { voter: 1, learners: vec![2, 3], renewal };
    cluster.hosts[0].driver.take_over(SHARD, &takeover).expect("takes over");
    assert_eq!(cluster.leader(), 0);
    assert!(cluster.status(0).applied > Index(renewal.floor));
}
