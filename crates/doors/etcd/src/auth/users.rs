//! The methods of `Auth` for users.
//!
//! # Caveats
//! - `z4t` can limit a user's role to some keys. etcd's API has no field for that, so such a role is listed like any
//!   other, and granting it again from here removes the limit.

use z4_access::{AccessCommand, PasswordHash, RoleScope, User};
use z4_types::{ErrorKind, Failure};

use super::{change, header, may_manage};
use crate::store::Store;
use crate::{failures, pb};

pub(super) const NOT_FOUND: &str = "user name not found";
pub(super) const EXISTS: &str = "user name already exists";

/// The longest password, in bytes. The port accepts only short requests from those who are not logged in.
const PASSWORD_BYTES_MAX: usize = 512;

pub(super) async fn add(
    store: Store,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Failure> {
    let pb::AuthUserAddRequest { name, password, options, hashed_password } = request;
    // The table would take an equal user for a repeated request.
    if store.call().users().table()?.users.contains_key(&name) {
        return Err(failures::precondition(EXISTS));
    }
    let password = match options {
        Some(pb::UserAddOptions { no_password: true }) => None,
        _ => stored(&store, password, &hashed_password).await?,
    };
    let command = AccessCommand::CreateUser { name, user: User { password, ..User::default() } };
    Ok(pb::AuthUserAddResponse { header: change(&store, command).await? })
}

/// Returns the roles of a user. Everybody may ask for their own.
pub(super) async fn get(
    store: Store,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Failure> {
    let users = store.call().users();
    let table = if request.name == store.session.name() { users.own()?.into() } else { users.table()? };
    let user = table.users.get(&request.name).ok_or_else(|| failures::precondition(NOT_FOUND))?;
    Ok(pb::AuthUserGetResponse { header: header(&store).await?, roles: user.roles.keys().cloned().collect() })
}

pub(super) async fn list(
    store: Store,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Failure> {
    let users = store.call().users().table()?.users.keys().cloned().collect();
    Ok(pb::AuthUserListResponse { header: header(&store).await?, users })
}

pub(super) async fn delete(
    store: Store,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Failure> {
    let command = AccessCommand::RemoveUser { name: request.name };
    Ok(pb::AuthUserDeleteResponse { header: change(&store, command).await? })
}

pub(super) async fn change_password(
    store: Store,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Failure> {
    may_manage(&store)?;
    let password = stored(&store, request.password, &request.hashed_password).await?;
    let command = AccessCommand::SetPassword { user: request.name, password };
    Ok(pb::AuthUserChangePasswordResponse { header: change(&store, command).await? })
}

pub(super) async fn grant_role(
    store: Store,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Failure> {
    let command =
        AccessCommand::GrantRole { user: request.user, role: request.role, scope: RoleScope::default() };
    Ok(pb::AuthUserGrantRoleResponse { header: change(&store, command).await? })
}

pub(super) async fn revoke_role(
    store: Store,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Failure> {
    let command = AccessCommand::RevokeRole { user: request.name, role: request.role };
    Ok(pb::AuthUserRevokeRoleResponse { header: change(&store, command).await? })
}

/// Returns what is stored of a password. An empty one counts as none, so that nobody can log in with it.
async fn stored(store: &Store, password: String, hashed: &str) -> Result<Option<PasswordHash>, Failure> {
    if !hashed.is_empty() {
        let what = "z4 cannot use a password that is hashed with bcrypt; send the password itself, without hashedPassword";
        return Err(failures::failure(ErrorKind::Unsupported, what));
    }
    if password.len() > PASSWORD_BYTES_MAX {
        let what = format!("a password can have at most {PASSWORD_BYTES_MAX} bytes");
        return Err(failures::failure(ErrorKind::Invalid, &what));
    }
    if password.is_empty() { Ok(None) } else { store.call().users().new_password(password).await.map(Some) }
}
