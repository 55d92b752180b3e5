//! Decides whether this host is impaired, and whether the others do better. Events go in; verdicts and reports come
//! out.
//!
//! The monitor has a clock of its own, which stops while the driver does not run. Otherwise a process that was paused
//! would blame its disk and its network for that time.
//!
//! # Invariants
//! - A host is an outlier only while it has successors.
//! - A healthy host that is idle writes nothing, unless another one asks.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::HostId;

use super::peer::{JUMBO_BYTES, Peer};
use super::report::{HealthReport, LinkProbe};
use super::writes::{LogWriteTimes, SLOW_MS};
use super::{HealthVerdicts, HostImpairment, ImpairmentCause};

/// The largest step of the monitor's clock. The driver runs at least once in each tick.
const STEP_MAX_MS: u64 = 250;
/// The time between two reports, unless there is news. It is a little less than two ticks.
const REPORT_MS: u64 = 190;

/// A single write that takes this long is a stall. Good cloud disks have hiccups of half of that.
const STALL_MS: u64 = 500;
/// So many slow writes in a row are as bad as a stall.
const SLOW_WRITES_MAX: u32 = 15;
/// Another disk does better if it is this many times as fast.
const SLOWER_FACTOR: u64 = 5;
/// A write that takes this long is named even if no other host does better.
const NAMED_MS: u64 = 2_000;
/// How often test writes are repeated, ours and those of the others.
const RETEST_MS: u64 = 1_000;
/// How long our write must go on after we have asked for test writes. A stall of all disks may just be ending.
const ASKED_MS: u64 = 250;
/// How long all changes can wait for a checkpoint. In a flood, a second or two are usual.
const CHECKPOINT_MS: u64 = 5_000;
/// How long checkpoints can fail before we blame something other than a full disk, which is noticed sooner. The router
/// holds a refused push for two seconds, so the next leader still gets it.
const REFUSED_MS: u64 = 300;
/// How long a read outside a turn can take. On a busy disk, a low-priority read may wait ten seconds.
const READ_MS: u64 = 15_000;
/// An outlier takes no more entries when a write has taken this long, because they would pile up in memory.
const DECLINE_MS: u64 = 5_000;

/// The padding of a probe. It is more than one packet of Ethernet.
const PADDING_BYTES: usize = 1_600;
/// An idle host pads only one of this many probes.
const IDLE_PROBES: u32 = 25;

/// The first probation, and the longest. A host that has stayed well for the longest one begins with the first again.
const PROBATION_MS: u64 = 10_000;
const PROBATION_MAX_MS: u64 = 320_000;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor {
    /// The monitor's clock, and the reading of the host's clock that it was last moved to.
    now_ms: u64,
    clock_ms: u64,
    peers: BTreeMap<HostId, Peer>,
    writes: LogWriteTimes,
    request: Request,
    /// How many writes in a row were slow while the other hosts were fast.
    slow_writes: u32,
    checkpoint_awaited_since_ms: Option<u64>,
    read_awaited_since_ms: Option<u64>,
    refused_since_ms: Option<u64>,
    has_hung_turn: bool,
    links_broken_since_ms: Option<u64>,
    /// The length of the current or last probation, and its end.
    probation_ms: u64,
    probation_until_ms: u64,
    resignations: u32,
    probes: u32,
    /// When the next reports are due. 0 if there is news.
    reports_due_ms: u64,
    verdicts: HealthVerdicts,
}

/// Our last request for test writes.
#[derive(Debug, Default)]
struct Request {
    number: u32,
    /// Which of our writes was slow.
    write: u64,
    sent_ms: u64,
}

impl HealthMonitor {
    pub(crate) fn verdicts(&self) -> &HealthVerdicts {
        &self.verdicts
    }

    pub(crate) fn is_outlier(&self) -> bool {
        self.verdicts.own.is_some_and(|own| own.is_outlier)
    }

    pub(crate) fn declines_entries(&self) -> bool {
        self.is_outlier() && self.writes.pending_ms(self.now_ms) >= DECLINE_MS
    }

    /// Sets the hosts with which we exchange reports.
    pub(crate) fn set_peers(&mut self, hosts: BTreeSet<HostId>) {
        self.peers.retain(|host, _| hosts.contains(host));
        for host in hosts {
            self.peers.entry(host).or_default();
        }
    }

    pub(crate) fn advance(&mut self, clock_ns: u64) {
        let clock_ms = clock_ns / 1_000_000;
        self.now_ms += clock_ms.saturating_sub(self.clock_ms).min(STEP_MAX_MS);
        self.clock_ms = clock_ms;
    }

    /// Returns whether the log should write a batch even if that is empty.
    pub(crate) fn wants_write(&self) -> bool {
        let has_slow_log = self.verdicts.own.is_some_and(|own| own.cause == ImpairmentCause::Log);
        let retests = has_slow_log && self.writes.unused_ms(self.now_ms) >= RETEST_MS;
        retests || self.peers.values().any(|peer| peer.awaits_write.is_some())
    }

    pub(crate) fn write_began(&mut self) {
        self.writes.begin(self.now_ms);
    }

    pub(crate) fn write_ended(&mut self) {
        self.writes.end(self.now_ms);
        self.answer_requests();

        let took_ms = self.writes.delay_ms(self.now_ms);
        let lags_behind = took_ms >= SLOW_MS && !self.successors(|peer| is_faster(peer, took_ms)).is_empty();
        self.slow_writes = if lags_behind { self.slow_writes.saturating_add(1) } else { 0 };
    }

    /// Notes whether all changes wait for a checkpoint at this moment.
    pub(crate) fn set_awaits_checkpoint(&mut self, awaits: bool) {
        self.checkpoint_awaited_since_ms =
            awaits.then(|| self.checkpoint_awaited_since_ms.unwrap_or(self.now_ms));
    }

    /// Notes whether this host refuses new data although its disk has free space.
    pub(crate) fn set_refuses_writes(&mut self, refuses: bool) {
        self.refused_since_ms = refuses.then(|| self.refused_since_ms.unwrap_or(self.now_ms));
    }

    /// Notes whether a read is still pending that was so at the last call too.
    pub(crate) fn set_awaits_read(&mut self, awaits: bool) {
        self.read_awaited_since_ms = awaits.then(|| self.read_awaited_since_ms.unwrap_or(self.now_ms));
    }

    /// Notes whether the watchdog has seen a turn hang in a read. This is ignored once no read is pending.
    pub(crate) fn set_has_hung_turn(&mut self, has_hung_turn: bool) {
        self.has_hung_turn = has_hung_turn;
    }

    /// Takes a report. Returns whether its sender has just given up shards.
    pub(crate) fn hear_report(&mut self, from: &HostId, report: HealthReport) -> bool {
        let Some(peer) = self.peers.get_mut(from) else { return false };
        let before = peer.report;
        peer.hear_report(report, self.now_ms);

        let has_resigned = peer.report.resignations != before.resignations;
        let has_got_stuck = report.is_of_watchdog() && !before.is_of_watchdog();
        if peer.report.asked != before.asked {
            peer.awaits_write = Some(self.writes.begun);
            self.answer_requests();
        }
        report.is_outlier() && (has_resigned || has_got_stuck)
    }

    pub(crate) fn hear_probe(&mut self, from: &HostId, probe: LinkProbe) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.hear_probe(probe);
        }
    }

    /// Notes that something has arrived on the bulk lane.
    pub(crate) fn hear_bulk(&mut self, from: &HostId) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.hear_bulk();
        }
    }

    /// Notes that this host has stepped down in some shards.
    pub(crate) fn resigned(&mut self) {
        self.resignations = self.resignations.wrapping_add(1);
        self.reports_due_ms = 0;
    }

    /// Begins a probation. It is twice as long as the last one, unless that was long ago.
    pub(crate) fn begin_probation(&mut self) {
        let is_relapse = self.now_ms < self.probation_until_ms + PROBATION_MAX_MS;
        let doubled = if is_relapse { 2 * self.probation_ms } else { 0 };
        self.probation_ms = doubled.clamp(PROBATION_MS, PROBATION_MAX_MS);
        self.probation_until_ms = self.now_ms + self.probation_ms;
    }

    /// Makes new verdicts, and returns the old ones. Call it at every tick.
    pub(crate) fn check(&mut self) -> HealthVerdicts {
        let now_ms = self.now_ms;
        self.request_test_writes();
        let broken_links = self.check_links();

        let (own, successors) = self.judge();
        let is_outlier = own.is_some_and(|own| own.is_outlier);
        if self.is_outlier() && !is_outlier {
            self.begin_probation();
        }

        let verdicts = HealthVerdicts {
            own,
            others: self
                .heard()
                .filter_map(|(host, peer)| Some((host.clone(), peer.report.impairment?)))
                .collect(),
            broken_links,
            is_on_probation: own.is_none() && now_ms < self.probation_until_ms,
            on_probation: self.hosts(|peer| peer.report.is_on_probation),
            successors,
        };
        std::mem::replace(&mut self.verdicts, verdicts)
    }

    /// Returns what to send to each other host now.
    pub(crate) fn take_reports(&mut self) -> Vec<(HostId, HealthReport, LinkProbe)> {
        let now_ms = self.now_ms;
        if now_ms < self.reports_due_ms {
            return Vec::new();
        }
        self.reports_due_ms = now_ms + REPORT_MS;
        self.probes = self.probes.wrapping_add(1);

        let common = HealthReport {
            probe: self.probes,
            asked: self.request.number,
            write_ms: saturate(self.writes.delay_ms(now_ms)),
            resignations: self.resignations,
            impairment: self.verdicts.own,
            is_on_probation: self.verdicts.is_on_probation,
            ..HealthReport::default()
        };
        let pads = !self.writes.is_idle(now_ms) || self.probes.is_multiple_of(IDLE_PROBES);

        let mut reports = Vec::new();
        for (host, peer) in &self.peers {
            let padding_bytes = if peer.has_broken_link(now_ms) {
                JUMBO_BYTES
            } else if pads && peer.is_heard(now_ms) {
                PADDING_BYTES
            } else {
                0
            };
            let report = HealthReport { answered: peer.answered, misses_bulk: peer.is_blocked, ..common };
            reports.push((host.clone(), report, LinkProbe { number: self.probes, padding_bytes }));
        }
        reports
    }

    fn request_test_writes(&mut self) {
        let is_slow = self.writes.pending_ms(self.now_ms) >= SLOW_MS;
        let has_asked =
            self.request.write == self.writes.begun && self.now_ms - self.request.sent_ms < RETEST_MS;
        if is_slow && !has_asked {
            let number = self.request.number.wrapping_add(1);
            self.request = Request { number, write: self.writes.begun, sent_ms: self.now_ms };
            self.reports_due_ms = 0;
        }
    }

    fn answer_requests(&mut self) {
        // A disk that is known to be slow needs no test, which would hold up real work.
        let is_slow = self.writes.delay_ms(self.now_ms) >= SLOW_MS && !self.writes.is_idle(self.now_ms);
        for peer in self.peers.values_mut() {
            if peer.awaits_write.take_if(|begun| is_slow || self.writes.ended() > *begun).is_some() {
                peer.answered = peer.report.asked;
                self.reports_due_ms = 0;
            }
        }
    }

    /// Returns the hosts to which the link is broken.
    fn check_links(&mut self) -> BTreeSet<HostId> {
        let now_ms = self.now_ms;
        for peer in self.peers.values_mut() {
            if peer.check_link(now_ms) {
                self.reports_due_ms = 0;
            }
        }

        // A single broken link does not tell which of its ends is to blame.
        let broken = self.hosts(|peer| peer.has_broken_link(now_ms));
        let is_our_fault = broken.len() >= 2 && 2 * broken.len() > self.heard().count();
        self.links_broken_since_ms = is_our_fault.then(|| self.links_broken_since_ms.unwrap_or(now_ms));
        broken
    }

    /// Returns what is wrong with this host, and who could take over.
    fn judge(&self) -> (Option<HostImpairment>, BTreeSet<HostId>) {
        let log_ms = self.writes.delay_ms(self.now_ms);
        let faster = self.faster_disks();
        let well = self.successors(|_| true);
        let checkpoint_ms = self.checkpoint_awaited_since_ms.map_or(0, |since| self.now_ms - since);
        let refused_ms = self.refused_since_ms.map_or(0, |since| self.now_ms - since);
        let read_ms = self.read_awaited_since_ms.map_or(0, |since| self.now_ms - since);

        let (cause, delay_ms, successors) = if let Some(since) = self.links_broken_since_ms {
            (ImpairmentCause::Network, self.now_ms - since, well)
        } else if !faster.is_empty() || log_ms >= NAMED_MS {
            (ImpairmentCause::Log, log_ms, faster)
        } else if checkpoint_ms >= CHECKPOINT_MS {
            (ImpairmentCause::Checkpoint, checkpoint_ms, well)
        } else if read_ms >= READ_MS || (self.has_hung_turn && read_ms > 0) {
            (ImpairmentCause::Read, read_ms, well)
        } else if refused_ms >= REFUSED_MS {
            (ImpairmentCause::Write, refused_ms, well)
        } else {
            return (None, well);
        };
        (
            Some(HostImpairment { cause, delay_ms: saturate(delay_ms), is_outlier: !successors.is_empty() }),
            successors,
        )
    }

    /// Returns the successors of this host if its log is too slow, and otherwise nobody.
    fn faster_disks(&self) -> BTreeSet<HostId> {
        let delay_ms = self.writes.delay_ms(self.now_ms);
        let pending_ms = self.writes.pending_ms(self.now_ms);

        let is_proved = self.is_outlier() || self.slow_writes >= SLOW_WRITES_MAX;
        if is_proved && delay_ms >= SLOW_MS {
            return self.successors(|peer| is_faster(peer, delay_ms));
        }

        // For a single stall, only writes count that the others have made during it.
        let is_stalled = pending_ms >= STALL_MS && self.now_ms - self.request.sent_ms >= ASKED_MS;
        self.successors(|peer| {
            is_stalled && peer.report.answered == self.request.number && is_faster(peer, pending_ms)
        })
    }

    /// Returns the hosts that are well and do better, if they are most of those that run, this one included.
    fn successors(&self, does_better: impl Fn(&Peer) -> bool) -> BTreeSet<HostId> {
        let hosts = self.hosts(|peer| peer.report.impairment.is_none() && does_better(peer));
        if 2 * hosts.len() > self.heard().count() + 1 { hosts } else { BTreeSet::new() }
    }

    fn hosts(&self, is_wanted: impl Fn(&Peer) -> bool) -> BTreeSet<HostId> {
        self.heard().filter(|(_, peer)| is_wanted(peer)).map(|(host, _)| host.clone()).collect()
    }

    fn heard(&self) -> impl Iterator<Item = (&HostId, &Peer)> {
        self.peers.iter().filter(|(_, peer)| peer.is_heard(self.now_ms))
    }
}

fn is_faster(peer: &Peer, own_ms: u64) -> bool {
    // A write that begins a new file of the log needs several syncs. On equally slow disks, that must not count.
    let their_ms = u64::from(peer.report.write_ms);
    let factor = if their_ms < SLOW_MS { SLOWER_FACTOR } else { 2 * SLOWER_FACTOR };
    their_ms * factor <= own_ms
}

fn saturate(ms: u64) -> u32 {
    u32::try_from(ms).unwrap_or(u32::MAX)
}
