//! The configuration of a host. `bin/z4` reads it from flags, environment variables and a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use z4_env::{Clock, Disk, RealClock, RealDisk};
use z4_multiraft::{DiskReserve, DriverSettings, LogMode};
use z4_net::HostTls;
use z4_registry::{HostTags, InitialLayout, Registry, voters_for};
use z4_types::HostId;

use crate::desired_hosts::DesiredHosts;
use crate::error::BootError;
use crate::machines::MachineCatalog;

/// The configuration of a host.
#[derive(Clone)]
pub struct Config {
    /// The name of this host. It must not change.
    pub host: HostId,
    /// The name of the cluster. Hosts of another cluster are refused.
    pub cluster_name: String,
    /// The address at which other hosts reach this one, as host:port.
    pub advertise: String,
    /// The addresses of this host's APIs as host:port, by the name of the API. Clients and other hosts use them. Can
    /// be empty.
    pub doors: BTreeMap<String, String>,
    /// The tags of this host, such as `zone=a`, which placements refer to. They count until an operator tags the host.
    pub tags: HostTags,
    /// Whether to form a new cluster of one host if the directories are empty.
    pub bootstrap: bool,
    /// The hosts that form a new cluster together, including this one, with their peer addresses. Empty: do not
    /// form a cluster.
    pub initial_peers: Vec<(HostId, String)>,
    /// Whether most of the initial peers are enough to form the cluster, after ten seconds. If those have lost their
    /// disks, they then form a second cluster without the data of the others.
    pub bootstrap_with_majority: bool,
    /// Whether a cluster that this host forms refuses clients until it is restored. All initial peers must agree.
    pub awaits_restore: bool,
    /// Peer addresses of hosts in a cluster that this host should join.
    pub join: Vec<String>,
    /// The hosts that the cluster should have. An unlisted host does not join, and `z4-service` removes unlisted
    /// members.
    pub desired_hosts: DesiredHosts,
    /// Whether to join as a host of the standby. Has no effect on a member.
    pub standby: bool,
    /// Turns copied directories into a cluster of their own, which consists of this host and its initial peers. All
    /// need the same name here, and must run `z4-service`. Has no effect on a host of the fork with that name.
    pub fork: Option<String>,
    /// Whether to carry out [`Config::fork`] without proof that the directories are a copy.
    pub assume_copied: bool,
    /// Whether to start without proof that the directories have moved and are not a copy.
    pub assume_moved: bool,
    /// Why the directories may be a copy. [`Config::check_copy`] sets it; see [`crate::HostHandle::copy_hold`].
    pub copy_suspicion: Option<String>,
    /// Whether the files were copied since the last start that was not on hold. [`Config::check_copy`] sets it.
    pub has_copied_files: bool,
    /// Whether the log may be a copy, and lack entries that this host has confirmed. [`Config::check_copy`] sets it.
    pub has_copied_log: bool,
    /// Whether this is the first start of a fork. [`Config::check_copy`] sets it; see [`crate::HostHandle::is_muted`].
    pub is_new_fork: bool,
    /// The directory of the database with the state of all shards.
    pub data_dir: PathBuf,
    /// The directory of the Raft log.
    pub peer_dir: PathBuf,
    /// How many task shards a new cluster gets. An existing cluster keeps the number that it has. They need the
    /// machine of `z4-task-shard`.
    pub task_shards: u32,
    /// How many voters each shard of a new cluster gets. If there are fewer hosts, each shard gets one voter on
    /// each host. With 0, the default, the number follows the hosts: 3, or 5 with five or six hosts, or 7 with seven or
    /// more.
    pub replication: u32,
    /// The state machines that this program can run.
    pub machines: MachineCatalog,
    /// Which thread writes the log.
    pub log_mode: LogMode,
    /// Whether busy shards may apply their entries in parallel. With fewer than six cores, that costs more than it
    /// gains.
    pub has_spare_cores: bool,
    /// Limits for memory and disk. The simulator uses tiny ones.
    pub sizes: SizeLimits,
    /// Where the files are. With [`z4_env::MemoryDisk`], the host touches no real file.
    pub disk: Arc<dyn Disk>,
    /// Tells the time. A test can pass one that it moves.
    pub clock: Arc<dyn Clock>,
    /// If set, every port speaks TLS, and every call needs a user. See [`Config::with_secret`].
    pub tls: Option<HostTls>,
    /// Lets the host start without `tls` although it has been secured before.
    pub may_drop_security: bool,
}

/// Limits for memory and disk.
#[derive(Debug, Clone)]
pub struct SizeLimits {
    /// The memory from which the sizes of the pools follow, bytes. See [`SizeLimits::with_memory`].
    pub memory_bytes: usize,
    /// The size of a log file (a segment), bytes.
    pub segment_bytes: u64,
    /// How many log files are created in advance.
    pub spare_segments: usize,
    /// If the log has more files than this, a checkpoint starts, so that some can be reused.
    pub log_segments_max: u64,
    /// The cache for blocks of the base, bytes.
    pub cache_bytes: usize,
    /// The usual size of a section of the base, bytes. Merges work on one or two at a time.
    pub section_bytes: u64,
    /// How fast the scrub reads the disk to find damage, bytes per second. 0 turns it off.
    pub scrub_rate: u64,
    /// How often deleted data is removed from all files.
    pub vacuum_interval: Duration,
    /// The memory for requests that are not answered yet, bytes.
    pub inbox_bytes: usize,
    /// The memory for tasks that are being delivered to consumers, bytes.
    pub outbox_bytes: usize,
    /// When the driver starts checkpoints, and when changes have to wait for one.
    pub driver: DriverSettings,
    /// Disk space that is kept for requests that free space, such as acks.
    pub reserve: DiskReserve,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("host", &self.host)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}

/// Disks with at least this many bytes get the default sizes.
const DISK_USUAL_BYTES: u64 = 4 << 30;
/// How often the sizes can be halved. With an eighth of them, a disk of 256 MiB is enough.
const HALVINGS_MAX: u32 = 3;

impl Default for SizeLimits {
    fn default() -> Self {
        Self {
            memory_bytes: 1 << 30,
            segment_bytes: 32 << 20,
            spare_segments: 2,
            log_segments_max: 8,
            cache_bytes: 48 << 20,
            section_bytes: 16 << 20,
            scrub_rate: 8 << 20,
            vacuum_interval: Duration::from_secs(12 * 3_600),
            inbox_bytes: 48 << 20,
            outbox_bytes: 48 << 20,
            driver: DriverSettings::default(),
            reserve: DiskReserve { log: 64 << 20, base: 256 << 20 },
        }
    }
}

impl SizeLimits {
    /// Sets the memory of the host, and the cache, the inbox and the outbox to match it. The default is 1 GiB.
    #[must_use]
    pub fn with_memory(mut self, bytes: usize) -> Self {
        let usual = Self::default();
        self.memory_bytes = bytes;
        self.cache_bytes = self.per_gib(usual.cache_bytes);
        self.inbox_bytes = self.buffer(usual.inbox_bytes);
        self.outbox_bytes = self.buffer(usual.outbox_bytes);
        self
    }

    /// Sets how often a vacuum begins. A vacuum waits for a checkpoint, so those become at least as frequent.
    pub fn set_vacuum_interval(&mut self, interval: Duration) {
        self.vacuum_interval = interval;
        let interval_ns = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX);
        self.driver.checkpoint_age_ns = self.driver.checkpoint_age_ns.min(interval_ns);
    }

    /// Returns `amount` for each GiB of memory.
    pub(crate) fn per_gib(&self, amount: usize) -> usize {
        amount.saturating_mul(self.memory_bytes >> 20) >> 10
    }

    /// Returns the size of a buffer that needs at least `bytes` for the largest requests. It grows from 16 GiB on.
    #[must_use]
    pub fn buffer(&self, bytes: usize) -> usize {
        bytes.max(self.per_gib(bytes) / 16)
    }

    /// Adapts the sizes to a disk with this many `bytes`: halves what is created in advance and what is reserved, as
    /// often as needed. The default sizes need about 650 MiB, which would leave nothing of a small disk. Checkpoints
    /// become smaller and more frequent.
    pub(crate) fn fit(&mut self, bytes: u64) {
        let halvings = (0..HALVINGS_MAX).take_while(|times| bytes < DISK_USUAL_BYTES >> times).count();
        for _ in 0..halvings {
            self.segment_bytes /= 2;
            self.section_bytes /= 2;
            self.driver.checkpoint_bytes /= 2;
            self.driver.stall_bytes /= 2;
            self.driver.reserve_bytes /= 2;
            self.reserve.log /= 2;
            self.reserve.base /= 2;
        }
    }
}

impl Config {
    /// Returns the settings of the host's store.
    #[must_use]
    pub fn store(&self) -> z4_store::Config {
        let SizeLimits { cache_bytes, section_bytes, .. } = self.sizes;
        z4_store::Config { dir: self.data_dir.clone(), cache_bytes, section_bytes }
    }

    /// Returns the configuration of a host that forms a cluster alone, and keeps all its data below `dir`.
    #[must_use]
    pub fn single(host: &str, dir: &Path) -> Self {
        Self {
            host: HostId(host.into()),
            cluster_name: "z4".into(),
            advertise: "127.0.0.1:6356".into(),
            doors: BTreeMap::new(),
            tags: HostTags::new(),
            bootstrap: true,
            initial_peers: Vec::new(),
            bootstrap_with_majority: false,
            awaits_restore: false,
            join: Vec::new(),
            desired_hosts: DesiredHosts::default(),
            standby: false,
            fork: None,
            assume_copied: false,
            assume_moved: false,
            copy_suspicion: None,
            has_copied_files: false,
            has_copied_log: false,
            is_new_fork: false,
            data_dir: dir.join("data"),
            peer_dir: dir.join("peer"),
            task_shards: 0,
            replication: 0,
            machines: MachineCatalog::new(),
            log_mode: LogMode::Thread,
            has_spare_cores: true,
            sizes: SizeLimits::default(),
            disk: Arc::new(RealDisk),
            clock: Arc::new(RealClock::new()),
            tls: None,
            may_drop_security: false,
        }
    }

    /// Returns the registry of the new cluster that this host forms with its initial peers. All initial peers
    /// compute the same registry.
    ///
    /// # Errors
    /// `Empty` if there are no initial peers. `Peers` if they cannot form a cluster, or if this host is not one of
    /// them.
    pub fn first_registry(&self) -> Result<Registry, BootError> {
        if self.initial_peers.is_empty() {
            return Err(BootError::Empty(self.data_dir.clone()));
        }
        match self.initial_peers.iter().find(|(host, _)| *host == self.host) {
            None => Err(BootError::Peers(format!(
                "this host, {}, is not in the list; add it, using its Z4_PEER_ID as the name",
                self.host
            ))),
            Some(_) => Registry::form_many(&self.cluster_name, self.initial_peers.clone(), &self.layout())
                .map(|registry| self.close_if_wanted(registry))
                .map_err(|refusal| BootError::Peers(refusal.to_string())),
        }
    }

    pub(crate) fn close_if_wanted(&self, first: Registry) -> Registry {
        if self.awaits_restore { first.awaiting_restore() } else { first }
    }

    /// Returns which shards a new cluster gets.
    pub(crate) fn layout(&self) -> InitialLayout {
        let further = self.machines.first_shards().map(|kind| (kind, kind.to_string())).collect();
        let replication =
            if self.replication == 0 { voters_for(self.initial_peers.len()) } else { self.replication };
        InitialLayout { task_shards: self.task_shards, replication, further }
    }

    /// Returns whether this host would form a cluster whose number of voters follows its hosts.
    pub(crate) fn founds_automatic_replication(&self) -> bool {
        let is_founder = self.bootstrap || self.initial_peers.iter().any(|(host, _)| *host == self.host);
        is_founder && self.replication == 0
    }
}

/// Returns the configuration with a smaller log and smaller checkpoints if a disk is small.
pub(crate) fn fitting(config: &Config, disk: &dyn Disk) -> Config {
    let mut config = config.clone();
    // The directory may not exist yet. Then the size of its parent counts.
    let size = |dir: &Path| {
        let found = dir.ancestors().find_map(|at| {
            let at = if at.as_os_str().is_empty() { Path::new(".") } else { at };
            disk.space(at).ok()
        });
        found.map_or(u64::MAX, |space| space.total)
    };
    config.sizes.fit(size(&config.data_dir).min(size(&config.peer_dir)));
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserved_space_depends_on_the_size_of_the_disk() {
        let kept = |bytes: u64| {
            let mut sizes = SizeLimits::default();
            sizes.fit(bytes);
            let segments = sizes.log_segments_max + sizes.spare_segments as u64;
            (segments * sizes.segment_bytes + sizes.reserve.base + sizes.reserve.log) >> 20
        };
        assert_eq!([300 << 20, 1 << 30, 2 << 30, 4 << 30, 1 << 40].map(kept), [80, 160, 320, 640, 640]);
    }
}
