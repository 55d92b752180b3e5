//! Asks the other hosts how full their disks are, and which of their state machines hang.
//!
//! # Not here
//! - What happens because of the answers: `crate::disks`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::task::JoinSet;
use z4_multiraft::DiskFullness;
use z4_types::HostId;

use super::{Cluster, QUESTION_TIMEOUT};
use crate::disks::{HANGING_MAX, HangingShards, HostDiskUsage, for_most, too_full};
use crate::machine::HostMachine;
use crate::peer_requests::{PeerRequest, PeerResponse};

impl Cluster {
    /// Returns how full this host's disk is.
    pub(super) fn own_disk(&self) -> HostDiskUsage {
        HostDiskUsage::own(self.runner.metrics())
    }

    /// Returns how full the disks of all hosts are, including this one, as far as that is known.
    pub(crate) fn all_disks(&self) -> BTreeMap<HostId, HostDiskUsage> {
        let now = self.clock.monotonic_ns();
        let mut disks = self.disks.lock().known(now);
        disks.insert(self.config.host.clone(), self.own_disk());
        disks
    }

    /// Returns the state machines that hang on each host, as far as that is known.
    pub(crate) fn all_hanging(&self) -> BTreeMap<HostId, HangingShards> {
        self.disks.lock().hanging.clone()
    }

    /// Notes which state machines hang on this host.
    pub(super) fn note_hanging(&self, driver: &z4_multiraft::Driver<HostMachine>) {
        let own = driver.slow().take(HANGING_MAX).collect();
        self.disks.lock().hanging.insert(self.config.host.clone(), own);
    }

    /// Returns the hosts to which the connection is lost in both directions, and those that have not answered for half
    /// a minute.
    pub(crate) fn silent_hosts(&self) -> BTreeSet<HostId> {
        let now = self.clock.monotonic_ns();
        let mut silent = self.disks.lock().silent(now);
        let peers = self.transport().map(|transport| transport.status().peers).unwrap_or_default();

        // Questions need new connections. Those can fail while the open ones work.
        silent.retain(|host| {
            !peers.get(host).is_some_and(|peer| peer.urgent.connected && peer.from_urgent.connected)
        });

        // One failure is a broken connection, or a first attempt that came too early. The second one confirms it.
        let lost = peers.into_iter().filter(|(_, peer)| {
            peer.urgent.failures > 1 && !peer.urgent.connected && !peer.from_urgent.connected
        });
        silent.extend(lost.map(|(host, _)| host));
        silent
    }

    /// Returns the hosts that should not lead because their disks are full. Also tells the Raft groups on this host
    /// when most of their voters have no room, so that they refuse new tasks.
    pub(super) fn apply_disk_limits(
        &self,
        driver: &mut z4_multiraft::Driver<HostMachine>,
    ) -> BTreeSet<HostId> {
        // Room on the standby helps nobody, because it cannot lead.
        let registry = self.registry();
        let mut disks = self.all_disks();
        disks.retain(|host, _| !registry.is_standby(host));

        driver.admit_for_others(for_most(&registry, &disks, || self.silent_hosts()));
        self.router.disks.write().clone_from(&disks);
        too_full(&disks)
    }

    /// Asks all other hosts at the same time how full their disks are. Hosts that do not answer are left out.
    pub(super) async fn ask_disks(self: &Arc<Self>) {
        let mut peers = self.router.peers.read().clone();
        peers.remove(&self.config.host);
        let now = self.clock.monotonic_ns();
        self.disks.lock().asking(peers.keys(), now);
        let mut asked = JoinSet::new();
        for (host, address) in peers {
            let this = Arc::clone(self);
            asked.spawn(async move {
                let asked_at = tokio::time::Instant::now();
                if let Ok((_, PeerResponse::Disk(report))) =
                    this.ask(&address, Some(&host), PeerRequest::Disk(()), QUESTION_TIMEOUT).await
                    && let Some(fullness) = DiskFullness::from_number(report.fullness as u8)
                {
                    this.router.note_health(&host, report.impairment);
                    this.router.note_links(&host, report.links);
                    this.router.stop_permit.note_answer(&host, report.is_stopping, asked_at);
                    this.router.note_room(&host, report.is_nearly_full);
                    let now = this.clock.monotonic_ns();
                    let mut disks = this.disks.lock();
                    disks.hanging.insert(host.clone(), report.hanging.into_iter().map(Into::into).collect());
                    disks.heard(host, HostDiskUsage { fullness, left: report.left_bytes }, now);
                }
            });
        }
        while asked.join_next().await.is_some() {}
    }
}
