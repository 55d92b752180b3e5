//! Host changes: hosts join, lose their disks, are removed and added again, are stopped, or are cut off from clients.
//!
//! # Not here
//! - Which disks may be lost: see `losses.rs`. How a host joins: see `joining.rs`. Faults that a host survives: see
//!   `faults.rs`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use z4_env::Rng;
use z4_registry::{HostRecord, Registry};
use z4_types::ShardId;

use super::ClusterSimulation;
use super::joining::Request;
use super::node::{DataDirOrigin, Node, PendingShutdown};
use super::swarm::{HostChange, choose};
use crate::checks::CheckResult;

/// How long a host that stops tries to hand over leadership, nanoseconds. `z4 server` does the same.
const HAND_OVER_NS: u64 = 1_500_000_000;

impl ClusterSimulation {
    /// Sometimes lets a random host join, leave, lose its disk, or stop.
    pub(super) fn change_a_host(&mut self) -> CheckResult {
        let host_changes = &self.swarm.host_changes;
        if host_changes.weights.is_empty() || !self.changes_rng.chance(1, host_changes.every) {
            return Ok(());
        }
        let change = choose(&mut self.changes_rng, &host_changes.weights);
        match change {
            HostChange::Join => {
                if let Some(at) = self.one_of(|node| node.directories == DataDirOrigin::Absent) {
                    self.note(format_args!("host {at} is switched on"));
                    self.begin_empty(at, "host joined");
                }
            }
            HostChange::LoseDisk => self.lose_some_disk(false)?,
            HostChange::Empty => self.lose_some_disk(true)?,
            HostChange::Remove if self.is_loss_unnoticed() => {}
            HostChange::Remove => {
                if let Some(at) = self.one_of(|node| node.directories != DataDirOrigin::Absent) {
                    self.request(at, Request::Remove);
                }
            }
            HostChange::Add => {
                let Some(registry) = self.newest_registry() else { return Ok(()) };
                let known = |node: &Node| registry.host(&node.name).cloned();
                // If a host was removed before the registry knew its instance, only the host itself knows that these
                // were its directories.
                let removed =
                    |host: HostRecord, node: &Node| !host.is_member() && host.instance == node.instance;
                let at = self.one_of(|node| known(node).is_some_and(|host| removed(host, node)));
                let at = at.or_else(|| {
                    self.one_of(|node| node.lives > 0 && known(node).is_some_and(|host| host.is_member()))
                });
                if let Some(at) = at {
                    self.request(at, Request::Add);
                }
            }
            HostChange::Stop => {
                if let Some(at) = self.one_of(|node| node.is_up() && node.stop.is_none()) {
                    self.note(format_args!("host {at} is told to stop"));
                    let (until, led) = (self.now() + HAND_OVER_NS, self.leads_something(at));
                    self.nodes[at].stop = Some(PendingShutdown { until, led });
                }
            }
            HostChange::CutOff => {
                if let Some(at) = self.one_of(Node::is_up) {
                    self.note(format_args!("clients do not reach host {at}"));
                    let ns = (1 + self.changes_rng.below(self.swarm.trouble_ms)) * 1_000_000;
                    self.nodes[at].cut_off_until = self.now() + ns;
                    self.clients.cut_off(at);
                    self.full_api.cut_off(at);
                    self.reached.reach("clients cut off from a host");
                }
            }
        }
        Ok(())
    }

    fn one_of(&mut self, fits: impl Fn(&Node) -> bool) -> Option<usize> {
        let fitting: Vec<usize> = self.nodes.iter().filter(|node| fits(node)).map(|node| node.at).collect();
        let count = fitting.len() as u64;
        (count > 0).then(|| fitting[self.changes_rng.below(count) as usize])
    }

    /// Loses the disk of a member or of a removed host, if the cluster can do without it.
    fn lose_some_disk(&mut self, removed: bool) -> CheckResult {
        let Some((leader, _)) = self.newest_leader(ShardId(0)) else { return Ok(()) };
        let registry = self.nodes[leader].registry().expect("it leads");
        let fits = |node: &Node| {
            let known = registry.host(&node.name);
            node.may_start() && node.lives > 0 && known.is_some_and(|known| known.is_member() != removed)
        };
        let fitting: Vec<usize> = self.nodes.iter().filter(|node| fits(node)).map(|node| node.at).collect();
        // This includes removed hosts, because their replicas may still be needed.
        let spared: Vec<usize> =
            fitting.into_iter().filter(|at| self.can_be_missed(*at, &registry)).collect();
        let Some(at) = self.one_of(|node| spared.contains(&node.at)) else { return Ok(()) };
        self.note(format_args!("the disk of host {at} is lost"));
        self.nodes[at].disk.crash();
        self.after(at, Ok(()))?;
        let (what, then) = if removed {
            ("removed host got empty directories", "removed host added again")
        } else {
            ("disk lost", "host with a lost disk replaced")
        };
        self.begin_empty(at, then);
        self.reached.reach(what);
        Ok(())
    }

    /// Takes the next step in stopping a host: handing over leadership, finishing its work, or ending.
    pub(super) fn stop_on(&mut self, at: usize) -> CheckResult {
        let Some(PendingShutdown { until, led }) = self.nodes[at].stop else { return Ok(()) };
        let in_time = self.now() < until;
        let shell = self.nodes[at].shell.as_mut().expect("only a running host is told to stop");
        let left = shell.driver.hand_over();
        if left > 0 && in_time {
            return Ok(());
        }
        self.note(format_args!("host {at} stops; {left} shards could not be handed over"));
        let stopped = self.nodes[at].shell.as_mut().expect("looked at above").end();
        let clean = stopped.is_ok() && self.nodes[at].disk.is_up();
        self.after(at, stopped)?;
        if clean {
            self.reached.reach(if led && left == 0 { "stopped, all handed over" } else { "stopped" });
            self.nodes[at].disk.kill();
            self.clean_up(at);
        }
        Ok(())
    }

    /// Returns the running hosts that were removed from the cluster, according to the newest registry.
    pub(super) fn outsiders(&mut self) -> BTreeSet<usize> {
        let Some(registry) = self.newest_registry() else { return BTreeSet::new() };
        let belongs = |node: &Node| registry.host(&node.name).is_some_and(HostRecord::is_member);
        self.nodes.iter().filter(|node| node.is_up() && !belongs(node)).map(|node| node.at).collect()
    }

    /// Returns the newest registry that any host has.
    pub(super) fn newest_registry(&mut self) -> Option<Arc<Registry>> {
        let applied = |node: &mut Node| {
            let (replicas, _) = node.replicas();
            replicas.iter().find(|status| status.shard == ShardId(0)).map(|status| (status.applied, node.at))
        };
        let (_, at) =
            self.nodes.iter_mut().filter_map(applied).max_by_key(|(index, at)| (*index, Reverse(*at)))?;
        self.nodes[at].registry()
    }
}
