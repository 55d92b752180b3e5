//! The service `Auth`. z4 has no users and roles, so it answers like an etcd without any.

use tonic::{Request, Response, Status, async_trait};
use z4_types::{Failure, Kind};

use crate::pb::auth_server::Auth;
use crate::store::Store;
use crate::{failures, pb};

pub(crate) struct AuthService(pub(crate) Store);

/// Implements the methods for users and roles, which z4 does not have. They return a fixed answer or a fixed error.
macro_rules! methods {
    ($($method:ident($request:ident) -> $response:ident $answer:expr;)*) => {
        #[async_trait]
        impl Auth for AuthService {
            $(async fn $method(
                &self,
                request: Request<pb::$request>,
            ) -> Result<Response<pb::$response>, Status> {
                let answer: fn(Header) -> Result<pb::$response, Failure> = $answer;
                self.0.unary(request, |store, _| header(store, answer)).await
            })*
        }
    };
}

type Header = Option<pb::ResponseHeader>;

async fn header<R>(store: Store, answer: fn(Header) -> Result<R, Failure>) -> Result<R, Failure> {
    let revision = store.status().await?.revision;
    answer(store.headers().at(revision))
}

fn no_user<R>(_: Header) -> Result<R, Failure> {
    Err(failures::precondition("user name not found"))
}

fn no_role<R>(_: Header) -> Result<R, Failure> {
    Err(failures::precondition("role name not found"))
}

fn no_users<R>(_: Header) -> Result<R, Failure> {
    Err(failures::failure(Kind::Unsupported, "z4 has no users and roles; whoever can reach it can use it"))
}

methods! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse
        |_| Err(failures::precondition("root user does not exist"));
    auth_disable(AuthDisableRequest) -> AuthDisableResponse |header| Ok(pb::AuthDisableResponse { header });
    auth_status(AuthStatusRequest) -> AuthStatusResponse
        |header| Ok(pb::AuthStatusResponse { header, enabled: false, auth_revision: 1 });
    authenticate(AuthenticateRequest) -> AuthenticateResponse
        |_| Err(failures::precondition("authentication is not enabled"));
    user_add(AuthUserAddRequest) -> AuthUserAddResponse no_users;
    user_get(AuthUserGetRequest) -> AuthUserGetResponse no_user;
    user_list(AuthUserListRequest) -> AuthUserListResponse
        |header| Ok(pb::AuthUserListResponse { header, users: Vec::new() });
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse no_user;
    user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse no_user;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse no_user;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse no_user;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse no_users;
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse no_role;
    role_list(AuthRoleListRequest) -> AuthRoleListResponse
        |header| Ok(pb::AuthRoleListResponse { header, roles: Vec::new() });
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse no_role;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse no_role;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse no_role;
}
