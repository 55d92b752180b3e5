//! The methods of `Auth` for roles.
//!
//! In etcd, the operator creates the role `root`, and it allows everything whatever its permissions are. In z4 it is
//! built in. Scripts for etcd must still work, so creating it, or granting it a permission, succeeds and changes
//! nothing.

use z4_access::{AccessCommand, BUILT_IN_ROLES, GrantTarget, Role, Verb, VerbSet};
use z4_types::{ErrorKind, Failure};

use super::{Header, ROOT, change, header, may_manage};
use crate::pb::permission::Type;
use crate::store::Store;
use crate::{failures, pb};

pub(super) const NOT_FOUND: &str = "role name not found";

/// The verbs that each type of permission stands for.
const TYPES: [(Type, &[Verb]); 3] = [
    (Type::Read, &[Verb::Read]),
    (Type::Write, &[Verb::Change]),
    (Type::Readwrite, &[Verb::Read, Verb::Change]),
];

pub(super) async fn add(
    store: Store,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Failure> {
    let is_root = request.name == ROOT;
    let command = AccessCommand::CreateRole { name: request.name, role: Role::default() };
    Ok(pb::AuthRoleAddResponse { header: change_unless(is_root, &store, command).await? })
}

/// Returns what a role allows on keys. Everybody may ask for their own roles.
pub(super) async fn get(
    store: Store,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Failure> {
    let (users, name) = (store.call().users(), &request.role);
    let own = users.own()?;
    let is_own = own.users.values().any(|user| user.roles.contains_key(name));
    let table = if is_own { own.into() } else { users.table()? };
    let role = table.role(name).ok_or_else(|| failures::precondition(NOT_FOUND))?;
    let perm = role.grants.iter().filter_map(|(target, verbs)| permission(target, *verbs)).collect();
    Ok(pb::AuthRoleGetResponse { header: header(&store).await?, perm })
}

pub(super) async fn list(
    store: Store,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Failure> {
    let table = store.call().users().table()?;
    let mut roles: Vec<_> = table.roles.keys().chain(BUILT_IN_ROLES.keys()).cloned().collect();
    roles.sort();
    Ok(pb::AuthRoleListResponse { header: header(&store).await?, roles })
}

pub(super) async fn delete(
    store: Store,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Failure> {
    let command = AccessCommand::RemoveRole { name: request.role };
    Ok(pb::AuthRoleDeleteResponse { header: change(&store, command).await? })
}

/// Grants a permission. As in etcd, it replaces one for the same range.
pub(super) async fn grant(
    store: Store,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Failure> {
    may_manage(&store)?;
    let not_given = || failures::failure(ErrorKind::Invalid, "permission not given");
    let pb::Permission { perm_type, key, range_end } = request.perm.ok_or_else(not_given)?;
    let (_, verbs) = TYPES.iter().find(|(known, _)| *known as i32 == perm_type).ok_or_else(not_given)?;
    let (is_root, target) =
        (request.name == ROOT, GrantTarget::Keys { key: key.into(), end: range_end.into() });
    let command =
        AccessCommand::SetGrant { role: request.name, target, verbs: verbs.iter().copied().collect() };
    Ok(pb::AuthRoleGrantPermissionResponse { header: change_unless(is_root, &store, command).await? })
}

pub(super) async fn revoke(
    store: Store,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Failure> {
    let target = GrantTarget::Keys { key: request.key.into(), end: request.range_end.into() };
    let command = AccessCommand::SetGrant { role: request.role, target, verbs: VerbSet::default() };
    Ok(pb::AuthRoleRevokePermissionResponse { header: change(&store, command).await? })
}

/// Changes a role, unless it is `root`, which has everything already.
async fn change_unless(is_root: bool, store: &Store, command: AccessCommand) -> Result<Header, Failure> {
    may_manage(store)?;
    if is_root { header(store).await } else { change(store, command).await }
}

/// Returns etcd's form of what a role allows on a target, or `None` if the target is not about keys.
fn permission(target: &GrantTarget, verbs: VerbSet) -> Option<pb::Permission> {
    let GrantTarget::Keys { key, end } = target else { return None };
    let (kind, _) = TYPES.iter().find(|(_, known)| verbs.iter().eq(known.iter().copied()))?;
    Some(pb::Permission { perm_type: (*kind).into(), key: key.clone().into(), range_end: end.clone().into() })
}
