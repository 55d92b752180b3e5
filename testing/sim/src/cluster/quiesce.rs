//! The end of a cluster simulation: all faults end, the hosts agree, unanswered requests are repeated, all tasks are
//! delivered, the power of all hosts fails at once, the hosts agree again, and everything is counted.
//!
//! # Invariants
//! - [`CONVERGE_TICKS`] ticks after the last fault, all hosts agree on the members, leader, indexes and digest of every
//!   shard.

use std::collections::{BTreeMap, BTreeSet};

use z4_env::disk::DiskFaults;
use z4_env::{Clock as _, Rng as _};
use z4_types::ShardId;
use z4_types::limits::OUTAGE_GRACE_MS;

use super::ClusterSimulation;
use super::clients::ClientContext;
use super::node::{DataDirOrigin, Node};
use crate::checks::{CheckResult, Violation, ensure};
use crate::kv::{self, KvClients};
use crate::net::LinkConfig;
use crate::report::CoverageCounts;

/// How many ticks it can take until all hosts agree after the faults have ended. This is enough for elections,
/// several changes of members one after the other, and snapshots that must start again.
const CONVERGE_TICKS: u64 = 1_500;
/// How many seconds after the last fault all hosts must use the same time. Comparing clocks takes some seconds, and
/// a difference must be seen twice before a host reacts.
const SECONDS_TO_AGREE: u64 = 9;
/// How long removed hosts go on sending messages, in ticks, while the others must not be disturbed. This is enough
/// for several elections.
const OUTSIDERS_TICKS: u64 = 60;
/// How many steps a tick has while the hosts come to agree.
const STEPS_PER_TICK: u64 = 4;
/// How many steps of one millisecond it can take until a request is answered.
const ANSWER_STEPS: u32 = 40_000;
/// The length of a time step, nanoseconds.
const STEP_NS: u64 = 1_000_000;
/// How often requests are repeated. A client that knows no leader asks a random host, and perhaps only one of seven has
/// the shard. 40 times were too few (seed 812).
const TRIES_MAX: u32 = 400;
/// How many rounds it can take until all tasks are delivered. The time steps grow from round to round, so these are
/// years of simulated time.
const ROUNDS_MAX: u32 = 80;
/// The shortest and the longest time step, milliseconds.
const LEAP_MS: (u64, u64) = (500, 12 * 3_600_000);
/// A little more than the time after which a host checks again whether consumers have taken their deliveries,
/// milliseconds.
const OUTBOX_MS: u64 = 12;
/// For how many tasks each consumer gets credit: more than it can ever use.
const PLENTY: u32 = 10_000;
/// The time between two steps of the clients of the key-value store, milliseconds.
const KV_STEP_MS: u64 = 50;

impl ClusterSimulation {
    pub(super) fn end(&mut self) -> CheckResult {
        self.heal();
        self.mend_programs()?;
        // As long as consumers ask for tasks, there are always new entries.
        self.with_clients(super::Clients::close_all);
        self.close_full_api();
        self.converge()?;
        self.converged_ms = self.now() / 1_000_000 - self.converged_ms;
        self.reached.reach("converged");
        self.check_placements()?;
        self.write_all_registers()?;
        self.agree_on_time()?;
        if self.operator_rng.chance(1, 3) {
            self.fail_a_hibernating_leader()?;
        }
        self.run_with_removed_hosts()?;
        self.ask_again()?;
        self.calm_counter()?;
        self.deliver_all()?;
        self.calm_kv(KvClients::leave_a_lease)?;
        self.note(format_args!("last loss of power"));
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.consensus.exclude(BTreeSet::new(), BTreeSet::new());
        self.lose_power(&all)?;
        self.converge()?;
        self.run_with_removed_hosts()?;
        self.calm_kv(KvClients::calm)?;
        self.ask_again()?;
        self.deliver_all()?;
        self.calm_full_api()?;
        self.calm_counter()?;
        self.write_all_registers()?;
        self.scan()?;
        for at in 0..self.nodes.len() {
            self.check_rows(at)?;
        }
        self.reached.reach("drained");
        Ok(())
    }

    pub(super) fn heal(&mut self) {
        self.note(format_args!("heal"));
        self.healed = true;
        self.converged_ms = self.now() / 1_000_000;
        self.mend_at = 0;
        self.net.heal();
        self.net.set_links(LinkConfig::default());
        for node in &mut self.nodes {
            node.disk.set_faults(DiskFaults::default());
            node.disk.set_capacity(None);
            node.disk.disarm();
            (node.rate_ppm, node.machines_slow_until) = (0, 0);
            (node.paused_until, node.slow_until, node.down_until) = (0, 0, 0);
            (node.ask_at, node.cut_off_until, node.stop) = (0, 0, None);
        }
        self.clients.hang_up(&mut self.history, |_| true);
    }

    pub(super) fn moment(&mut self, ns: u64) -> CheckResult {
        self.pass_time(ns);
        self.move_on()
    }

    /// Lets the time of one tick pass.
    pub(super) fn tick(&mut self) -> CheckResult {
        (0..STEPS_PER_TICK)
            .try_for_each(|_| self.moment(self.swarm.sizes.tick_ms * 1_000_000 / STEPS_PER_TICK))
    }

    /// Lets time pass until all hosts agree with each other and with the registry.
    pub(super) fn converge(&mut self) -> CheckResult {
        let step = self.swarm.sizes.tick_ms * 1_000_000 / STEPS_PER_TICK;
        let mut why = String::new();
        for _ in 0..CONVERGE_TICKS {
            for _ in 0..STEPS_PER_TICK {
                // What the first part of a step has started can finish in the second part.
                self.moment(step - STEP_NS)?;
                self.moment(STEP_NS)?;
            }
            match self.differs() {
                Some(what) => why = what,
                None => return Ok(()),
            }
        }
        ensure!(false, "LIVE", "after {CONVERGE_TICKS} ticks without faults: {why}");
        Ok(())
    }

    /// Checks that some seconds after the last clock was set, every host uses the time that most clocks show.
    fn agree_on_time(&mut self) -> CheckResult {
        for _ in 0..SECONDS_TO_AGREE * 10 {
            self.moment(100_000_000)?;
        }
        let up: Vec<&Node> = self.nodes.iter().filter(|node| node.is_up()).collect();
        let mut walls: Vec<u64> = up.iter().map(|node| node.clock.wall().0).collect();
        walls.sort_unstable();
        // An even number of clocks has two medians.
        let (low, high) = (walls[(walls.len() - 1) / 2], walls[walls.len() / 2]);
        for node in up {
            let ahead = node.shell.as_ref().expect("it is up").driver.wall_ahead_ms();
            let shown = node.clock.wall().0.saturating_add_signed(-ahead);
            let off = shown.abs_diff(low).min(shown.abs_diff(high));
            ensure!(off <= 1_100, "P12", "host {} uses a time that is {off} ms off", node.name);
        }
        self.reached.reach("hosts agreed on the time");
        Ok(())
    }

    /// Lets the removed hosts go on sending messages. The others must not be disturbed by them, and no new term may
    /// start because of them (C10).
    fn run_with_removed_hosts(&mut self) -> CheckResult {
        let outsiders = self.outsiders();
        if outsiders.is_empty() {
            return Ok(());
        }
        self.note(format_args!("{outsiders:?} were removed and go on sending messages"));
        let registry = self.newest_registry().expect("it has named the removed hosts");
        let deleted = (0..registry.next_shard).map(ShardId).filter(|shard| registry.is_deleted(*shard));
        self.consensus.exclude(outsiders, deleted.collect());
        for _ in 0..OUTSIDERS_TICKS {
            self.tick()?;
        }
        self.reached.reach("removed hosts went on sending");
        self.converge()
    }

    /// Returns a description of something that the hosts do not agree on yet, or that differs from the registry.
    /// None if there is nothing.
    fn differs(&mut self) -> Option<String> {
        if self.nodes.iter().any(|node| node.directories == DataDirOrigin::Empty) {
            return Some("a host waits to join".into());
        }
        let there = |node: &&Node| node.directories != DataDirOrigin::Absent;
        if self.nodes.iter().filter(there).any(|node| !node.is_up()) {
            return Some("a host is down".into());
        }
        let registry = self.newest_registry()?;
        let outsiders = self.outsiders();
        let inside = |node: &&mut Node| node.is_up() && !outsiders.contains(&node.at);
        for node in self.nodes.iter_mut().filter(inside) {
            if node.registry().is_none_or(|other| *other != *registry) {
                return Some("hosts know different registries".into());
            }
            let known = registry.host(&node.name).map_or(0, |host| host.instance);
            if known != 0 && known != node.instance {
                return Some(format!(
                    "host {} has instance {:x}, but the registry says {known:x}",
                    node.at, node.instance
                ));
            }
        }
        let mut replicas: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for status in self.nodes.iter_mut().filter(inside).flat_map(|node| node.replicas().0) {
            replicas.entry(status.shard).or_default().push(status);
        }
        for shard in &registry.shards {
            let of_shard = replicas.remove(&shard.id).unwrap_or_default();
            let ids: BTreeSet<u64> = of_shard.iter().map(|status| status.replica).collect();
            let wanted: BTreeSet<u64> = shard.replicas.iter().map(|replica| replica.id).collect();
            if ids != wanted || of_shard.len() != wanted.len() {
                return Some(format!("shard {} has the replicas {ids:?} but must have {wanted:?}", shard.id));
            }
            let voters: BTreeSet<u64> = shard.voters().map(|replica| replica.id).collect();
            let leaders = of_shard.iter().filter(|status| status.leading).count();
            if leaders != 1 {
                return Some(format!("shard {} has {leaders} leaders", shard.id));
            }
            let last = of_shard[0].last;
            for status in &of_shard {
                let actual: BTreeSet<u64> = status.membership.voters.iter().copied().collect();
                if status.membership.is_joint() || actual != voters {
                    return Some(format!(
                        "shard {} has the members {:?} but must have the voters {voters:?}",
                        shard.id, status.membership
                    ));
                }
                if (status.applied, status.commit, status.last) != (last, last, last)
                    || status.digest != of_shard[0].digest
                {
                    return Some(format!(
                        "shard {}: replica {} has applied {}, committed {} of {}, digest {:016x}; the first one has {last}, \
                         {:016x}",
                        shard.id,
                        status.replica,
                        status.applied,
                        status.commit,
                        status.last,
                        status.digest,
                        of_shard[0].digest
                    ));
                }
            }
        }
        self.coordinator_lags(&registry)
    }

    /// Repeats a `step` of the clients of the key-value store until it says that nothing is missing.
    fn calm_kv(
        &mut self,
        step: impl Fn(
            &mut KvClients,
            &mut [kv::Host<'_>],
            &mut CoverageCounts,
        ) -> Result<Option<Violation>, Violation>,
    ) -> CheckResult {
        let until = self.now() + kv::CALM_MS * 1_000_000;
        while let Some(missing) = self.with_kv(&step)?.flatten() {
            if self.now() > until {
                return Err(missing);
            }
            self.moment(KV_STEP_MS * 1_000_000)?;
        }
        // The answers of the last step have to be checked, too.
        self.with_kv(|_, _, _| Ok(())).map(drop)
    }

    fn with_clients(&mut self, act: impl FnOnce(&mut super::Clients, &mut ClientContext<'_>)) {
        let Self { clients, nodes, history, reached, time, .. } = self;
        let now = z4_env::Clock::monotonic_ns(time);
        act(clients, &mut ClientContext { nodes, history, reached, now });
    }

    /// Lets time pass until every request is answered.
    fn answered_all(&mut self) -> CheckResult {
        for _ in 0..ANSWER_STEPS {
            if self.clients.waiting.is_empty() {
                return Ok(());
            }
            self.moment(STEP_NS)?;
        }
        let left: Vec<_> = self.clients.waiting.values().map(|w| (w.shard, w.node, w.since)).collect();
        ensure!(false, "LIVE", "after all faults have ended, requests are not answered: {left:?}");
        Ok(())
    }

    /// Repeats the create requests that were not answered, until each has an answer.
    fn ask_again(&mut self) -> CheckResult {
        for _ in 0..TRIES_MAX {
            self.answered_all()?;
            if self.clients.unfinished.is_empty() {
                return Ok(());
            }
            // The host may have to finish a checkpoint first.
            self.moment(self.swarm.sizes.tick_ms * 1_000_000)?;
            for _ in 0..self.clients.unfinished.len() {
                self.with_clients(super::Clients::retry);
                self.answered_all()?;
            }
        }
        ensure!(false, "LIVE", "{} creates are still refused", self.clients.unfinished.len());
        Ok(())
    }

    /// To the hosts, a leap in time is an outage. Their leases end only if they then run for a while.
    pub(super) fn outlast_grace(&mut self) -> CheckResult {
        let step_ms = self.swarm.sizes.tick_ms.min(100);
        (0..2 * OUTAGE_GRACE_MS / step_ms).try_for_each(|_| self.moment(step_ms * 1_000_000))
    }

    fn deliver_all(&mut self) -> CheckResult {
        let mut leap = LEAP_MS.0;
        for _ in 0..ROUNDS_MAX {
            self.open_all();
            self.ack_everything()?;
            if self.count()? == 0 {
                return Ok(());
            }
            self.pass_time(leap * 1_000_000);
            leap = (leap * 2).min(LEAP_MS.1);
            if leap == LEAP_MS.1 {
                self.outlast_grace()?;
            }
            for _ in 0..30 {
                self.moment(STEP_NS)?;
            }
        }
        ensure!(false, "LIVE", "after {ROUNDS_MAX} rounds there are still tasks left: {:?}", self.counted);
        Ok(())
    }

    /// Connects a consumer to the leader of each queue, with more credit than it can use.
    fn open_all(&mut self) {
        self.with_clients(|clients, context| {
            for queue in 0..clients.queues.len() {
                let shard = clients.queues[queue].1;
                let at_leader = clients.consumers.iter().find(|(_, consumer)| {
                    consumer.queue == queue
                        && consumer.is_alive()
                        && context.nodes[consumer.node].leads(shard)
                });
                let id = at_leader.map(|(id, _)| *id).or_else(|| clients.open(context, queue));
                if let Some(id) = id {
                    clients.give_credit(context, id, PLENTY);
                }
            }
        });
    }

    fn ack_everything(&mut self) -> CheckResult {
        // If the host's outbox is tiny, it delivers one task at a time.
        for _ in 0..u64::from(TRIES_MAX) + self.clients.wanted() {
            // The host may first check whether earlier deliveries were taken.
            for _ in 0..OUTBOX_MS {
                self.moment(STEP_NS)?;
            }
            if self.clients.held.is_empty() {
                return Ok(());
            }
            self.open_all();
            self.with_clients(super::Clients::ack_all);
            self.answered_all()?;
        }
        ensure!(
            false,
            "LIVE",
            "the same tasks are delivered again and again: consumers have {}",
            self.clients.held.len()
        );
        Ok(())
    }

    fn task_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.swarm.sizes.task_shards).map(ShardId)
    }

    /// Asks for the counters of all shards. Returns how many tasks are waiting or leased.
    fn count(&mut self) -> Result<u64, Violation> {
        for _ in 0..TRIES_MAX {
            self.counted.clear();
            for shard in self.task_shards() {
                self.with_clients(|clients, context| clients.count(context, shard));
            }
            self.answered_all()?;
            if self.counted.len() == self.swarm.sizes.task_shards as usize {
                break;
            }
            self.moment(STEP_NS)?;
        }
        ensure!(
            self.counted.len() == self.swarm.sizes.task_shards as usize,
            "LIVE",
            "only {} shards have told their counters",
            self.counted.len()
        );
        Ok(self.counted.values().map(|stats| stats.waiting + stats.leased).sum())
    }

    /// Checks that all remaining tasks are listed, and that the counters match everything that happened.
    fn scan(&mut self) -> CheckResult {
        self.scanning = true;
        for queue in 0..self.clients.queues.len() {
            self.until_told(|clients, context| clients.list(context, queue))?;
        }
        // Only shards that have queues are asked.
        let shards: BTreeSet<ShardId> = self.clients.queues.iter().map(|(_, shard)| *shard).collect();
        for shard in shards {
            self.until_told(|clients, context| clients.count(context, shard))?;
        }
        Ok(())
    }

    /// Repeats a request until a leader answers it.
    fn until_told(
        &mut self,
        mut ask: impl FnMut(&mut super::Clients, &mut ClientContext<'_>),
    ) -> CheckResult {
        let before = self.scanned;
        for _ in 0..TRIES_MAX {
            self.with_clients(&mut ask);
            self.answered_all()?;
            if self.scanned > before {
                return Ok(());
            }
            self.moment(STEP_NS)?;
        }
        ensure!(false, "LIVE", "after all faults have ended, a read is not answered");
        Ok(())
    }
}
