//! Asks the cluster whether it has users, and which rate limits apply to the caller.

use anyhow::Result;
use bytes::Bytes;
use quorate_client::{Client, ClientConfig, Reason};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::{AuthRoleListRequest, AuthStatusRequest};
use quorate_proto::quorate::v1::ListQuotasRequest;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_state::quota::tenant_name;

use crate::pace::WriteRate;

#[derive(Debug)]
pub struct CallerAccess {
    client: Client,
    /// The caller's user name. It is not known here if it comes from a certificate or a Secret directory.
    login: Option<Bytes>,
    pub has_authentication: bool,
}

impl CallerAccess {
    pub async fn read(client: Client, config: &ClientConfig) -> Result<CallerAccess> {
        let status =
            client.call_read(|via| async move { AuthClient::new(via).auth_status(AuthStatusRequest {}).await });
        let has_authentication = status.await?.enabled;
        Ok(CallerAccess { client, login: config.username.clone().map(Bytes::from), has_authentication })
    }

    /// Returns the enforced rate limits that can count the caller's puts.
    pub(crate) async fn write_rates(&self) -> Result<Vec<WriteRate>> {
        let stub = |via| QuotasClient::new(via).max_decoding_message_size(usize::MAX);
        let list = |via| async move { stub(via).list(ListQuotasRequest::default()).await };
        let listed = self.client.call_read(list).await?.quotas;
        let (mut rates, mut is_root) = (Vec::new(), None::<bool>);
        for quota in listed.into_iter().filter_map(|status| status.quota).filter(|quota| !quota.report_only) {
            let prefixes = quota.users.is_empty().then_some(&quota.prefixes[..]);
            let limits = quota.limits.iter();
            let limits =
                limits.filter_map(|limit| WriteRate::new(&quota.name, &limit.resource, limit.amount, prefixes));
            let limits: Vec<_> = limits.collect();
            let applies = match &self.login {
                _ if quota.users.is_empty() => true,
                _ if limits.is_empty() || !self.has_authentication => false,
                Some(login) => quota.users.contains(&tenant_name(login)),
                // Only root sees the quotas of other users.
                None if let Some(is_root) = is_root => !is_root,
                None => !*is_root.insert(self.is_root().await?),
            };
            rates.extend(limits.into_iter().filter(|_| applies));
        }
        Ok(rates)
    }

    async fn is_root(&self) -> Result<bool> {
        let list = |via| async move { AuthClient::new(via).role_list(AuthRoleListRequest {}).await };
        match self.client.call_read(list).await {
            Err(error) if error.reason() == Reason::PermissionDenied => Ok(false),
            listed => Ok(listed.map(|_| true)?),
        }
    }
}
