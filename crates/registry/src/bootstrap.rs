//! Creates the registry of a new cluster, for one host or for several that start together.
//!
//! Hosts that form a cluster together do not have to agree on anything first. Each of them computes the same registry
//! from the same configuration. The id of the cluster is a hash of everything that the registry depends on. So hosts
//! with different configurations get different clusters, and not one cluster with two different beginnings.

use z4_types::{BUCKETS, ClusterId, HostId, ShardId, ShardKind};

use crate::buckets::BucketTable;
use crate::command::check;
use crate::host::HostRecord;
use crate::limits::{GRACE_MS_DEFAULT, HOSTS_MAX, REPLICATION_DEFAULT, SHARDS_MAX};
use crate::refusal::RegistryRefusal;
use crate::registry::{QueuePolicies, Registry};
use crate::shard::ShardRecord;
use crate::shards::ShardTable;

/// The two constants of the hash function FNV-1a with 128 bits: the offset basis and the prime.
const FNV_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

/// Which shards a new cluster gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialLayout {
    /// How many shards hold tasks: 1 to 1,024, the number of buckets.
    pub task_shards: u32,
    /// How many voters each shard gets. If there are fewer hosts than that, each shard has one voter per host.
    pub replication: u32,
    /// Other shards to create, with their kinds and names. Their order does not matter.
    pub further: Vec<(ShardKind, String)>,
}

impl InitialLayout {
    /// Returns the layout of a cluster that has only task shards besides the registry.
    #[must_use]
    pub fn of_tasks(task_shards: u32) -> Self {
        Self { task_shards, replication: REPLICATION_DEFAULT, further: Vec::new() }
    }

    /// Returns the new cluster's shards, still without replicas: first the registry, then the task shards, then the
    /// others sorted by kind and name.
    fn shards(&self) -> Result<Vec<ShardRecord>, RegistryRefusal> {
        if self.task_shards > u32::from(BUCKETS) {
            let what =
                format!("a new cluster can have at most {BUCKETS} task shards, not {}", self.task_shards);
            return Err(RegistryRefusal::Invalid(what));
        }
        check::replication(self.replication)?;
        let mut names = vec![(ShardKind::REGISTRY, "registry".to_owned())];
        names.extend((1..=self.task_shards).map(|n| (ShardKind::TASKS, format!("tasks-{n}"))));
        for (kind, name) in self.sorted() {
            check::shard(*kind, name)?;
            if names.iter().any(|(_, known)| known == name) {
                return Err(RegistryRefusal::Invalid(format!("two shards are named {name:?}")));
            }
            names.push((*kind, name.clone()));
        }
        if names.len() > SHARDS_MAX {
            return Err(RegistryRefusal::TooManyShards(SHARDS_MAX));
        }
        Ok((0..).zip(names).map(|(id, (kind, name))| ShardRecord::new(ShardId(id), kind, name)).collect())
    }

    fn sorted(&self) -> Vec<&(ShardKind, String)> {
        let mut further: Vec<_> = self.further.iter().collect();
        further.sort();
        further
    }
}

impl Registry {
    /// Returns the registry of a new cluster with a single host. The replica of shard `n` gets the id `n + 1`.
    ///
    /// # Errors
    /// `Invalid` if the layout is impossible.
    pub fn form(
        cluster: ClusterId,
        name: &str,
        host: HostRecord,
        layout: &InitialLayout,
    ) -> Result<Self, RegistryRefusal> {
        Self::new(cluster, name, vec![host], layout)
    }

    /// Returns the registry of a new cluster of `peers`, given by their ids and peer addresses. The order of `peers`
    /// does not matter, and every host computes the same registry. The id of the cluster is a hash of the arguments.
    ///
    /// # Errors
    /// `Invalid` if a host or an address is listed twice or is malformed, if there are no hosts or too many, or if
    /// the layout is impossible.
    pub fn form_many(
        name: &str,
        mut peers: Vec<(HostId, String)>,
        layout: &InitialLayout,
    ) -> Result<Self, RegistryRefusal> {
        peers.sort();
        if peers.is_empty() || peers.len() > HOSTS_MAX {
            return Err(RegistryRefusal::Invalid(format!("a new cluster can have 1 to {HOSTS_MAX} hosts")));
        }
        for (at, (host, address)) in peers.iter().enumerate() {
            check::host(host)?;
            check::address(address)?;
            for (other, elsewhere) in &peers[..at] {
                if other == host {
                    return Err(RegistryRefusal::Invalid(format!("host {host} is listed twice")));
                }
                if elsewhere == address {
                    return Err(RegistryRefusal::AddressInUse {
                        address: address.clone(),
                        host: other.clone(),
                    });
                }
            }
        }
        let cluster = cluster_id(name, &peers, layout);
        let hosts = peers.into_iter().map(|(id, address)| HostRecord::new(id, address)).collect();
        Self::new(cluster, name, hosts, layout)
    }

    /// Returns an empty registry, without hosts or shards. A host uses it until it has joined a cluster.
    #[must_use]
    pub fn unknown() -> Self {
        Self {
            cluster: ClusterId(0),
            first_instance: 0,
            name: String::new(),
            replication: REPLICATION_DEFAULT,
            is_replication_automatic: false,
            hosts: Vec::new(),
            shards: ShardTable::default(),
            next_shard: 0,
            grace_ms: GRACE_MS_DEFAULT,
            backlog: false,
            sequence: 0,
            buckets: BucketTable::default(),
            next_replica: 1,
            policies: QueuePolicies::default(),
            invited: Vec::new(),
            access: Default::default(),
            note: Default::default(),
            recovery: Default::default(),
            upgrade: Default::default(),
            alerts: Default::default(),
        }
    }

    /// Returns whether this is the registry of a cluster. It is not if the host has not joined one yet.
    #[must_use]
    pub fn is_known(&self) -> bool {
        !self.shards.is_empty()
    }

    fn new(
        cluster: ClusterId,
        name: &str,
        mut hosts: Vec<HostRecord>,
        layout: &InitialLayout,
    ) -> Result<Self, RegistryRefusal> {
        let shards = layout.shards()?;
        // The hosts have the same layout, or they would not get the same cluster id. So they can all run its shards.
        for host in &mut hosts {
            host.kinds.extend(
                layout.further.iter().map(|(kind, _)| *kind).filter(|kind| *kind != ShardKind::TASKS),
            );
        }
        let hold_tasks: Vec<ShardId> =
            shards.iter().filter(|shard| shard.kind == ShardKind::TASKS).map(|shard| shard.id).collect();
        let mut registry = Self {
            cluster,
            first_instance: hosts[0].instance,
            name: name.into(),
            replication: layout.replication,
            hosts,
            // `further` may contain task shards. They get their share of the buckets too.
            buckets: BucketTable::spread(&hold_tasks),
            next_shard: shards.len() as u32,
            shards: shards.into_iter().collect(),
            ..Self::unknown()
        };
        registry.plan(&Self::unknown());
        debug_assert_eq!(registry.check(), Ok(()));
        Ok(registry)
    }
}

/// Returns the id of the cluster that is formed from these arguments: their FNV-1a hash with 128 bits.
/// `docs/FORMATS.md` shows which bytes are hashed. `peers` must be sorted.
fn cluster_id(name: &str, peers: &[(HostId, String)], layout: &InitialLayout) -> ClusterId {
    let mut hash = FNV_BASIS;
    let mut take = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u128::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    };
    // The length precedes each text, so that different lists of texts never give the same bytes.
    let text = |text: &str| [&(text.len() as u64).to_le_bytes(), text.as_bytes()].concat();
    take(&text(name));
    for (host, address) in peers {
        take(&text(&host.0));
        take(&text(address));
    }
    take(&layout.task_shards.to_le_bytes());
    take(&layout.replication.to_le_bytes());
    for (kind, name) in layout.sorted() {
        take(&text(kind.as_str()));
        take(&text(name));
    }
    ClusterId(hash)
}
