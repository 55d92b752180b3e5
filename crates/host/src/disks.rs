//! How full the disks of the hosts are, and how this affects leaders and new tasks.
//!
//! A leader with a full disk refuses new tasks, even if all other hosts have plenty of room. So a host with a full disk
//! should not lead if another one has clearly more room. But the replicas of a shard have the same data, and disks of
//! the same size fill up together. Then handing over would help nobody, and the leaders stay where they are.
//!
//! There is also the opposite case: a leader has room, but most of its voters do not. Then it must not accept new
//! tasks either, because the others could not store them ([`for_most`]).
//!
//! # Not here
//! - How full the disk of this host is: `disk_space.rs` in `z4-multiraft`. Asking other hosts: `cluster/disks.rs`.
//!   Handing over: `controller.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use z4_multiraft::{DiskFullness, Metrics, WriteAdmission};
use z4_registry::Registry;
use z4_types::{HostId, ShardId};

/// How long another host's reply about its disk is used, nanoseconds. Hosts are asked several times in this time.
const FRESH_NS: u64 = 30_000_000_000;
/// A host counts as having clearly more room if it has at least this many more free bytes than another host. That
/// is enough for a while, not only for seconds.
const CLEARLY_BYTES: u64 = 64 << 20;

/// How many hanging state machines a host tells the others about.
pub(crate) const HANGING_MAX: usize = 100;

/// The shards whose state machines hang on one host, each with the seconds it has waited. Hosts send this together with
/// the state of their disks.
pub(crate) type HangingShards = Vec<(ShardId, u64)>;

/// How full the disk of a host is, as the host itself says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostDiskUsage {
    /// How full the disk is, as one of a few levels.
    pub fullness: DiskFullness,
    /// How many bytes new tasks can still use. The reserve is not included.
    pub left: u64,
}

impl HostDiskUsage {
    /// Returns how full the disk of this host is.
    pub(crate) fn own(metrics: &Metrics) -> Self {
        Self { fullness: metrics.disk_fullness(), left: metrics.disk_left_bytes.load(Relaxed) }
    }
}

/// How full the disks of all other hosts are, as far as that is known.
#[derive(Debug, Default)]
pub(crate) struct PeerDisks {
    /// The last answer of each host, with the monotonic time at which it arrived, nanoseconds.
    hosts: BTreeMap<HostId, (HostDiskUsage, u64)>,
    /// Since when each host has been asked, in monotonic time, nanoseconds.
    asked: BTreeMap<HostId, u64>,
    /// What hangs on each host, including this one, according to its last answer.
    pub(crate) hanging: BTreeMap<HostId, HangingShards>,
}

impl PeerDisks {
    /// Notes that these hosts are being asked at `now_ns`, and forgets all others.
    pub(crate) fn asking<'a>(&mut self, hosts: impl Iterator<Item = &'a HostId>, now_ns: u64) {
        let since = |host: &HostId| self.asked.get(host).copied().unwrap_or(now_ns);
        self.asked = hosts.map(|host| (host.clone(), since(host))).collect();
    }

    /// Returns the hosts that were asked but have not answered for half a minute.
    pub(crate) fn silent(&self, now_ns: u64) -> BTreeSet<HostId> {
        let last = |host, asked: u64| self.hosts.get(host).map_or(asked, |(_, heard)| asked.max(*heard));
        let silent =
            self.asked.iter().filter(|(host, asked)| now_ns.saturating_sub(last(host, **asked)) > FRESH_NS);
        silent.map(|(host, _)| host.clone()).collect()
    }

    /// Notes the answer of a host. The answer arrived at `now_ns`.
    pub(crate) fn heard(&mut self, host: HostId, disk: HostDiskUsage, now_ns: u64) {
        self.hosts.insert(host, (disk, now_ns));
    }

    /// Returns the disks that are known at `now_ns`, and forgets older answers.
    pub(crate) fn known(&mut self, now_ns: u64) -> BTreeMap<HostId, HostDiskUsage> {
        self.hosts.retain(|_, (_, heard)| now_ns.saturating_sub(*heard) <= FRESH_NS);
        self.hosts.iter().map(|(host, (disk, _))| (host.clone(), *disk)).collect()
    }
}

/// Returns the hosts that refuse new tasks because their disks are full.
pub(crate) fn full(disks: &BTreeMap<HostId, HostDiskUsage>) -> BTreeSet<HostId> {
    disks
        .iter()
        .filter(|(_, disk)| disk.fullness >= DiskFullness::Full)
        .map(|(host, _)| host.clone())
        .collect()
}

/// Returns the hosts that should not lead because their disks are full. None if all others are almost as full.
pub(crate) fn too_full(disks: &BTreeMap<HostId, HostDiskUsage>) -> BTreeSet<HostId> {
    let is_full = |disk: &HostDiskUsage| disk.fullness >= DiskFullness::Full;
    let most = |full: bool| disks.values().filter(|disk| is_full(disk) == full).map(|disk| disk.left).max();
    match (most(false), most(true)) {
        (Some(roomy), Some(tight)) if roomy >= tight + CLEARLY_BYTES => full(disks),
        _ => BTreeSet::new(),
    }
}

/// Returns whether a `leader` whose disk is full will hand over to a host that accepts new tasks. What `disks` says
/// about the leader itself may be some seconds old, so it is not used.
pub(crate) fn will_hand_over(
    leader: &HostId,
    voters: &[&HostId],
    disks: &BTreeMap<HostId, HostDiskUsage>,
) -> bool {
    let others = voters.iter().filter(|voter| **voter != leader).filter_map(|voter| disks.get(*voter));
    let roomy: Vec<_> = others.filter(|disk| disk.fullness < DiskFullness::Full).collect();
    roomy.len() > voters.len() / 2 && roomy.iter().any(|disk| disk.left >= CLEARLY_BYTES)
}

/// Returns the shards that cannot accept new tasks because no majority of their voters has room. A `silent` host
/// cannot be a part of that majority. Any other host whose disk is not known counts as one with room.
pub(crate) fn for_most(
    registry: &Registry,
    disks: &BTreeMap<HostId, HostDiskUsage>,
    silent: impl FnOnce() -> BTreeSet<HostId>,
) -> BTreeMap<ShardId, WriteAdmission> {
    if disks.values().all(|disk| disk.fullness.admission() == WriteAdmission::All) {
        return BTreeMap::new();
    }
    let of = |host: &HostId| disks.get(host).map_or(WriteAdmission::All, |disk| disk.fullness.admission());
    let silent = silent();
    let shards = registry.shards.iter().filter_map(|shard| {
        let answering = shard.voters().filter(|voter| !silent.contains(&voter.host));
        let mut voters: Vec<WriteAdmission> = answering.map(|voter| of(&voter.host)).collect();
        voters.sort_unstable();
        let admission = *voters.get(shard.voters().count() / 2).or(voters.last())?;
        (admission != WriteAdmission::All).then_some((shard.id, admission))
    });
    shards.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(all: &[(&str, DiskFullness, u64)]) -> BTreeMap<HostId, HostDiskUsage> {
        let disk = |(host, fullness, left): &(&str, DiskFullness, u64)| {
            (HostId((*host).into()), HostDiskUsage { fullness: *fullness, left: *left })
        };
        all.iter().map(disk).collect()
    }

    fn names(hosts: &BTreeSet<HostId>) -> Vec<&str> {
        hosts.iter().map(|host| host.0.as_str()).collect()
    }

    #[test]
    fn a_host_counts_as_silent_if_it_has_not_answered_for_long() {
        let [a, b] = ["a", "b"].map(|name| HostId(name.into()));
        let mut disks = PeerDisks::default();
        disks.asking([&a, &b].into_iter(), 0);
        disks.heard(a.clone(), HostDiskUsage { fullness: DiskFullness::Ample, left: 1 }, FRESH_NS);
        assert!(disks.silent(FRESH_NS).is_empty());
        assert_eq!(disks.silent(FRESH_NS + 1), BTreeSet::from([b.clone()]));
        disks.asking([&a, &b].into_iter(), 2 * FRESH_NS + 1);
        assert_eq!(disks.silent(2 * FRESH_NS + 1), BTreeSet::from([a.clone(), b]));
        disks.asking([&a].into_iter(), 2 * FRESH_NS + 1);
        assert_eq!(disks.silent(2 * FRESH_NS + 1), BTreeSet::from([a]), "host b was removed");
    }

    #[test]
    fn a_full_host_does_not_lead_while_another_has_clearly_more_room() {
        use DiskFullness::{Ample, Full, NearlyFull, Spent};
        let too_full = |all: &[_]| names(&super::too_full(&disks(all))).join(" ");
        let much = 9 << 30;
        assert_eq!(too_full(&[("a", Full, 2), ("b", Ample, much), ("c", Spent, 0)]), "a c");
        assert_eq!(
            too_full(&[("a", Full, 2), ("b", NearlyFull, 60 << 20)]),
            "",
            "no disk has clearly more space"
        );
        assert_eq!(too_full(&[("a", Full, 2), ("b", Spent, 0)]), "", "all are full");
        assert_eq!(too_full(&[("a", NearlyFull, 300), ("b", Ample, much)]), "");
    }

    #[test]
    fn a_shard_accepts_only_what_most_of_its_voters_have_space_for() {
        let peers = ["a", "b", "c"].map(|host| (HostId(host.into()), format!("{host}:1")));
        let registry = Registry::form_many("z4", peers.to_vec(), &z4_registry::InitialLayout::of_tasks(1))
            .expect("forms");
        let taken = |all: &[_]| for_most(&registry, &disks(all), BTreeSet::new).get(&ShardId(1)).copied();
        use DiskFullness::{Ample, Full, Spent};
        assert_eq!(taken(&[("a", Ample, 9), ("b", Full, 1), ("c", Ample, 9)]), None);
        assert_eq!(taken(&[("b", Full, 1), ("c", Spent, 1)]), Some(WriteAdmission::FreeingOnly));
        assert_eq!(taken(&[("a", Spent, 1), ("c", Spent, 1)]), Some(WriteAdmission::BareOnly));
        assert_eq!(taken(&[("c", Spent, 1)]), None, "a disk that is not known counts as having space");
        let without_b = for_most(&registry, &disks(&[("c", Spent, 1)]), || [HostId("b".into())].into());
        assert_eq!(without_b.get(&ShardId(1)), Some(&WriteAdmission::BareOnly), "the majority needs c");
    }

    #[test]
    fn old_answers_about_disks_are_ignored() {
        let mut disks = PeerDisks::default();
        disks.heard(HostId("a".into()), HostDiskUsage { fullness: DiskFullness::Full, left: 1 }, 5);
        assert_eq!(disks.known(5 + FRESH_NS).len(), 1);
        assert_eq!(disks.known(6 + FRESH_NS).len(), 0);
    }
}
