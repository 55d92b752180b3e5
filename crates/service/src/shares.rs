//! Whose shares a caller uses. The rules are in `z4-host` for the pools of a host, and in `z4-tasks` for a shard.

use std::sync::Arc;

use z4_access::{NameSet, Resource, TargetKind, UserRights, Verb};
use z4_host::{ClaimPurpose, HostHandle, PoolClaim};
use z4_tasks::Tenant;

use crate::tokens::digest_of;

/// Returns the claim of the account with this name and these rights.
pub(crate) fn claim_of(handle: &HostHandle, name: &str, rights: &UserRights) -> PoolClaim {
    if handle.tls().is_none() || name == "<host>" {
        return PoolClaim::NO_USER;
    }
    // With a weaker hash, somebody could choose a name that uses another user's share.
    let start = *digest_of(name.as_bytes()).first_chunk().expect("a digest has 32 bytes");
    let is_admin = rights.allows(Verb::ManageUsers, Resource::Cluster);
    PoolClaim { user: u64::from_le_bytes(start).max(1), is_admin, purpose: ClaimPurpose::Other }
}

/// Returns the queues or keys that count for a user's quota and shares. A consumer does not pay for its backlog.
pub(crate) fn own_names(rights: &UserRights, realm: TargetKind) -> NameSet {
    let allowed =
        [Verb::Push, Verb::Change, Verb::Configure].into_iter().filter_map(|verb| rights.names(verb, realm));
    allowed.flat_map(|names| names.ranges().to_vec()).collect()
}

/// Returns the queues of a user who has only some.
pub(crate) fn tenant_of(rights: &UserRights) -> Option<Arc<Tenant>> {
    let names = own_names(rights, TargetKind::Queues);
    (!names.is_all()).then(|| Arc::new(Tenant(names.ranges().to_vec())))
}
