//! `etcdserverpb.Auth`, which is not there yet. It is registered, so that a client is told what is missing and not only that a
//! method is unknown.

use std::pin::Pin;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_server::Auth;
use tonic::{Request, Response, Status};

use crate::api::request::status;
use crate::api::{Api, ForLearner};

/// What an `async fn` of such a trait is to the compiler; the attribute does not see through a macro.
type AsyncAnswer<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

macro_rules! unimplemented_calls {
    ($what:literal: $($method:ident($request:ty) -> $response:ty;)*) => {
        $(fn $method<'life0, 'async_trait>(&'life0 self, _: Request<$request>) -> AsyncAnswer<'async_trait, $response>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(std::future::ready(Err(status::unimplemented($what))))
        })*
    };
}

#[tonic::async_trait]
impl Auth for Api {
    /// There are no users, so nobody has to be one: the truth, not a stub.
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let header = Some(self.header(self.handle().overview().revision()));
        Ok(Response::new(pb::AuthStatusResponse { header, enabled: false, auth_revision: 1 }))
    }

    /// Clients that are given a name and a password log in first of all. This very answer tells them that there is no need to.
    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        Err(status::authentication_not_enabled())
    }

    unimplemented_calls! { "authentication":
        auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        user_change_password(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse;
        user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        role_grant_permission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse;
        role_revoke_permission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse;
    }
}
