//! The members of a cluster, as etcd's clients see them: each host is one.
//!
//! In etcd, members and clusters have random numbers. Our hosts have names, which we hash. So a host keeps its number
//! when its disk is replaced. A host that was invited and has not started yet has no name, so we hash its address. This
//! number stays valid after the start.

use xxhash_rust::xxh3::xxh3_64;
use z4_host::{HostHandle, HostRecord, HostStatus};
use z4_types::{ClusterId, HostId};

use crate::{DOOR, pb};

/// Returns the number that stands for a host in etcd's API, which has numbers instead of names.
pub(crate) fn member_id(host: &HostId) -> u64 {
    number(host.0.as_bytes())
}

fn number(bytes: &[u8]) -> u64 {
    // 0 means that there is no member.
    xxh3_64(bytes).max(1)
}

/// Returns the number that stands for the cluster in etcd's API.
pub(crate) fn cluster_id(cluster: ClusterId) -> u64 {
    number(&cluster.0.to_be_bytes())
}

/// A member of the cluster that was found by its number.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it lives for one call")]
pub(crate) enum KnownMember {
    /// A host that belongs to the cluster.
    Host(HostRecord),
    /// The address of a host that was invited and has not joined yet.
    Invited(String),
}

/// Returns the member with this number.
pub(crate) fn find(handle: &HostHandle, member: u64) -> Option<KnownMember> {
    let registry = handle.registry();
    if let Some(host) = registry.members().find(|host| has_number(host, member)) {
        return Some(KnownMember::Host(host.clone()));
    }
    let invited = registry.invited.iter().find(|invited| number(invited.address.as_bytes()) == member);
    invited.map(|invited| KnownMember::Invited(invited.address.clone()))
}

/// Does the same as [`find`], but also finds a removed host that still has replicas.
pub(crate) fn find_to_remove(handle: &HostHandle, member: u64) -> Option<KnownMember> {
    find(handle, member).or_else(|| {
        let registry = handle.registry();
        registry.hosts_with_data().find(|host| has_number(host, member)).cloned().map(KnownMember::Host)
    })
}

fn has_number(host: &HostRecord, member: u64) -> bool {
    [number(host.id.0.as_bytes()), number(host.address.as_bytes())].contains(&member)
}

/// Returns all members of the cluster, as the messages of etcd's API.
pub(crate) fn all(handle: &HostHandle) -> Vec<pb::Member> {
    let registry = handle.registry();
    let hosts = registry.members().map(|host| pb::Member {
        id: member_id(&host.id),
        // A member without a name has not started yet.
        name: if host.instance == 0 { String::new() } else { host.id.to_string() },
        peer_ur_ls: urls(&host.address, host.secured),
        client_ur_ls: urls(host.door_for_clients(DOOR).unwrap_or_default(), host.secured),
        is_learner: host.status == HostStatus::Learner || host.is_standby(),
    });
    let invited = registry.invited.iter().map(|invited| pb::Member {
        id: number(invited.address.as_bytes()),
        peer_ur_ls: urls(&invited.address, handle.tls().is_some()),
        is_learner: invited.learner,
        ..Default::default()
    });
    hosts.chain(invited).collect()
}

fn urls(address: &str, is_secured: bool) -> Vec<String> {
    let scheme = if is_secured { "https" } else { "http" };
    if address.is_empty() { Vec::new() } else { vec![format!("{scheme}://{address}")] }
}
