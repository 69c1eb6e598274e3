//! Reads and changes the quotas of a cluster through a member's admin port.

use std::collections::BTreeMap;

use quorate_plan::users::{ObservedQuota, QuotaLimits, UserProblem};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::auth::call;

/// A cluster's quotas at the start of a pass.
pub(super) struct ClusterQuotas {
    client: QuotasClient<Channel>,
    pub observed: BTreeMap<String, ObservedQuota>,
}

fn amounts(amounts: Vec<pb::QuotaAmount>) -> BTreeMap<String, u64> {
    amounts.into_iter().map(|pb::QuotaAmount { resource, amount }| (resource, amount)).collect()
}

fn from_wire(status: pb::QuotaStatus) -> (String, ObservedQuota) {
    let pb::Quota { name, users, prefixes, limits, report_only } = status.quota.unwrap_or_default();
    let [users, prefixes] = [users, prefixes].map(|list| list.into_iter().map(Vec::from).collect());
    let limits = QuotaLimits { users, prefixes, limits: amounts(limits), report_only };
    (name, ObservedQuota { limits, used: amounts(status.used) })
}

fn to_wire(name: String, QuotaLimits { users, prefixes, limits, report_only }: QuotaLimits) -> pb::Quota {
    let [users, prefixes] = [users, prefixes].map(|list| list.into_iter().map(Into::into).collect());
    let limits = limits.into_iter().map(|(resource, amount)| pb::QuotaAmount { resource, amount }).collect();
    pb::Quota { name, users, prefixes, limits, report_only }
}

fn problem(status: Status) -> UserProblem {
    UserProblem::Failed(format!("cannot read or change the cluster's quotas: {}", status.message()))
}

impl ClusterQuotas {
    pub async fn read(channel: Channel) -> Result<ClusterQuotas, UserProblem> {
        let mut quotas = ClusterQuotas { client: QuotasClient::new(channel), observed: BTreeMap::new() };
        quotas.observed = quotas.list(String::new()).await?;
        Ok(quotas)
    }

    async fn list(&self, name: String) -> Result<BTreeMap<String, ObservedQuota>, UserProblem> {
        let listed = call(self.client.clone().list(pb::ListQuotasRequest { name })).await.map_err(problem)?;
        Ok(listed.quotas.into_iter().map(from_wire).collect())
    }

    pub async fn delete(&self, name: String) -> Result<(), UserProblem> {
        call(self.client.clone().delete(pb::DeleteQuotaRequest { name })).await.map(drop).map_err(problem)
    }

    /// Sets or deletes a quota, and returns it as the cluster then reports it.
    pub async fn apply(
        &self,
        name: String,
        wanted: Option<&QuotaLimits>,
    ) -> Result<Option<ObservedQuota>, UserProblem> {
        match (wanted, self.observed.get(&name)) {
            (Some(wanted), Some(observed)) if *wanted == observed.limits => Ok(Some(observed.clone())),
            (Some(wanted), _) => {
                let quota = Some(to_wire(name.clone(), wanted.clone()));
                call(self.client.clone().set(pb::SetQuotaRequest { quota })).await.map_err(problem)?;
                Ok(self.list(name.clone()).await?.remove(&name))
            }
            (None, Some(_)) => self.delete(name).await.map(|()| None),
            (None, None) => Ok(None),
        }
    }
}
