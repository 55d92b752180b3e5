//! The controller makes a host do what the registry says: run the right replicas, know the hosts of the others,
//! and change the members of Raft groups that it leads.
//!
//! The registry only says which replicas *should* exist ([`z4_registry`]). About ten times a second, the
//! controller compares this with what the host really runs, and does something about each difference. It sends
//! messages and changes members itself, because that takes no time. What needs the disk or another host, it
//! returns as a [`ControllerAction`]. The caller runs the errands of one pass before the next one. If an errand fails,
//! the difference is still there, and the next pass returns the errand again.
//!
//! ```text
//! the registry lists a replica here, but there is none  ──> Create ──> an empty replica starts; its leader sends a snapshot
//! a replica is here, but the registry does not list it  ──> Remove ──> its record and then its data are deleted
//! a shard that we lead has removed a replica            ──> Command(Left) ──> the registry deletes it from its list
//! ```
//!
//! It also reports silent hosts, stopped replicas and the loads of shards (`controller/reports.rs`).
//!
//! # Spreading the leaders
//! Any voter can win an election, so after some restarts one host might lead most shards. To avoid that, each shard has
//! a preferred leader ([`home`]), and these are spread evenly over the hosts. If another replica leads, it hands over
//! when the Raft group has been quiet for a while, or at once if its host has a wrong clock, a full disk or a broken
//! link.
//!
//! # Invariants
//! - A replica is created only if its id is newer than that of any removed replica of the same shard. It is
//!   removed only according to a registry that already knows its id. An older registry says nothing about it.
//! - If this program cannot run the kind of a shard, the shard is left alone: a newer version will be started here.
//! - The members of a Raft group are changed only when the previous change has ended ([`MembershipStatus::settled`]).
//! - They are changed only by a leader whose copy of the registry shows its own [`RegistryCommand::Claim`]. So it knows
//!   every replica that has left, and never adds one of them again.
//! - Voters are changed only when a majority of the new ones have just answered (`controller/voter_changes.rs`).
//! # Not here
//! - Deciding which replicas should exist: `z4-registry`. Running errands: `cluster.rs`, and the simulator for its
//!   hosts.

mod liveness;
mod loads;
mod reports;
mod voter_changes;

use std::collections::{BTreeMap, BTreeSet};

use z4_consensus::{Error, MembershipChange};
use z4_multiraft::{Driver, HostImpairment, MembershipStatus};
use z4_registry::{
    HostTags, MembershipStep, Registry, RegistryCommand, ReplicaFailure, departed, next_step, observed,
};
use z4_types::{HostId, Index, ShardId, Term};

use crate::machine::HostMachine;
use crate::machines::MachineCatalog;
use crate::records::ReplicaRecords;

/// If a Raft group has not changed and its preferred leader has kept up for this many passes of the controller, the
/// leadership goes there. That takes five seconds, so a host that keeps restarting does not cause a hand-over each
/// time.
const HOME_PASSES: u32 = 50;
/// After this many passes in which the registry has shown this host's own address, a different one comes from an
/// operator. Before that, it may be one that the host had earlier, because its copy of the registry is still catching
/// up.
const ANNOUNCED_PASSES: u32 = 20;
/// A hibernating shard that has the right members is looked at only once in this many passes.
const RESTING_PASSES: u32 = 10;
/// An announcement that our copy of the registry refuses is still sent once in this many passes, because that copy may
/// be out of date.
const REFUSED_PASSES: u32 = 50;

/// What this host tells the registry about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAnnouncement {
    /// The name of the host.
    pub host: HostId,
    /// The instance id of the host's data directory.
    pub instance: u64,
    /// The address of its peer port, as host:port.
    pub address: String,
    /// The addresses of the host's APIs as host:port, by the name of the API. Empty if other hosts cannot reach
    /// them.
    pub doors: BTreeMap<String, String>,
    /// The tags in the host's configuration.
    pub tags: HostTags,
    /// Whether the host speaks TLS and asks for logins.
    pub secured: bool,
}

/// Work that the controller leaves to its caller, because it needs the disk or another host.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "errands are rare, and live for one pass")]
pub enum ControllerAction {
    /// Create this replica of the shard: write its record and an empty state to disk, and then start it.
    Create(ShardId, u64),
    /// Remove this replica of the shard: delete its record on disk, and then its data.
    Remove(ShardId, u64),
    /// Change the registry, through the leader of shard 0.
    Command(RegistryCommand),
}

/// Gives the controller access to the Raft groups of this host. In a running host this is the driver, and in tests a
/// script.
pub trait ReplicaControl {
    /// Returns what the replica on this host knows about the members of its Raft group. None if there is no replica of
    /// the shard.
    fn members(&self, shard: ShardId) -> Option<MembershipStatus>;
    /// Sets on which hosts the replicas of a shard are.
    fn set_routes(&mut self, shard: ShardId, routes: &BTreeMap<u64, HostId>);
    /// Proposes to change the members of a Raft group.
    ///
    /// # Errors
    /// If this is not possible now.
    fn change_members(&mut self, shard: ShardId, change: &MembershipChange) -> Result<(), Error>;
    /// Proposes an empty entry, and returns its index.
    ///
    /// # Errors
    /// If this is not possible now.
    fn propose_nothing(&mut self, shard: ShardId) -> Result<Index, Error>;
    /// Hands over leadership to another replica.
    ///
    /// # Errors
    /// If this is not possible now.
    fn transfer_leader(&mut self, shard: ShardId, to: u64) -> Result<(), Error>;
    /// Returns whether the data of a removed replica is still being deleted.
    fn is_removing(&self, shard: ShardId) -> bool;
    /// Returns whether the replica of a shard hibernates, so that nothing about it changes.
    fn is_hibernating(&self, _shard: ShardId) -> bool {
        false
    }
    /// Lets the replica of a shard start an election now.
    fn campaign(&mut self, _shard: ShardId) {}
    /// Sets the hosts with which this one compares its health.
    fn set_health_peers(&mut self, _hosts: BTreeSet<HostId>) {}
    /// Returns the other hosts that are impaired, or were a short while ago (ADR-0045).
    fn unwell_hosts(&self) -> BTreeSet<HostId> {
        BTreeSet::new()
    }
    /// Returns the monotonic time.
    fn now_ns(&self) -> u64;
    /// Returns for each replica its shard, how many bytes of log it has committed since it started, and whether it
    /// leads.
    fn log_bytes(&self) -> Vec<(ShardId, u64, bool)>;
    /// Returns the replicas whose state machines have stopped.
    fn stopped(&self) -> BTreeMap<ShardId, ReplicaFailure>;
    /// Returns whether the replica of a shard has applied this entry.
    fn has_applied(&self, shard: ShardId, index: Index) -> bool;
}

/// Compares the registry with what this host runs. See the documentation of the module.
pub struct Controller {
    own: HostAnnouncement,
    /// In how many passes the registry has had a leader and has shown `own`.
    announced_passes: u32,
    /// For how many passes the registry has refused `own`.
    refused_passes: u32,
    /// The state machines that this program has.
    machines: MachineCatalog,
    /// For each shard: the hosts of its replicas, as its Raft group was last told.
    routes: BTreeMap<ShardId, BTreeMap<u64, HostId>>,
    /// For each Raft group that this host leads: for how many passes of the controller its members and its leader
    /// have not changed, while its preferred leader could take over.
    quiet: BTreeMap<ShardId, u32>,
    /// Hosts that should not lead, because of a wrong clock, a full disk or a broken link.
    unfit: BTreeSet<HostId>,
    /// Hosts whose disks are full, even if no other host has much more room.
    full: BTreeSet<HostId>,
    /// Hosts that are impaired while the others work well (ADR-0045).
    outliers: BTreeSet<HostId>,
    voter_changes: voter_changes::VoterChangeGuard,
    reporter: reports::Reporter,
    /// Counts the passes, and begins again after [`RESTING_PASSES`].
    turn: u32,
    /// The sequence number that the registry had in the previous pass.
    seen_sequence: Option<u64>,
}

impl Controller {
    /// Returns a controller. `own` is what the registry should know about this host.
    #[must_use]
    pub fn new(own: HostAnnouncement, machines: MachineCatalog) -> Self {
        Self {
            own,
            announced_passes: 0,
            refused_passes: 0,
            machines,
            routes: BTreeMap::new(),
            quiet: BTreeMap::new(),
            unfit: BTreeSet::new(),
            full: BTreeSet::new(),
            outliers: BTreeSet::new(),
            voter_changes: voter_changes::VoterChangeGuard::default(),
            reporter: reports::Reporter::default(),
            turn: 0,
            seen_sequence: None,
        }
    }

    /// Sets the hosts that should not lead. They get no leaderships, and if this host is one of them, it hands
    /// over its own.
    pub fn set_unfit_leaders(&mut self, hosts: BTreeSet<HostId>) {
        self.unfit = hosts;
    }

    /// Sets the hosts whose disks are full. They go on leading their shards, but balancing gives them no more.
    pub fn set_full_hosts(&mut self, hosts: BTreeSet<HostId>) {
        self.full = hosts;
    }

    /// Sets the hosts that have permission to stop. No change of voters may depend on them.
    pub fn set_stopping_hosts(&mut self, hosts: BTreeSet<HostId>) {
        self.voter_changes.stopping_hosts = hosts;
    }

    /// Sets the impaired hosts. One that stays an outlier is reported as missing.
    pub fn set_impaired_hosts(&mut self, hosts: BTreeMap<HostId, HostImpairment>) {
        self.outliers =
            hosts.into_iter().filter_map(|(host, known)| known.is_outlier.then_some(host)).collect();
    }

    /// Compares the registry with what this host runs, and returns what the caller should do about the differences.
    /// Does nothing while the registry is not known.
    pub fn pass(
        &mut self,
        replicas: &mut dyn ReplicaControl,
        registry: &Registry,
        records: &ReplicaRecords,
    ) -> Vec<ControllerAction> {
        let mut errands = Vec::new();
        if !registry.is_known() {
            return errands;
        }

        let is_led = replicas.members(ShardId(0)).is_some_and(|members| members.leader != 0);
        errands.extend(self.announce(registry, is_led));
        for errand in self.reporter.pass(replicas, registry, records, &self.outliers) {
            if let ControllerAction::Remove(shard, _) = &errand {
                self.routes.remove(shard);
                self.quiet.remove(shard);
            }
            errands.push(errand);
        }

        // This walks all shards, so we do it only for news, and otherwise once a second.
        let has_news = self.seen_sequence.replace(registry.sequence) != Some(registry.sequence);
        if has_news || self.turn == 0 {
            replicas.set_health_peers(health_peers(registry, &self.own.host));
        }
        let passed_over = &self.full | &replicas.unwell_hosts();
        self.voter_changes.begin_pass();

        // Idle shards take turns, so that thousands of them cost little in each pass.
        self.turn = (self.turn + 1) % RESTING_PASSES;
        for shard in &registry.shards {
            let rests = replicas.is_hibernating(shard.id) && shard.is_settled();
            if rests && shard.id.0 % RESTING_PASSES != self.turn {
                continue;
            }

            let record = records.get(&shard.id);
            let living = record.map_or(0, |record| record.replica);
            let removed = record.map_or(0, |record| record.removed);
            let placed = shard.on(&self.own.host).map(|replica| replica.id);

            // A registry that has not handed out this id yet is just behind, and must not make us delete the replica.
            if living > 0 && placed != Some(living) && living < registry.next_replica {
                errands.push(ControllerAction::Remove(shard.id, living));
                self.routes.remove(&shard.id);
                continue;
            }

            // For the same reason it may still list a replica that we have removed. That id must never run again.
            if living == 0 {
                let may_live = self.machines.has(shard.kind) && !replicas.is_removing(shard.id);
                let new = placed.filter(|id| *id > removed && may_live);
                errands.extend(new.map(|id| ControllerAction::Create(shard.id, id)));
                self.routes.remove(&shard.id);
                continue;
            }

            // The record exists, but the replica may not run yet.
            let Some(members) = replicas.members(shard.id) else { continue };
            self.route(replicas, shard);
            // A new shard has no leader to wait for. So its preferred leader does not wait for a timeout.
            if members.term == Term(1) && home(shard, &self.unfit) == Some(members.replica) {
                replicas.campaign(shard.id);
            }

            // The passes that a resting shard has skipped count too.
            let quiet = self.quiet.entry(shard.id).or_default();
            *quiet = quiet.saturating_add(if rests { RESTING_PASSES - 1 } else { 0 });
            errands.extend(lead(self, replicas, registry, shard, &members, &passed_over));
        }
        errands
    }

    /// Returns a command that updates the registry, if that is out of date about this host.
    fn announce(&mut self, registry: &Registry, is_led: bool) -> Option<ControllerAction> {
        let own = &mut self.own;
        let known = registry.host(&own.host)?;
        if self.announced_passes >= ANNOUNCED_PASSES {
            // An operator may have set the address at which this host will be after its next start.
            own.address.clone_from(&known.address);
        }
        let same = (known.instance, &known.address, &known.doors) == (own.instance, &own.address, &own.doors)
            && known.announced
            && known.secured == own.secured
            && (known.tagged_by_operator || known.tags == own.tags)
            && known.kinds.iter().copied().eq(self.machines.kinds());
        self.announced_passes = self.announced_passes.saturating_add((same && is_led).into());
        if same || registry.admit(&own.host, own.instance).is_err() {
            return None;
        }
        let command = RegistryCommand::Announce {
            host: own.host.clone(),
            instance: own.instance,
            address: own.address.clone(),
            doors: own.doors.clone(),
            tags: own.tags.clone(),
            kinds: self.machines.kinds().collect(),
            secured: own.secured,
        };

        if let Err(refusal) = registry.dry_run(&command) {
            let passes = self.refused_passes;
            self.refused_passes = passes.wrapping_add(1);
            if !passes.is_multiple_of(REFUSED_PASSES) {
                return None;
            }
            if passes > 0 {
                tracing::warn!(%refusal, "the cluster refuses this host's addresses or tags; check its settings");
            }
        }
        Some(ControllerAction::Command(command))
    }

    fn route(&mut self, replicas: &mut dyn ReplicaControl, shard: &z4_registry::ShardRecord) {
        let routes: BTreeMap<u64, HostId> =
            shard.replicas.iter().map(|replica| (replica.id, replica.host.clone())).collect();
        if self.routes.get(&shard.id) != Some(&routes) {
            replicas.set_routes(shard.id, &routes);
            self.routes.insert(shard.id, routes);
        }
    }
}

/// Returns the hosts with which `own` compares its health.
fn health_peers(registry: &Registry, own: &HostId) -> BTreeSet<HostId> {
    let ours = registry.shards.iter().filter(|shard| shard.voters().any(|voter| voter.host == *own));
    let mut hosts: BTreeSet<&HostId> =
        ours.flat_map(|shard| shard.voters()).map(|voter| &voter.host).collect();

    // A host that votes nowhere must be judged too. Otherwise it would count as well as soon as its replicas have been
    // replaced, and get them back. So the voters of the registry compare themselves with all members, if they are
    // enough to do without one of them.
    let judges = Vec::from_iter(
        registry.shard(ShardId(0)).into_iter().flat_map(|shard| shard.voters()).map(|voter| &voter.host),
    );
    if judges.len() >= 3 && !registry.is_standby(own) {
        if judges.contains(&own) {
            hosts.extend(registry.main_hosts().map(|host| &host.id));
        }
        hosts.extend(judges);
    }
    hosts.into_iter().filter(|host| *host != own).cloned().collect()
}

/// Adds both ends of the broken `links` to the `unfit` leaders, unless that leaves no fit host. A leader that one host
/// cannot reach is still better than one with a full disk or a wrong clock.
pub(crate) fn avoid_broken_links(
    unfit: &mut BTreeSet<HostId>,
    links: BTreeSet<[HostId; 2]>,
    registry: &Registry,
) {
    let ends = BTreeSet::from_iter(links.into_iter().flatten());
    if registry.main_hosts().any(|host| !unfit.contains(&host.id) && !ends.contains(&host.id)) {
        unfit.extend(ends);
    }
}

/// Takes the next step to change the members of a Raft group, if this host leads it. Returns what to tell the registry.
/// Balancing gives no shards to the hosts that are `passed_over`.
fn lead(
    Controller { quiet, unfit, voter_changes, .. }: &mut Controller,
    replicas: &mut dyn ReplicaControl,
    registry: &Registry,
    shard: &z4_registry::ShardRecord,
    members: &MembershipStatus,
    passed_over: &BTreeSet<HostId>,
) -> Option<ControllerAction> {
    let quiet = quiet.entry(shard.id).or_default();

    // Only a leader whose members are certainly the newest may draw conclusions from them.
    let passes = std::mem::take(quiet);
    if !members.leading || !members.settled || members.transferring {
        return None;
    }

    let actual = z4_registry::RaftMembers {
        voters: members.membership.voters.iter().copied().collect(),
        learners: members.membership.learners.iter().copied().collect(),
        joint: members.membership.is_joint(),
    };

    // Under load a distant standby is always many entries behind. It gets no vote, so it is enough that it follows.
    let follows_as_standby = |peer: &z4_consensus::PeerProgress| {
        let host = registry.host_of_replica(shard.id, peer.replica);
        peer.learner && peer.matched > Index(0) && host.is_some_and(z4_registry::HostRecord::is_standby)
    };
    let caught_up: BTreeSet<u64> = members
        .progress
        .iter()
        .filter(|peer| peer.recent_active && (peer.has_caught_up(members.commit) || follows_as_standby(peer)))
        .map(|peer| peer.replica)
        .collect();
    let step = next_step(shard, &registry.eventual_voters(shard), &actual, &caught_up, members.replica);

    // Only the leader that the registry knows as the latest may change the members.
    let term = members.term;
    if matches!(step, MembershipStep::AddLearner(_) | MembershipStep::Change { .. }) && shard.claimed != term
    {
        return Some(ControllerAction::Command(RegistryCommand::Claim { shard: shard.id, term }));
    }

    let is_at_rest = matches!(step, MembershipStep::Wait | MembershipStep::Nothing);
    let sends_snapshot = members
        .progress
        .iter()
        .any(|peer| peer.recent_active && peer.state == z4_consensus::ReplicationMode::Snapshot);
    let is_catching_up = is_at_rest && (sends_snapshot || matches!(step, MembershipStep::Wait));
    let done = match step {
        // A new leader would restart the snapshot. Only an unfit host is worth that.
        _ if is_catching_up && !is_on(shard, members.replica, unfit) => Ok(()),
        MembershipStep::Wait | MembershipStep::Nothing => {
            // An unfit host hands over at once. Otherwise we wait a while, so that leadership does not go back and
            // forth.
            let can_lead =
                |id: &u64| *id != members.replica && caught_up.contains(id) && actual.voters.contains(id);
            let home = home(shard, unfit).filter(can_lead);
            let next = if is_on(shard, members.replica, unfit) {
                // The preferred leader may be down. Then any fit voter is better than this one.
                let fit = shard
                    .voters()
                    .map(|voter| voter.id)
                    .filter(|id| can_lead(id) && !is_on(shard, *id, unfit));
                home.into_iter().chain(fit).min_by_key(|id| is_on(shard, *id, passed_over))
            } else {
                home.filter(|id| passes >= HOME_PASSES && !is_on(shard, *id, passed_over))
            };
            if let Some(next) = next {
                replicas.transfer_leader(shard.id, next)
            } else {
                // Under load a member falls behind for a moment now and then, so the count does not begin anew.
                *quiet = if home.is_some() {
                    passes.saturating_add(1)
                } else {
                    passes.saturating_sub(RESTING_PASSES)
                };
                Ok(())
            }
        }
        MembershipStep::AddLearner(id) => {
            let change = MembershipChange { add_learners: vec![id], ..MembershipChange::default() };
            replicas.change_members(shard.id, &change)
        }
        MembershipStep::Change { promote, demote, remove } => {
            let change = MembershipChange { promote, demote, remove, ..MembershipChange::default() };
            if !voter_changes.allows(replicas, shard, members, &change) {
                return None;
            }
            replicas.change_members(shard.id, &change)
        }
        MembershipStep::TransferTo(to) => replicas.transfer_leader(shard.id, to),
    };
    if let Err(error) = done {
        tracing::debug!(shard = %shard.id, %error, "the members of the shard could not be changed; will retry");
    }

    // The new members are reported before those that have left, so that the registry always knows who votes.
    if let Some(members) = observed(shard, &actual, &caught_up) {
        return is_at_rest
            .then_some(ControllerAction::Command(RegistryCommand::Observed { shard: shard.id, members }));
    }
    let left = departed(shard, &actual);
    (!left.is_empty()).then_some(ControllerAction::Command(RegistryCommand::Left {
        shard: shard.id,
        term,
        replicas: left,
    }))
}

/// Returns the preferred leader of `shard`, as a replica id. Unless an operator has chosen one, the shards take
/// turns among their voters, in the order of the hosts. Hosts that should not lead are left out, unless that is all of
/// them.
fn home(shard: &z4_registry::ShardRecord, unfit: &BTreeSet<HostId>) -> Option<u64> {
    let mut voters: Vec<_> = shard.voters().filter(|voter| voter.stopped.is_none()).collect();
    if voters.iter().any(|voter| !unfit.contains(&voter.host)) {
        voters.retain(|voter| !unfit.contains(&voter.host));
    }
    if voters.iter().any(|voter| Some(voter.id) == shard.preferred_leader) {
        return shard.preferred_leader;
    }
    voters.sort_by(|a, b| a.host.cmp(&b.host));
    let turn = shard.id.0 as usize % voters.len().max(1);
    voters.get(turn).map(|replica| replica.id)
}

fn is_on(shard: &z4_registry::ShardRecord, replica: u64, hosts: &BTreeSet<HostId>) -> bool {
    shard.replicas.iter().any(|known| known.id == replica && hosts.contains(&known.host))
}

impl ReplicaControl for Driver<HostMachine> {
    fn members(&self, shard: ShardId) -> Option<MembershipStatus> {
        self.members(shard)
    }

    fn set_routes(&mut self, shard: ShardId, routes: &BTreeMap<u64, HostId>) {
        self.set_routes(shard, routes);
    }

    fn change_members(&mut self, shard: ShardId, change: &MembershipChange) -> Result<(), Error> {
        self.change_members(shard, change)
    }

    fn propose_nothing(&mut self, shard: ShardId) -> Result<Index, Error> {
        self.propose_nothing(shard)
    }

    fn transfer_leader(&mut self, shard: ShardId, to: u64) -> Result<(), Error> {
        self.transfer_leader(shard, to)
    }

    fn is_removing(&self, shard: ShardId) -> bool {
        self.is_removing(shard)
    }

    fn is_hibernating(&self, shard: ShardId) -> bool {
        self.is_hibernating(shard)
    }

    fn campaign(&mut self, shard: ShardId) {
        self.campaign(shard);
    }

    fn set_health_peers(&mut self, hosts: BTreeSet<HostId>) {
        self.set_health_peers(hosts);
    }

    fn unwell_hosts(&self) -> BTreeSet<HostId> {
        self.unwell_hosts()
    }

    fn now_ns(&self) -> u64 {
        self.now_ns()
    }

    fn log_bytes(&self) -> Vec<(ShardId, u64, bool)> {
        self.log_bytes()
    }

    fn stopped(&self) -> BTreeMap<ShardId, ReplicaFailure> {
        self.stopped().map(|(shard, index, text)| (shard, ReplicaFailure::new(index, &text))).collect()
    }

    fn has_applied(&self, shard: ShardId, index: Index) -> bool {
        self.has_passed(shard, index)
    }
}

#[cfg(test)]
mod tests;
