//! Three monitors with made-up disks and links. The simulator's scenario `stalls` has them in whole clusters.

use super::*;
use crate::frame_part::{FramePart, FrameParts};

const STEP_MS: u64 = 10;
const FROZEN: u64 = u64::MAX;

#[derive(Default)]
struct Host {
    monitor: HealthMonitor,
    write_ms: u64,
    /// Whether it always has something to write.
    is_busy: bool,
    writing_since_ms: Option<u64>,
    writes: u32,
    /// Its probes with more padding are lost.
    mtu: Option<usize>,
    is_paused: bool,
    was_outlier: bool,
}

struct Cluster {
    hosts: [Host; 3],
    now_ms: u64,
}

fn name(at: usize) -> HostId {
    HostId(format!("h{at}"))
}

impl Cluster {
    /// Returns a cluster in which only host 0 has work.
    fn new() -> Self {
        let mut cluster = Self { hosts: Default::default(), now_ms: 0 };
        for (at, host) in cluster.hosts.iter_mut().enumerate() {
            host.monitor.set_peers((0..3).filter(|other| *other != at).map(name).collect());
        }
        cluster.hosts[0].is_busy = true;
        cluster.run(1_000);
        cluster
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.now_ms += STEP_MS;
            (0..3).for_each(|at| self.step(at));
        }
    }

    fn step(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        if host.is_paused {
            return;
        }
        host.monitor.advance(self.now_ms * 1_000_000);
        if self.now_ms.is_multiple_of(100) {
            host.monitor.check();
            host.was_outlier |= host.monitor.is_outlier();
        }

        if host.writing_since_ms.take_if(|since| self.now_ms - *since >= host.write_ms).is_some() {
            host.monitor.write_ended();
        }
        if host.writing_since_ms.is_none() && (host.is_busy || host.monitor.wants_write()) {
            host.monitor.write_began();
            host.writing_since_ms = Some(self.now_ms);
            host.writes += 1;
        }

        let mtu = host.mtu;
        for (to, report, probe) in host.monitor.take_reports() {
            let to = (0..3).find(|other| name(*other) == to).expect("is a peer");
            self.hosts[to].monitor.hear_report(&name(at), report);
            if mtu.is_none_or(|mtu| probe.padding_bytes <= mtu) {
                self.hosts[to].monitor.hear_probe(&name(at), probe);
            }
        }
    }

    /// Returns what host 0 says about itself: the cause, and whether it is an outlier.
    fn verdict(&self) -> Option<(ImpairmentCause, bool)> {
        self.hosts[0].monitor.verdicts().own.map(|own| (own.cause, own.is_outlier))
    }
}

#[test]
fn a_frozen_disk_makes_an_outlier_and_each_relapse_doubles_the_probation() {
    let mut cluster = Cluster::new();
    for probation_ms in [10_000, 20_000] {
        cluster.hosts[0].write_ms = FROZEN;
        cluster.run(600);
        assert_eq!(cluster.verdict(), Some((ImpairmentCause::Log, true)));
        cluster.run(60_000);
        assert!(cluster.hosts[0].monitor.declines_entries());
        assert!(cluster.hosts[1].monitor.verdicts().others[&name(0)].delay_ms >= 60_000);

        cluster.hosts[0].write_ms = 0;
        cluster.run(probation_ms);
        assert_eq!(cluster.verdict(), None);
        assert_eq!(cluster.hosts[1].monitor.verdicts().on_probation, [name(0)].into());
        cluster.run(500);
        assert!(cluster.hosts[1].monitor.verdicts().on_probation.is_empty());
    }
}

#[test]
fn a_disk_that_is_always_slower_makes_an_outlier_and_recovers_without_work() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].write_ms = 200;
    cluster.run(2_000);
    assert_eq!(cluster.verdict(), None);
    cluster.run(1_500);
    cluster.hosts[0].is_busy = false;
    cluster.run(20_000);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Log, true)));

    cluster.hosts[0].write_ms = 0;
    cluster.run(1_500);
    assert_eq!(cluster.verdict(), None);
}

#[test]
fn nobody_is_an_outlier_if_all_disks_are_slow_even_if_the_others_were_idle() {
    for (write_ms, verdict) in [
        (700, None),
        (3_000, Some((ImpairmentCause::Log, false))),
        (FROZEN, Some((ImpairmentCause::Log, false))),
    ] {
        let mut cluster = Cluster::new();
        cluster.hosts.iter_mut().for_each(|host| host.write_ms = write_ms);
        cluster.run(60_000);
        assert_eq!(cluster.verdict(), verdict);

        cluster.hosts.iter_mut().for_each(|host| host.write_ms = 0);
        cluster.run(10_000);
        assert!(cluster.hosts.iter().all(|host| !host.was_outlier), "with {write_ms} ms");
    }
}

#[test]
fn on_slow_disks_a_write_may_need_several_syncs() {
    let mut cluster = Cluster::new();
    cluster.hosts.iter_mut().for_each(|host| host.write_ms = 700);
    cluster.hosts[0].write_ms = 6 * 700;
    cluster.run(5_000);
    assert!(!cluster.hosts[0].was_outlier);
}

#[test]
fn test_writes_on_slow_disks_do_not_keep_each_other_going() {
    let mut cluster = Cluster::new();
    cluster.hosts.iter_mut().for_each(|host| host.write_ms = 700);
    cluster.run(3_000);
    cluster.hosts[0].is_busy = false;
    cluster.run(3_000);

    let writes = cluster.hosts.each_ref().map(|host| host.writes);
    cluster.run(60_000);
    assert_eq!(cluster.hosts.each_ref().map(|host| host.writes), writes);
}

#[test]
fn a_host_that_is_needed_for_the_majority_is_only_named() {
    let mut cluster = Cluster::new();
    cluster.hosts[2].is_paused = true;
    cluster.hosts[0].write_ms = 3_000;
    cluster.run(10_000);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Log, false)));
}

#[test]
fn a_paused_process_does_not_blame_its_disk() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].is_paused = true;
    cluster.run(9_990);
    cluster.hosts[0].is_paused = false;
    cluster.run(STEP_MS);
    assert_eq!(cluster.verdict(), None);
}

#[test]
fn lost_large_packets_are_blamed_on_the_right_host_until_the_largest_arrive() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].mtu = Some(1_400);
    cluster.run(800);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Network, true)));
    assert_eq!(cluster.hosts[1].monitor.verdicts().own, None);

    cluster.hosts[0].mtu = Some(8_000);
    cluster.run(10_000);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Network, true)));
    cluster.hosts[0].mtu = None;
    cluster.run(600);
    assert_eq!(cluster.verdict(), None);
}

#[test]
fn a_lane_that_is_only_full_is_not_broken() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].mtu = Some(0);
    for _ in 0..50 {
        cluster.run(200);
        cluster.hosts[1..].iter_mut().for_each(|host| host.monitor.hear_bulk(&name(0)));
    }
    assert!(!cluster.hosts[0].was_outlier);
}

#[test]
fn a_checkpoint_may_hold_up_changes_for_some_seconds() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].monitor.set_awaits_checkpoint(true);
    cluster.run(4_000);
    assert_eq!(cluster.verdict(), None);
    cluster.run(1_000);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Checkpoint, true)));
}

#[test]
fn a_read_may_wait_as_long_as_a_busy_disk_can_put_it_off() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].monitor.set_awaits_read(true);
    cluster.run(11_000);
    assert_eq!(cluster.verdict(), None);
    cluster.run(4_000);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Read, true)));

    cluster.hosts[0].monitor.set_awaits_read(false);
    cluster.run(200);
    assert_eq!(cluster.verdict(), None);
}

#[test]
fn a_read_that_holds_up_a_shard_counts_at_once() {
    let mut cluster = Cluster::new();
    cluster.hosts[0].monitor.set_has_hung_turn(true);
    cluster.run(300);
    assert_eq!(cluster.verdict(), None, "the read has ended meanwhile");

    cluster.hosts[0].monitor.set_awaits_read(true);
    cluster.run(200);
    assert_eq!(cluster.verdict(), Some((ImpairmentCause::Read, true)));
}

#[test]
fn reports_and_probes_have_their_golden_bytes() {
    let report = HealthReport {
        probe: 1,
        asked: 2,
        answered: 3,
        write_ms: 4,
        resignations: 5,
        impairment: Some(HostImpairment { cause: ImpairmentCause::Network, delay_ms: 6, is_outlier: true }),
        is_on_probation: false,
        misses_bulk: true,
    };
    let parts = [FramePart::Health(report), FramePart::Probe(LinkProbe { number: 7, padding_bytes: 2 })];
    let mut frame = Vec::new();
    parts.iter().for_each(|part| part.encode(z4_types::ShardId(0), &mut frame));

    #[rustfmt::skip]
    assert_eq!(frame, [
        1,
        9, 0, 0, 0, 0, 26, 0, 0, 0,
        1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 6, 0, 0, 0, 3, 5,
        10, 0, 0, 0, 0, 6, 0, 0, 0,
        7, 0, 0, 0, 0, 0,
    ]);
    let read = FrameParts::new(frame.into()).expect("our version").map(|part| part.expect("is whole").1);
    assert_eq!(Vec::from_iter(read), parts);
}

#[test]
fn refused_writes_make_an_outlier_unless_the_other_disks_refuse_too() {
    let mut cluster = Cluster::new();
    for (at, refuses, verdict) in [
        (0, true, Some((ImpairmentCause::Write, true))),
        (1, true, Some((ImpairmentCause::Write, false))),
        (0, false, None),
    ] {
        cluster.hosts[at].monitor.set_refuses_writes(refuses);
        cluster.run(1_000);
        assert_eq!(cluster.verdict(), verdict);
    }
}

#[test]
fn refused_writes_travel_as_a_cause_that_the_previous_release_knows() {
    let impairment = Some(HostImpairment { cause: ImpairmentCause::Write, delay_ms: 1, is_outlier: true });
    let report = HealthReport { impairment, ..HealthReport::default() };
    let mut bytes = Vec::new();
    report.put(&mut bytes);

    assert_eq!(bytes[24..], [ImpairmentCause::Checkpoint as u8, 9]);
    assert_eq!(HealthReport::read(&mut bytes.into()), Some(report));
}
