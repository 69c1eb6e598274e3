//! Calls the Auth service on a member's admin port, which needs no login.

use std::time::Duration;

use quorate_api::user::DeclaredAccess;
use quorate_plan::AuthenticationReport;
use quorate_plan::users::{CatalogChange, UserCatalog, user_of};
use quorate_proto::authpb::permission::Type;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The timeout of a call to the Auth service. It is long enough for a busy member to hash a password.
const CALL_LIMIT: Duration = Duration::from_secs(10);
const ROOT: &str = "root";

#[derive(Debug, Clone)]
pub(crate) struct AuthAdministrator(AuthClient<Channel>);

pub(crate) async fn call<T>(request: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(CALL_LIMIT, request).await;
    answer.map_err(|_| Status::deadline_exceeded("the member did not answer"))?.map(Response::into_inner)
}

impl AuthAdministrator {
    pub fn new(channel: Channel) -> AuthAdministrator {
        AuthAdministrator(AuthClient::new(channel))
    }

    pub async fn status(mut self) -> Result<AuthenticationReport, Status> {
        let status = call(self.0.auth_status(pb::AuthStatusRequest {})).await?;
        Ok(AuthenticationReport { enabled: status.enabled, revision: status.auth_revision })
    }

    /// Enables or disables authentication. etcd requires a root user, so a missing root user is created without a
    /// password. An existing root user keeps its password.
    pub async fn set_enabled(mut self, enabled: bool) -> Result<(), Status> {
        if !enabled {
            return call(self.0.auth_disable(pb::AuthDisableRequest {})).await.map(drop);
        }
        if !call(self.0.user_list(pb::AuthUserListRequest {})).await?.users.iter().any(|user| user == ROOT) {
            self.change(CatalogChange::AddLogin(ROOT.to_owned()), None).await?;
        }
        self.change(CatalogChange::GrantRole { login: ROOT.to_owned(), role: ROOT.to_owned() }, None).await?;
        call(self.0.auth_enable(pb::AuthEnableRequest {})).await.map(drop)
    }

    #[cfg_attr(not(feature = "kubernetes"), allow(dead_code, reason = "local mode does not manage users"))]
    pub async fn catalog(&self, namespace_uid: String) -> Result<UserCatalog, Status> {
        let mut client = self.0.clone();
        let mut catalog = UserCatalog { namespace_uid, ..UserCatalog::default() };
        let users = call(client.user_list(pb::AuthUserListRequest {})).await?.users;
        for name in users {
            let roles = match call(client.user_get(pb::AuthUserGetRequest { name: name.clone() })).await {
                Err(status) if status.message() == "etcdserver: user name not found" => continue,
                response => response?.roles,
            };
            if user_of(&name).is_some() {
                catalog.logins.insert(name, roles.into_iter().collect());
            } else {
                catalog.held_by_others.extend(roles);
            }
        }
        let roles = call(client.role_list(pb::AuthRoleListRequest {})).await?.roles;
        for role in roles.into_iter().filter(|role| UserCatalog::is_managed_role(role)) {
            let permissions = call(client.role_get(pb::AuthRoleGetRequest { role: role.clone() })).await?.perm;
            let grants = permissions.iter().map(|permission| {
                let access = match permission.perm_type() {
                    Type::Read => DeclaredAccess::Read,
                    Type::Write => DeclaredAccess::Write,
                    Type::Readwrite => DeclaredAccess::ReadWrite,
                };
                ((permission.key.to_vec(), permission.range_end.to_vec()), access)
            });
            catalog.roles.insert(role, grants.collect());
        }
        Ok(catalog)
    }

    /// Executes one change to users or roles. `password` is used only by `AddLogin`.
    pub async fn change(&self, change: CatalogChange, password: Option<&str>) -> Result<(), Status> {
        let mut client = self.0.clone();
        match change {
            CatalogChange::AddRole(name) => match call(client.role_add(pb::AuthRoleAddRequest { name })).await {
                // The role may exist already, because all users in a namespace share the role that marks their
                // namespace.
                Err(status) if status.message() == "etcdserver: role name already exists" => Ok(()),
                result => result.map(drop),
            },
            CatalogChange::DeleteRole(role) => {
                call(client.role_delete(pb::AuthRoleDeleteRequest { role })).await.map(drop)
            }
            CatalogChange::Permit { role: name, range: (key, end), access } => {
                let kind = match access {
                    DeclaredAccess::Read => Type::Read,
                    DeclaredAccess::Write => Type::Write,
                    DeclaredAccess::ReadWrite => Type::Readwrite,
                };
                let perm = Some(Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() });
                call(client.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name, perm })).await.map(drop)
            }
            CatalogChange::Forbid { role, range: (key, end) } => {
                let request = pb::AuthRoleRevokePermissionRequest { role, key: key.into(), range_end: end.into() };
                call(client.role_revoke_permission(request)).await.map(drop)
            }
            CatalogChange::AddLogin(name) => {
                let options = Some(UserAddOptions { no_password: password.is_none() });
                let password = password.unwrap_or_default().to_owned();
                let request = pb::AuthUserAddRequest { name, password, options, hashed_password: String::new() };
                call(client.user_add(request)).await.map(drop)
            }
            CatalogChange::DeleteLogin(name) => {
                call(client.user_delete(pb::AuthUserDeleteRequest { name })).await.map(drop)
            }
            CatalogChange::GrantRole { login: user, role } => {
                call(client.user_grant_role(pb::AuthUserGrantRoleRequest { user, role })).await.map(drop)
            }
            CatalogChange::RevokeRole { login: name, role } => {
                call(client.user_revoke_role(pb::AuthUserRevokeRoleRequest { name, role })).await.map(drop)
            }
        }
    }
}
