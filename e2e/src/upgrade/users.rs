//! Helpers for the users, roles and logins that release 0.3 supports.

use anyhow::{Context, Result, ensure};
use quorate_proto::authpb::{Permission, UserAddOptions, permission};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{auth_client::AuthClient, kv_client::KvClient};
use tonic::Code;
use tonic::transport::Channel;

use super::patterns::{put, with_headers};

pub const ROOT: &str = "root";

fn password(user: &str) -> String {
    format!("password of {user}")
}

/// Adds a user and a role with the same name. The role may read and write the prefix `NAME/`.
///
/// Pass `has_password = false` to avoid the cost of bcrypt.
pub async fn add(root: &Channel, name: &str, has_password: bool) -> Result<()> {
    let mut auth = AuthClient::new(root.clone());
    let password = if has_password { password(name) } else { String::new() };
    let options = Some(UserAddOptions { no_password: !has_password });
    auth.user_add(pb::AuthUserAddRequest { name: name.into(), password, options, ..Default::default() }).await?;
    auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
    grant(root, name).await
}

pub async fn remove(root: &Channel, name: &str) -> Result<()> {
    let mut auth = AuthClient::new(root.clone());
    auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: name.into(), role: name.into() }).await?;
    auth.role_delete(pb::AuthRoleDeleteRequest { role: name.into() }).await?;
    auth.user_delete(pb::AuthUserDeleteRequest { name: name.into() }).await?;
    Ok(())
}

fn own_prefix(role: &str) -> Permission {
    let (key, range_end) = (format!("{role}/").into(), format!("{role}0").into());
    Permission { perm_type: permission::Type::Readwrite.into(), key, range_end }
}

pub async fn grant(root: &Channel, role: &str) -> Result<()> {
    let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(own_prefix(role)) };
    Ok(AuthClient::new(root.clone()).role_grant_permission(request).await.map(drop)?)
}

pub async fn revoke(root: &Channel, role: &str) -> Result<()> {
    let Permission { key, range_end, .. } = own_prefix(role);
    let request = pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
    Ok(AuthClient::new(root.clone()).role_revoke_permission(request).await.map(drop)?)
}

/// Sets the password again, which invalidates the user's tokens.
pub async fn reset_password(root: &Channel, name: &str) -> Result<()> {
    let request =
        pb::AuthUserChangePasswordRequest { name: name.into(), password: password(name), ..Default::default() };
    Ok(AuthClient::new(root.clone()).user_change_password(request).await.map(drop)?)
}

pub async fn enable(root: &Channel) -> Result<()> {
    Ok(AuthClient::new(root.clone()).auth_enable(pb::AuthEnableRequest {}).await.map(drop)?)
}

pub async fn disable(root: &Channel) -> Result<()> {
    Ok(AuthClient::new(root.clone()).auth_disable(pb::AuthDisableRequest {}).await.map(drop)?)
}

pub async fn login(channel: &Channel, name: &str) -> Result<String> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password(name) };
    let response = AuthClient::new(channel.clone()).authenticate(request).await;
    Ok(response.with_context(|| format!("{name} cannot log in"))?.into_inner().token)
}

/// Checks that a put with the auth token `token` returns the status code `expected`.
pub async fn expect_put(channel: &Channel, token: &str, key: &str, expected: Code) -> Result<()> {
    let result = KvClient::new(channel.clone()).put(with_headers(put(key, key), &[("token", token)])?).await;
    let code = result.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok);
    ensure!(code == expected, "a put of {key} should end with {expected:?}: {result:?}");
    Ok(())
}

/// Returns lines of text that state whether authentication is enabled and describe every user and role.
pub async fn describe(root: &Channel) -> Result<Vec<String>> {
    let mut auth = AuthClient::new(root.clone());
    let mut lines =
        vec![format!("authentication {}", auth.auth_status(pb::AuthStatusRequest {}).await?.get_ref().enabled)];
    for name in auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
        let roles = auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?.into_inner().roles;
        lines.push(format!("user {name} roles={}", roles.join(",")));
    }
    for role in auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
        let granted = auth.role_get(pb::AuthRoleGetRequest { role: role.clone() }).await?.into_inner().perm;
        let granted = granted.iter().map(|perm| {
            format!(
                " {} {}..{}",
                perm.perm_type().as_str_name(),
                perm.key.escape_ascii(),
                perm.range_end.escape_ascii()
            )
        });
        lines.push(format!("role {role}{}", granted.collect::<String>()));
    }
    Ok(lines)
}
