//! Sets up the users, quotas and settings of a cluster through its admin port, which needs no login.

use anyhow::Result;
use quorate_proto::admin::v1::ConfigureRequest;
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_proto::quorate::v1::{DeleteQuotaRequest, Quota, QuotaAmount, SetQuotaRequest};
use tonic::transport::Channel;

/// Rate limits that no load reaches, so that only the cost of checking them is measured.
pub const HIGH_RATES: [(&str, u64); 2] = [("writes-per-second", 1_000_000), ("write-bytes-per-second", 1 << 30)];

pub struct Administrator(pub Channel);

impl Administrator {
    /// Enables authentication. Each user's password is its name, and it may access the keys that start with its name.
    pub async fn add_users(&self, names: &[&str]) -> Result<()> {
        let mut auth = AuthClient::new(self.0.clone());
        for &name in names.iter().chain(&["root"]) {
            let (key, range_end) = (name.to_owned().into(), format!("{name}~").into());
            let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
            auth.user_add(pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() })
                .await?;
            auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.into(), perm }).await?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
        }
        Ok(auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop)?)
    }

    /// Limits `users` and the keys that start with `name`.
    pub async fn set_quota(&self, name: &str, users: &[&str], limits: &[(&str, u64)]) -> Result<()> {
        let quota = Some(Quota {
            name: name.into(),
            users: users.iter().map(|&user| user.to_owned().into()).collect(),
            prefixes: vec![name.to_owned().into()],
            limits: limits
                .iter()
                .map(|&(resource, amount)| QuotaAmount { resource: resource.into(), amount })
                .collect(),
            report_only: false,
        });
        Ok(QuotasClient::new(self.0.clone()).set(SetQuotaRequest { quota }).await.map(drop)?)
    }

    pub async fn delete_quota(&self, name: &str) -> Result<()> {
        Ok(QuotasClient::new(self.0.clone()).delete(DeleteQuotaRequest { name: name.into() }).await.map(drop)?)
    }

    /// Configures the names and URLs of the participants in transactions.
    pub async fn add_participants(&self, participants: &[(&str, String)]) -> Result<()> {
        let settings = participants.iter().map(|(name, urls)| (format!("participant/{name}"), urls.clone())).collect();
        Ok(AdminClient::new(self.0.clone()).configure(ConfigureRequest { settings }).await.map(drop)?)
    }
}
