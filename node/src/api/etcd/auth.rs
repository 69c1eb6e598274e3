//! `etcdserverpb.Auth`.

mod login;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_backup::{permission_from_wire, permission_to_wire};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_server::Auth;
use quorate_state::auth::{KeyPermission, PasswordHash, ROOT, Rights};
use quorate_state::command::FROM_KEY;
use quorate_state::{AuthCommand, AuthError, Caller, Command, KeyAccess, KeyRange, Overview};
use tonic::{Request, Response, Status};

use crate::api::ForLearner;
use crate::api::request::denial::Permission;
use crate::api::request::logged_state::DIAGNOSIS_HEADER;
use crate::api::request::{Call, WritePath, status};

type AuthReply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct AuthApi {
    pub writes: WritePath,
}

impl Call<AuthApi> {
    fn admit_auth<T: Message>(&self, request: Request<T>) -> Result<T, Status> {
        // Skip the admission check for the system caller, because the operator enables authentication before it
        // activates a new cluster.
        if *self.caller() != Caller::System {
            self.admit(request.metadata(), ForLearner::Refused)?;
        }
        self.check_size(request.get_ref())?;
        Ok(request.into_inner())
    }

    async fn change_auth(&self, command: AuthCommand) -> Result<Option<pb::ResponseHeader>, Status> {
        // Whether the command carries its caller depends on the users that exist now.
        self.latest_overview().await?;
        let revision = self.writes.propose(&self.requester, &Command::Auth(command)).await?.revision();
        Ok(Some(self.header(revision)))
    }

    async fn read_auth(
        &self,
        check: impl FnOnce(Rights<'_>) -> Result<(), AuthError>,
    ) -> Result<Arc<Overview>, Status> {
        let overview = self.latest_overview().await?;
        let checked = overview.rights(self.caller()).and_then(check);
        checked.map_err(|denied| self.explain_denial(status::of_auth(denied), vec![Permission::Root]))?;
        Ok(overview)
    }
}

fn texts<'a>(names: impl Iterator<Item = &'a Bytes>) -> Vec<String> {
    names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

#[tonic::async_trait]
impl Auth for Call<AuthApi> {
    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> AuthReply<pb::AuthEnableResponse> {
        self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, request: Request<pb::AuthDisableRequest>) -> AuthReply<pb::AuthDisableResponse> {
        self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(&self, request: Request<pb::AuthStatusRequest>) -> AuthReply<pb::AuthStatusResponse> {
        self.admit_auth(request)?;
        let overview = self.latest_overview().await?;
        let store = overview.catalog().auth();
        Ok(Response::new(pb::AuthStatusResponse {
            header: Some(self.header(overview.revision())),
            enabled: store.is_enabled(),
            auth_revision: store.revision(),
        }))
    }

    async fn authenticate(&self, request: Request<pb::AuthenticateRequest>) -> AuthReply<pb::AuthenticateResponse> {
        let token = if request.metadata().contains_key(DIAGNOSIS_HEADER) {
            self.admit(request.metadata(), ForLearner::Allowed)?;
            self.check_size(request.get_ref())?;
            self.log_in_for_diagnosis(&request.get_ref().name, &request.get_ref().password).await?
        } else {
            let pb::AuthenticateRequest { name, password } = self.admit_auth(request)?;
            self.log_in(&name, &password).await?
        };
        let header = Some(self.header(self.handle().overview().revision()));
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> AuthReply<pb::AuthUserAddResponse> {
        let pb::AuthUserAddRequest { name, password, options, hashed_password } = self.admit_auth(request)?;
        let password = if options.is_some_and(|options| options.no_password) {
            None
        } else {
            Some(self.options().authenticator.passwords.hash(password, &hashed_password).await?)
        };
        let header = self.change_auth(AuthCommand::AddUser { user: name.into(), password }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> AuthReply<pb::AuthUserGetResponse> {
        let name = self.admit_auth(request)?.name;
        let is_own =
            matches!(self.caller(), Caller::Token { user, .. } | Caller::Certificate { user } if *user == name);
        let overview = self.read_auth(|rights| if is_own { Ok(()) } else { rights.root() }).await?;
        let user = overview.catalog().auth().user(name.as_bytes());
        let roles = texts(user.ok_or_else(|| status::of_auth(AuthError::UserNotFound))?.roles.iter());
        Ok(Response::new(pb::AuthUserGetResponse { header: Some(self.header(overview.revision())), roles }))
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> AuthReply<pb::AuthUserListResponse> {
        self.admit_auth(request)?;
        let overview = self.read_auth(|rights| rights.root()).await?;
        let users = texts(overview.catalog().auth().user_names());
        Ok(Response::new(pb::AuthUserListResponse { header: Some(self.header(overview.revision())), users }))
    }

    async fn user_delete(&self, request: Request<pb::AuthUserDeleteRequest>) -> AuthReply<pb::AuthUserDeleteResponse> {
        let pb::AuthUserDeleteRequest { name } = self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::DeleteUser { user: name.into() }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> AuthReply<pb::AuthUserChangePasswordResponse> {
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = self.admit_auth(request)?;
        let password = if password.is_empty() && hashed_password.is_empty() {
            // Store an empty hash. As in etcd, this blocks logins instead of allowing an empty password.
            PasswordHash(Bytes::new())
        } else {
            self.options().authenticator.passwords.hash(password, &hashed_password).await?
        };
        let header = self.change_auth(AuthCommand::SetPassword { user: name.into(), password }).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> AuthReply<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::GrantRole { user: user.into(), role: role.into() }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> AuthReply<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name, role } = self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::RevokeRole { user: name.into(), role: role.into() }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> AuthReply<pb::AuthRoleAddResponse> {
        let pb::AuthRoleAddRequest { name } = self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::AddRole { role: name.into() }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> AuthReply<pb::AuthRoleGetResponse> {
        let name = Bytes::from(self.admit_auth(request)?.role);
        let overview = self.read_auth(|rights| rights.role(&name)).await?;
        let granted = overview.catalog().auth().role(&name).ok_or_else(|| status::of_auth(AuthError::RoleNotFound))?;
        let everything = [KeyPermission { access: KeyAccess::ReadWrite, range: KeyRange::new("", FROM_KEY) }];
        let permissions = if name == ROOT { &everything } else { granted };
        let perm = permissions.iter().cloned().map(permission_to_wire).collect();
        Ok(Response::new(pb::AuthRoleGetResponse { header: Some(self.header(overview.revision())), perm }))
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> AuthReply<pb::AuthRoleListResponse> {
        self.admit_auth(request)?;
        let overview = self.read_auth(|rights| rights.root()).await?;
        let roles = texts(overview.catalog().auth().role_names());
        Ok(Response::new(pb::AuthRoleListResponse { header: Some(self.header(overview.revision())), roles }))
    }

    async fn role_delete(&self, request: Request<pb::AuthRoleDeleteRequest>) -> AuthReply<pb::AuthRoleDeleteResponse> {
        let pb::AuthRoleDeleteRequest { role } = self.admit_auth(request)?;
        let header = self.change_auth(AuthCommand::DeleteRole { role: role.into() }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> AuthReply<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name, perm } = self.admit_auth(request)?;
        let perm = perm.ok_or_else(|| status::of_auth(AuthError::PermissionNotGiven))?;
        let number = perm.perm_type;
        let permission = permission_from_wire(perm).ok_or_else(|| {
            Status::invalid_argument(format!("perm.permType: {number} is unknown: use READ, WRITE or READWRITE"))
        })?;
        let header = self.change_auth(AuthCommand::GrantPermission { role: name.into(), permission }).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> AuthReply<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = self.admit_auth(request)?;
        let range = KeyRange { key, range_end };
        let header = self.change_auth(AuthCommand::RevokePermission { role: role.into(), range }).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
