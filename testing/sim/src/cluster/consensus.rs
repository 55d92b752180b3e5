//! Checks the rules of consensus (C1 to C10) for all hosts of a cluster, as far as they can be seen from outside.
//!
//! After each pass of a host, its replicas are inspected; and the host tells which log records have become durable.
//! From this follows who was the leader at what time, what was committed, and which disks had it.
//!
//! - `C1`: a term has at most one leader
//! - `C2`, `C3`: an index has one term and one state (states are compared by digest, see `checks::Digests`)
//! - `C4`: a new leader has all committed entries
//! - `C5`: a restart forgets nothing that was promised. A replica never moves to another disk, so that an empty disk
//!   cannot speak for it
//! - `C6`: an entry is committed only if a majority has it on disk
//! - `C7`: durable <= applied <= commit <= last
//! - `C9`: a change of members is completed. This is checked at the end, when there are no more faults
//! - `C10`: a removed host starts no new term once all others know that it was removed
//!
//! # Caveats
//! - C6 is checked only if the members have not changed since the entry. Otherwise it is not visible from outside which
//!   of them had to agree.
//! - C10 is not checked for a deleted shard. A host that was away while it was removed never hears of the deletion.
//!   Several such hosts can be a majority of that shard and elect a leader, but no member has a replica that they could
//!   disturb.

use std::collections::{BTreeMap, BTreeSet};

use z4_consensus::Membership;
use z4_multiraft::ReplicaStatus;
use z4_types::{Index, ShardId, Term};
use z4_wal::ShardRecord;

use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// What is known about a replica.
#[derive(Debug, Default)]
struct Replica {
    /// The entries that the replica's log has on disk, by index, with their terms.
    log: BTreeMap<Index, Term>,
    /// Up to which log index the replica's database has everything on disk, so that it no longer needs the log.
    durable: Index,
    /// The last index of the replica's log when the replica was last started. Entries that had been written but not
    /// synced became durable in that start.
    recovered: Index,
    /// The highest term that the replica's log has on disk.
    promised: Term,
    /// The term with which the replica was last started. It may have become durable only in that start.
    started: Term,
    /// The term of the replica when it was last inspected. This and the next three fields are reset when the replica
    /// is started.
    term: Term,
    commit: Index,
    applied: Index,
    membership: Option<Membership>,
    /// The commit index when the members of the Raft group last changed. A change counts from when it is applied, so
    /// the members before it may have committed later entries.
    changed: Index,
    /// Whether the disk was damaged, and the replica has not written the term `promised` again since.
    may_have_lost_term: bool,
    /// The entries that were on the disk before it was damaged. A leader may rightly have counted them.
    before_damage: Index,
}

/// The id of a disk: the number of its host, and how many disks that host had before it.
pub type DiskId = (usize, u64);

/// What is known about all replicas. See the module documentation.
#[derive(Debug, Default)]
pub struct ConsensusChecker {
    /// The disk of each replica. Invariant: it never changes.
    disks: BTreeMap<(ShardId, u64), DiskId>,
    /// Disks that were lost.
    lost: BTreeSet<DiskId>,
    /// The highest term that any replica of each shard has reached.
    newest: BTreeMap<ShardId, Term>,
    /// Hosts that were removed from the cluster, and that all other hosts know to be removed. They must not start a
    /// new term.
    outsiders: BTreeSet<usize>,
    /// The shards that had been deleted when `outsiders` was set.
    deleted: BTreeSet<ShardId>,
    leaders: BTreeMap<(ShardId, Term), u64>,
    /// The terms of applied entries.
    terms: BTreeMap<(ShardId, Index), Term>,
    /// The highest index that was known to be committed in each term.
    committed: BTreeMap<(ShardId, Term), Index>,
    replicas: BTreeMap<(ShardId, u64), Replica>,
}

impl ConsensusChecker {
    /// Notes which log records became durable on a host. `replica_of` returns the host's replica of a shard.
    ///
    /// # Errors
    /// A violation of C5.
    pub fn synced(
        &mut self,
        records: &[ShardRecord],
        uninstalled_snapshots: &[(ShardId, Index)],
        replica_of: impl Fn(ShardId) -> Option<u64>,
    ) -> CheckResult {
        for record in records {
            let Some(id) = replica_of(record.shard) else { continue };
            let replica = self.replicas.entry((record.shard, id)).or_default();

            // Only a snapshot leaves a gap in the log. It may bring a new term, but a heartbeat nearly always comes
            // first. So we look at the commit index, which it always raises, and which is written together with the
            // term.
            let last = replica.log.keys().next_back().copied().unwrap_or_default().max(replica.recovered);
            if let Some(snapshot) = record.truncate.filter(|from| from.0 > last.0 + 1) {
                ensure!(
                    record.hard_state.is_some_and(|state| state.commit >= snapshot),
                    "C5",
                    "shard {}, replica {id}: the snapshot at entry {snapshot} is on disk without its hard state",
                    record.shard
                );
                // This breaks nothing until the host crashes at just this moment, which random faults rarely achieve.
                ensure!(
                    !uninstalled_snapshots.contains(&(record.shard, snapshot)),
                    "C5",
                    "shard {}, replica {id}: the snapshot at entry {snapshot} is in the log before its rows are on disk",
                    record.shard
                );
            }

            if let Some(hard_state) = &record.hard_state {
                replica.may_have_lost_term &= hard_state.term < replica.promised;
                replica.promised = replica.promised.max(hard_state.term);
            }
            let first = record.entries.first().map(|entry| entry.index);
            if let Some(from) = record.truncate.into_iter().chain(first).min() {
                replica.log.split_off(&from);
                replica.recovered = replica.recovered.min(Index(from.0.saturating_sub(1)));
            }
            replica.log.extend(record.entries.iter().map(|entry| (entry.index, entry.term)));
        }
        Ok(())
    }

    /// Notes that a disk was lost. Its replicas must not be seen again.
    pub fn lost(&mut self, disk: DiskId) {
        self.lost.insert(disk);
    }

    /// Notes that the log on `disk` may have lost records. That excuses a lower term at a start, but neither a second
    /// leader nor a leader that lacks committed entries.
    pub fn damaged(&mut self, disk: DiskId) {
        for replica in self.replicas_on(disk) {
            let last = replica.log.keys().next_back().copied().unwrap_or_default();
            replica.before_damage = replica.before_damage.max(replica.recovered).max(last);
            replica.may_have_lost_term = true;
        }
    }

    /// Notes that `disk` was replaced by an old copy of itself.
    pub fn rolled_back(&mut self, disk: DiskId) {
        for replica in self.replicas_on(disk) {
            *replica = Replica::default();
        }
    }

    /// Forgets who has led and what was committed, because a fork or a rescue gives up a part of that.
    pub fn forget_history(&mut self) {
        self.leaders.clear();
        self.terms.clear();
        self.committed.clear();
    }

    fn replicas_on(&mut self, disk: DiskId) -> impl Iterator<Item = &mut Replica> {
        let disks = &self.disks;
        self.replicas
            .iter_mut()
            .filter(move |(id, _)| disks.get(id) == Some(&disk))
            .map(|(_, replica)| replica)
    }

    /// Returns whether any disk was lost.
    #[must_use]
    pub fn has_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns whether the disk of a replica was lost, or `None` if the replica was never started.
    #[must_use]
    pub fn is_lost(&self, shard: ShardId, replica: u64) -> Option<bool> {
        self.disks.get(&(shard, replica)).map(|disk| self.lost.contains(disk))
    }

    /// Returns the host on which a replica was started.
    #[must_use]
    pub fn host_of(&self, shard: ShardId, replica: u64) -> Option<usize> {
        self.disks.get(&(shard, replica)).map(|disk| disk.0)
    }

    /// Returns the newest term in which `shard` had a leader, and that leader.
    #[must_use]
    pub fn newest_leader(&self, shard: ShardId) -> Option<(Term, u64)> {
        let led = self.leaders.range((shard, Term(0))..=(shard, Term(u64::MAX))).next_back();
        led.map(|((_, term), id)| (*term, *id))
    }

    /// Notes that all other hosts now know that `hosts` were removed, so these must not start a new term, except
    /// in the shards that were `deleted`. An empty set of hosts turns this check off.
    pub fn exclude(&mut self, hosts: BTreeSet<usize>, deleted: BTreeSet<ShardId>) {
        (self.outsiders, self.deleted) = (hosts, deleted);
    }

    /// Checks that a host which was started again with `disk` has forgotten nothing that its replicas had promised.
    ///
    /// # Errors
    /// A violation of C5; see the documentation of the module.
    pub fn restarted(&mut self, disk: DiskId, replicas: &[ReplicaStatus]) -> CheckResult {
        for status in replicas {
            self.check_disk(disk, status.shard, status.replica)?;
            let replica = self.replicas.entry((status.shard, status.replica)).or_default();
            ensure!(
                status.term >= replica.promised || replica.may_have_lost_term,
                "C5",
                "shard {}, replica {}: term {} was durable, but it starts with term {}",
                status.shard,
                status.replica,
                replica.promised,
                status.term
            );
            ensure!(
                status.applied >= replica.durable,
                "C5",
                "shard {}, replica {}: entry {} was durable in the base, but it starts with entry {}",
                status.shard,
                status.replica,
                replica.durable,
                status.applied
            );
            (replica.term, replica.commit, replica.applied) = (Term(0), Index(0), Index(0));
            replica.membership = None;
            (replica.recovered, replica.started) = (status.last, status.term);
            // A single voter elects itself before its term is on disk. If it loses that term, and no other replica has
            // heard of it, the term is free again.
            let of_shard = self.replicas.range((status.shard, 0)..=(status.shard, u64::MAX));
            let known = of_shard.map(|(_, each)| each.term.max(each.promised).max(each.started)).max();
            let later = (status.shard, Term(known.unwrap_or_default().0 + 1))..(status.shard, Term(u64::MAX));
            let lost = self.leaders.range(later).filter(|(_, leader)| **leader == status.replica);
            for key in lost.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.leaders.remove(&key);
            }
        }
        Ok(())
    }

    fn check_disk(&mut self, disk: DiskId, shard: ShardId, id: u64) -> CheckResult {
        let home = *self.disks.entry((shard, id)).or_insert(disk);
        ensure!(
            home == disk,
            "C5",
            "shard {shard}, replica {id}: it was on disk {} of host {}, but is now on disk {} of host {}",
            home.1,
            home.0,
            disk.1,
            disk.0
        );
        Ok(())
    }

    /// Checks the rules of consensus for the replicas of a running host with `disk`. `terms` are the terms of their
    /// last applied entries, in the same order as `replicas`.
    ///
    /// # Errors
    /// The first violation.
    pub fn look(
        &mut self,
        disk: DiskId,
        replicas: &[ReplicaStatus],
        terms: &[Term],
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        for (status, applied_term) in replicas.iter().zip(terms) {
            self.check_disk(disk, status.shard, status.replica)?;
            // The first replica that is seen in a term has started it, because it has not sent any messages yet.
            let newest = self.newest.entry(status.shard).or_default();
            ensure!(
                status.term <= *newest
                    || !self.outsiders.contains(&disk.0)
                    || self.deleted.contains(&status.shard),
                "C10",
                "shard {}: replica {} of host {}, which was removed, starts term {} after term {newest}",
                status.shard,
                status.replica,
                disk.0,
                status.term
            );
            *newest = status.term.max(*newest);
            self.look_at(status, *applied_term, reached)?;
        }
        Ok(())
    }

    /// Forgets how far these replicas have applied their logs.
    pub fn allow_rewind(&mut self, replicas: &[ReplicaStatus]) {
        for status in replicas {
            self.replicas.entry((status.shard, status.replica)).or_default().applied = Index(0);
        }
    }

    fn look_at(
        &mut self,
        status: &ReplicaStatus,
        applied_term: Term,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let ReplicaStatus { shard, replica: id, term, commit, applied, durable, last, .. } = status;
        let (shard, id) = (*shard, *id);
        let own = self.replicas.entry((shard, id)).or_default();
        ensure!(
            durable <= applied && applied <= commit && commit <= last,
            "C7",
            "shard {shard}, replica {id}: durable {durable} <= applied {applied} <= commit {commit} <= last {last} does not \
             hold"
        );
        ensure!(
            *term >= own.term && *commit >= own.commit && *applied >= own.applied,
            "C5",
            "shard {shard}, replica {id}: term {}, commit {} and applied {} went back to {term}, {commit} and {applied}",
            own.term,
            own.commit,
            own.applied
        );
        let grown = *commit > own.commit;
        (own.term, own.commit, own.applied) = (*term, *commit, *applied);
        own.durable = own.durable.max(*durable);
        if own.membership.as_ref() != Some(&status.membership) {
            if own.membership.is_some() {
                reached.reach("members changed");
            }
            if status.membership.is_joint() {
                reached.reach("joint membership");
            }
            own.membership = Some(status.membership.clone());
            own.changed = *commit;
        }
        let changed = own.changed;
        let before = *self.terms.entry((shard, *applied)).or_insert(applied_term);
        ensure!(
            before == applied_term,
            "C2",
            "shard {shard}, entry {applied}: replica {id} applied it with term {applied_term}, but another one with term {before}"
        );
        // A replica that has heard of a newer term but has not acted on it yet is not the leader of that term.
        if status.leading && status.leader == id {
            let first = self.leaders.len();
            let leader = *self.leaders.entry((shard, *term)).or_insert(id);
            ensure!(leader == id, "C1", "shard {shard}: term {term} has two leaders, {leader} and {id}");
            if self.leaders.len() > first {
                self.check_complete(status)?;
                if *term > Term(1) {
                    reached.reach("election");
                }
            }
            if *applied > changed && applied_term == *term {
                self.check_quorum(status)?;
            }
            // A replica that has confirmed entries in this term has the term on disk.
            for peer in status.progress.iter().filter(|peer| peer.matched > Index(0) && peer.replica != id) {
                let replica = self.replicas.entry((shard, peer.replica)).or_default();
                ensure!(
                    replica.promised.max(replica.started) >= *term,
                    "C5",
                    "shard {shard}: replica {} has confirmed entries in term {term}, but has only term {} on disk",
                    peer.replica,
                    replica.promised
                );
                replica.promised = replica.promised.max(*term);
            }
        }
        if grown {
            let known = self.committed.entry((shard, *term)).or_default();
            *known = (*known).max(*commit);
        }
        Ok(())
    }

    /// Checks that a new leader has all committed entries (C4).
    fn check_complete(&self, status: &ReplicaStatus) -> CheckResult {
        let ReplicaStatus { shard, term, last, .. } = status;
        let earlier = self.committed.range((*shard, Term(0))..(*shard, *term));
        let most = earlier.map(|(_, index)| *index).max().unwrap_or_default();
        ensure!(
            *last >= most,
            "C4",
            "shard {shard}: the leader of term {term} has entries up to {last}, but entry {most} was already committed"
        );
        Ok(())
    }

    /// Checks that the last applied entry is on the disks of a majority (C6).
    fn check_quorum(&self, status: &ReplicaStatus) -> CheckResult {
        let ReplicaStatus { shard, applied, term, membership, .. } = status;
        for voters in [&membership.voters, &membership.voters_outgoing] {
            let has = |id: &&u64| {
                self.replicas.get(&(*shard, **id)).is_some_and(|replica| {
                    replica.durable.max(replica.recovered).max(replica.before_damage) >= *applied
                        || replica.log.get(applied) == Some(term)
                })
            };
            let have = voters.iter().filter(has).count();
            ensure!(
                voters.is_empty() || 2 * have > voters.len(),
                "C6",
                "shard {shard}: entry {applied} of term {term} was applied, but only {have} of {voters:?} have it on disk: {:?}",
                voters.iter().map(|id| self.disk_of(*shard, *id, *applied)).collect::<Vec<_>>()
            );
        }
        Ok(())
    }

    /// Returns what a replica has on disk around `index`, for an error message: up to which index its database is
    /// durable, the term of the entry at `index`, and the last index of its log.
    fn disk_of(&self, shard: ShardId, id: u64, index: Index) -> (Index, Option<Term>, Option<Index>) {
        let Some(replica) = self.replicas.get(&(shard, id)) else { return Default::default() };
        let newest = replica.log.last_key_value().map(|(index, _)| *index);
        (replica.durable, replica.log.get(&index).copied(), newest)
    }
}
