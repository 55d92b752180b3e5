//! The cluster under test: one or two shards with two replicas each, their clocks, and what clients have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use z4_machine::bug_log::WorkScope;
use z4_random::TestCase;
use z4_types::limits::{RECENT_BYTES_MAX, TASK_SHARDS_DEFAULT};
use z4_types::{
    BucketId, ClusterVersion, CounterFloor, DurationMs, LeaseToken, Millis, QueueName, ShardTime, TaskId,
    TaskStates,
};

use super::super::strict::StrictStore;
use super::ballast::BallastReplica;
use super::leader::BucketMove;
use super::promises::StoredTask;
use super::relationships::TaskHistory;
use super::values::QUEUES;
use super::{bugs, kinds, print};
use crate::command::{Command, PurgeCursor};
use crate::containment::budget::WORK_SCALE;
use crate::containment::meter::MeteredStore;
use crate::lifecycle::shared_leases::TEST_BATCH_MIN;
use crate::outcome::{CommandOutcome, SettleResult};
use crate::{
    DependencyLinkCommand, DependencyLinkResult, DependencyNotice, EntryBuilder, EntryCompressor,
    ExportedTask, ListFilter, Policies, RowReader as _, TaskInfo, TaskMachine,
};

/// The room for recent tasks that a new server gives to each shard.
pub(super) const RECENT_BYTES_DEFAULT: u64 = RECENT_BYTES_MAX / TASK_SHARDS_DEFAULT as u64;

/// A date in 2027.
const START: Millis = Millis(1_800_000_000_000);

/// Returns the buckets of all queues.
pub(super) fn buckets() -> impl Iterator<Item = BucketId> {
    QUEUES[..2].iter().map(BucketId::of)
}

pub(super) struct Cluster<'c> {
    pub(super) case: &'c mut TestCase,
    pub(super) shards: Vec<Shard>,
    pub(super) bucket_move: Option<BucketMove>,
    pub(super) seen: Seen,
    pub(super) version: ClusterVersion,
    /// The shard that has served each bucket last.
    owners: BTreeMap<BucketId, usize>,
    last_number: u64,
    /// Gets the entries of the first shard, until a bucket moves.
    ballast: Option<BallastReplica>,
    /// Proposals that are still on their way.
    delayed: Vec<Proposal>,
    /// Proposals that may be repeated.
    applied: Vec<Proposal>,
    /// Whether the previous cluster version has broken an invariant.
    has_old_damage: bool,
    /// Whether the case began on the previous cluster version.
    has_old_history: bool,
}

/// What clients and the leader have learned from answers and reads.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) tasks: BTreeMap<TaskId, StoredTask>,
    /// All tasks and batches so far, the oldest first.
    pub(super) ids: Vec<TaskId>,
    pub(super) batches: Vec<TaskId>,
    /// The latest lease token of each task.
    pub(super) tokens: BTreeMap<TaskId, LeaseToken>,
    pub(super) acked: BTreeSet<TaskId>,
    pub(super) configured_groups: BTreeSet<String>,
    pub(super) handled_notices: Vec<DependencyNotice>,
    pub(super) purge_cursor: Option<PurgeCursor>,
    pub(super) exported: Vec<ExportedTask>,
    pub(super) history: TaskHistory,
}

/// The commands of one entry.
#[derive(Clone)]
pub(super) struct Proposal {
    /// `None`: every shard gets the entry, and refuses the commands for buckets that it does not serve.
    pub(super) shard: Option<usize>,
    pub(super) commands: Vec<Command>,
}

pub(super) struct Shard {
    /// Serves the reads, which also fill its caches.
    pub(super) leader: Replica,
    /// Restarts often, and has a cold disk whenever the leader has a warm one.
    follower: Replica,
    time: ShardTime,
}

pub(super) struct Replica {
    pub(super) machine: TaskMachine,
    pub(super) store: StrictStore,
}

impl Replica {
    fn open(store: StrictStore) -> Self {
        Self { machine: TaskMachine::open(&store).expect("opens"), store }
    }
}

impl Shard {
    pub(super) fn new(wall: Millis, elapsed: Millis) -> Self {
        let mut follower = Replica::open(StrictStore::default());
        follower.store.inverts_coldness = true;
        Self { leader: Replica::open(StrictStore::default()), follower, time: ShardTime { wall, elapsed } }
    }

    /// Turns off the store assertions that these commands may legitimately violate.
    fn relax_checks(&mut self, commands: &[Command]) {
        for store in [&mut self.leader.store, &mut self.follower.store] {
            store.has_imports |=
                commands.iter().any(|one| matches!(one, Command::Import(_) | Command::Move(_)));
            store.may_delete_unwritten =
                commands.iter().any(|one| matches!(one, Command::Move(_) | Command::DeleteQueue { .. }));
        }
    }

    fn apply(&mut self, entry: &[u8]) -> Vec<CommandOutcome> {
        // This meter sits below the copier, unlike the real one, and would count the prefetches that pass through it.
        let is_copying = self.leader.machine.copier.is_some();
        let [(outcomes, work), (of_follower, follower_work)] =
            [&mut self.leader, &mut self.follower].map(|Replica { machine, store }| {
                let mut metered = MeteredStore::new(store);
                (machine.apply(&mut metered, entry).expect("the entry applies"), metered.work())
            });
        assert_eq!(outcomes, of_follower, "replicas answer differently");
        assert!(is_copying || work == follower_work, "replicas meter different work");
        assert_eq!(self.leader.store.writes(), self.follower.store.writes(), "replicas write differently");
        outcomes
    }

    /// Drops the entry if it fails on both replicas, as the bugs of an older cluster version make it do.
    fn apply_or_drop(&mut self, entry: &[u8]) -> Vec<CommandOutcome> {
        let before = [self.leader.store.clone(), self.follower.store.clone()];
        let writes = self.follower.store.writes();
        catch_unwind(AssertUnwindSafe(|| self.apply(entry))).unwrap_or_else(|panic| {
            if self.follower.store.writes() != writes {
                std::panic::resume_unwind(panic);
            }
            [self.leader, self.follower] = before.map(Replica::open);
            Vec::new()
        })
    }
}

impl<'c> Cluster<'c> {
    pub(super) fn new(case: &'c mut TestCase, version: ClusterVersion) -> Self {
        case.log(|| format!("start with cluster version {}", version.number()));
        WORK_SCALE.set(1);
        TEST_BATCH_MIN.set(case.pick(&[16, 2]));
        let has_ballast = version == ClusterVersion::NEWEST && case.one_in(2);
        let ballast = has_ballast.then(|| BallastReplica::new(case.one_in(2)));
        let mut cluster = Self {
            case,
            shards: vec![Shard::new(START, START)],
            bucket_move: None,
            seen: Seen::default(),
            version,
            owners: BTreeMap::new(),
            last_number: 0,
            ballast,
            delayed: Vec::new(),
            applied: Vec::new(),
            has_old_damage: false,
            has_old_history: false,
        };
        cluster.set_default_policies();
        cluster
    }

    pub(super) fn now(&self) -> Millis {
        self.shards[0].time.wall
    }

    /// Returns the shard that serves `bucket`, and its elapsed time.
    pub(super) fn elapsed(&self, bucket: BucketId) -> (usize, Millis) {
        let owner = self.owner(bucket);
        (owner, self.shards[owner].time.elapsed)
    }

    pub(super) fn owner(&self, bucket: BucketId) -> usize {
        self.owners.get(&bucket).copied().unwrap_or(0)
    }

    pub(super) fn replica(&self, bucket: BucketId) -> &Replica {
        &self.shards[self.owner(bucket)].leader
    }

    pub(super) fn replica_of(&self, queue: &QueueName) -> &Replica {
        self.replica(BucketId::of(queue))
    }

    pub(super) fn task(&self, id: TaskId) -> Option<&TaskInfo> {
        self.seen.tasks.get(&id).map(|task| &task.info)
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &TaskInfo> {
        self.seen.tasks.values().map(|task| &task.info)
    }

    /// Returns a new, higher number for a version of the policies, a move or an outbox row.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn set_default_policies(&mut self) {
        let version = self.next_number();
        let policies = Policies { version, recent_bytes: RECENT_BYTES_DEFAULT, ..Policies::default() };
        self.propose(vec![Command::SetPolicies(policies)]);
    }

    /// The commands of an entry are all drawn from the state before it, so they race with each other.
    pub(super) fn propose_new_commands(&mut self) {
        let commands = self.list(Self::command).into_iter().flatten().collect();
        if self.case.one_in(25) {
            self.delayed.push(Proposal { shard: None, commands });
        } else {
            self.propose(commands);
        }
    }

    pub(super) fn propose_late_command(&mut self) {
        let repeated = self.any_of(Vec::from_iter(0..self.applied.len())).expect("the policies were set");
        let proposal = self.delayed.pop().unwrap_or_else(|| self.applied[repeated].clone());
        self.submit(proposal);
    }

    pub(super) fn pass_time(&mut self) {
        let durations =
            [(6, 1_000), (4, 1), (4, 100), (4, 30_000), (2, 700_000), (1, 90_000_000), (1, 700_000_000)];
        let duration = DurationMs(self.case.weighted(&durations));
        self.wait(duration);
        if self.case.one_in(3) {
            self.propose(vec![Command::Advance { limit: 1_000 }]);
        }
    }

    pub(super) fn wait(&mut self, duration: DurationMs) {
        self.case.log(|| format!("wait {duration}"));
        for Shard { time, .. } in &mut self.shards {
            *time = ShardTime { wall: time.wall + duration, elapsed: time.elapsed + duration };
        }
    }

    pub(super) fn set_clock(&mut self) {
        let shard = self.case.below(self.shards.len());
        let change = self.case.pick(&[-1_000, 1_000, -1, -60_000, 60_000, -100_000_000, 100_000_000]);
        self.case.log(|| format!("change the wall clock of shard {shard} by {change} ms"));
        let wall = &mut self.shards[shard].time.wall;
        *wall = Millis(wall.0.saturating_add_signed(change));
    }

    /// Lets a budget end after dozens of row accesses, after a few, or as usual.
    pub(super) fn scale_work(&mut self) {
        let scale = self.case.pick(&[1, 1 << 12, 1 << 15, 1 << 18]);
        self.case.log(|| format!("multiply all work by {scale}"));
        WORK_SCALE.set(scale);
    }

    pub(super) fn restart_replica(&mut self) {
        let is_leader = self.case.one_in(6);
        self.case.log(|| format!("restart the {}", if is_leader { "leaders" } else { "followers" }));
        for shard in &mut self.shards {
            let replica = if is_leader { &mut shard.leader } else { &mut shard.follower };
            *replica = Replica::open(std::mem::take(&mut replica.store));
        }
    }

    pub(super) fn upgrade(&mut self) {
        if self.version < ClusterVersion::NEWEST {
            self.case.log(|| "upgrade".into());
            self.version = ClusterVersion::NEWEST;
        }
    }

    /// Applies the entry with which a rescue or a restore begins.
    pub(super) fn renew(&mut self) {
        let floor = CounterFloor::floor_at(self.now(), self.shards[0].leader.machine.policies().floor);
        let renewal = CounterFloor { floor, is_restore: self.case.one_in(8) };
        self.case.log(|| format!("{renewal:?}"));
        for replica in self.shards.iter_mut().flat_map(|shard| [&mut shard.leader, &mut shard.follower]) {
            replica.machine.renew(&mut replica.store, renewal).expect("renews");
        }
        self.propose(vec![Command::Advance { limit: 0 }]);
    }

    /// Quarantines some background work, as a remedy would.
    pub(super) fn quarantine(&mut self) {
        let id = self.id();
        let other = BucketId::of(&self.queue());
        let scope = self.case.pick(&[
            WorkScope::Task(id),
            WorkScope::TaskDependents(id, other),
            WorkScope::QueueDependents(id.queue(), other),
            WorkScope::Queue(id.queue()),
            WorkScope::Schedules(id.queue()),
            WorkScope::Cleanup(id.bucket()),
            WorkScope::Timers(id.bucket()),
        ]);
        self.case.log(|| print::shorten(&format!("quarantine {scope:?}"), &self.seen.ids));

        let owner = self.owner(id.bucket());
        let shard = &mut self.shards[owner];
        for Replica { machine, store } in [&mut shard.leader, &mut shard.follower] {
            crate::tests::quarantine(machine, store, scope, shard.time);
        }
    }

    pub(super) fn wait_out_quarantines(&mut self) {
        let left =
            |shard: &Shard| Some(shard.leader.machine.quarantine().next_end()?.since(shard.time.elapsed));
        if let Some(longest) = self.shards.iter().filter_map(left).max() {
            self.wait(longest);
        }
    }

    pub(super) fn export(&mut self) {
        let queue = self.queue();
        self.seen.exported = crate::export(&self.replica_of(&queue).store, &queue, None).expect("reads");
    }

    /// Reads must not fail, and what they cache on the leader must not change its writes.
    pub(super) fn read(&mut self) {
        let queue = self.queue();
        let id = self.id();
        self.case.log(|| print::shorten(&format!("read {queue} and {id:?}"), &self.seen.ids));
        let owner = self.owner(BucketId::of(&queue));
        let Shard { leader: Replica { machine, store }, time, .. } = &mut self.shards[owner];

        machine.watch(id, true);
        machine.take_touched().for_each(drop);
        machine.take_eventful().for_each(drop);
        machine.next_deadline(store).expect("reads");
        machine.next_due(store, &queue).expect("reads");
        machine.due(store, &queue, time.wall).expect("reads");
        crate::explain(store, machine, id, *time).expect("reads");
        crate::explain_queue(store, machine, &queue, *time).expect("reads");

        let filter = ListFilter { states: TaskStates::ALL, ..ListFilter::OPEN };
        for task in crate::list(store, &queue, filter, None, 50).expect("reads").tasks {
            crate::attempts(store, task.id).expect("reads");
        }
    }

    pub(super) fn propose(&mut self, commands: Vec<Command>) -> Vec<CommandOutcome> {
        self.submit(Proposal { shard: None, commands })
    }

    /// Applies and checks an entry. Returns the answers of all shards.
    pub(super) fn submit(&mut self, proposal: Proposal) -> Vec<CommandOutcome> {
        let mut outcomes = Vec::new();
        if !proposal.commands.is_empty() {
            self.case.log(|| print::entry(&proposal, &self.seen.ids));
            for shard in proposal.shard.map_or(0..self.shards.len(), |shard| shard..shard + 1) {
                outcomes.extend(self.apply(shard, &proposal.commands));
            }
            self.applied.push(proposal);
        }
        outcomes
    }

    fn apply(&mut self, number: usize, commands: &[Command]) -> Vec<CommandOutcome> {
        let is_newest = self.version == ClusterVersion::NEWEST;
        let shard = &mut self.shards[number];
        let mut entry = EntryBuilder::new(shard.time).with_version(self.version);
        for command in commands {
            entry.push(command);
        }
        let entry = EntryCompressor::default().compress(entry.finish());

        self.ballast.take_if(|_| commands.iter().any(|command| matches!(command, Command::Move(_))));
        if let Some(ballast) = self.ballast.as_mut().filter(|_| number == 0) {
            ballast.apply(&entry, commands);
        }

        shard.relax_checks(commands);
        if is_newest && !self.has_old_damage && self.case.one_in(12) {
            bugs::inject(self.case, &shard.leader.store, &entry, commands);
        }
        let outcomes = if is_newest { shard.apply(&entry) } else { shard.apply_or_drop(&entry) };

        let Replica { machine, store } = &shard.leader;
        let consistency = machine.check(store);
        self.owners.extend(buckets().filter(|bucket| machine.serves(*bucket)).map(|bucket| (bucket, number)));
        let before = self.read_tasks();
        for (command, outcome) in commands.iter().zip(&outcomes) {
            self.learn(command, outcome);
            self.case.log(|| print::shorten(&format!("    -> {outcome:?}"), &self.seen.ids));
        }

        self.has_old_damage |= !is_newest && consistency.is_err();
        if is_newest && !self.has_old_damage {
            consistency.expect("the rows are consistent");
            self.check_promises(&before, commands);
            self.check_erasure(commands, &outcomes);
        }

        // Relationships that the previous version has broken stay broken.
        self.has_old_history |= !is_newest;
        if !self.has_old_history {
            self.check_relationships(&before, commands, &outcomes);
        }
        outcomes
    }

    fn learn(&mut self, command: &Command, outcome: &CommandOutcome) {
        kinds::count_success(self.case, command, outcome);
        let seen = &mut self.seen;
        match (command, outcome) {
            (_, CommandOutcome::Leased(leased)) => {
                seen.tokens.extend(leased.picks.iter().map(|pick| (pick.id, pick.token)))
            }
            (_, CommandOutcome::Purged(Ok(purged))) => seen.purge_cursor.clone_from(&purged.next),
            (Command::SetGroup(set), _) => _ = seen.configured_groups.insert(set.group.clone()),
            (_, CommandOutcome::BatchOpened(Ok(id))) if !seen.batches.contains(id) => {
                seen.batches.push(*id);
                seen.ids.push(*id);
            }
            (
                Command::Link(DependencyLinkCommand::Notify(_)),
                CommandOutcome::Linked(DependencyLinkResult::Handled(notices)),
            ) => {
                seen.handled_notices.extend(notices);
            }
            (Command::Settle(settlements), CommandOutcome::Settled(results)) => {
                let acks =
                    settlements.iter().zip(results).filter(|(_, result)| **result == Ok(SettleResult::Acked));
                seen.acked.extend(acks.map(|(settlement, _)| settlement.id));
            }
            _ => {}
        }
    }
}
