//! `quorate.v1.Quotas`.
//!
//! A user can list the quotas that name it, and the quotas without users whose prefixes it may
//! read. Of other quotas, it sees only the rate limits on prefixes that it may write to.

use std::collections::BTreeMap;

use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::quotas_server::Quotas;
use quorate_state::quota::{QUOTAS_MAX, Quota, QuotaName, Resource, tenant_name};
use quorate_state::request::rate::BreachAction;
use quorate_state::{Caller, Command, KeyAccess, KeyRange, Overview, SettingChange, View};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::api::ForLearner;
use crate::api::request::{Call, Scans, WritePath, details, status};
use crate::features::registers::Registers;
use crate::features::tenants::Tenants;

const LISTED_LEASES_MAX: usize = 10_000;

fn invalid(why: String) -> Status {
    details::rejected(Status::invalid_argument(format!("quota: {why}")))
}

fn amounts(amounts: impl IntoIterator<Item = (Resource, u64)>) -> Vec<pb::QuotaAmount> {
    let to_wire =
        |(resource, amount): (Resource, u64)| pb::QuotaAmount { resource: resource.name().to_owned(), amount };
    amounts.into_iter().map(to_wire).collect()
}

fn from_wire(pb::Quota { name, users, prefixes, limits, report_only }: pb::Quota) -> Result<Quota, String> {
    let mut quota = Quota::new(QuotaName::new(&name)?);
    (quota.users, quota.prefixes, quota.is_report_only) = (users, prefixes, report_only);
    for pb::QuotaAmount { resource, amount } in limits {
        let known = Resource::named(&resource)?;
        if quota.limit(known).is_some() {
            return Err(format!("{resource} has two limits: give only one"));
        }
        quota.set_limit(known, amount);
    }
    quota.validated()
}

fn to_wire(quota: &Quota) -> pb::Quota {
    pb::Quota {
        name: quota.name.as_str().to_owned(),
        users: quota.users.clone(),
        prefixes: quota.prefixes.clone(),
        limits: amounts(quota.limits()),
        report_only: quota.is_report_only,
    }
}

/// Returns the part of a quota that slows writes to the `writable` ranges: its rate limits, and the prefixes that
/// overlap those ranges. A refusal would report the same limits, but a bulk writer such as `quoratectl undo` needs them
/// before its first write.
fn rates_on(quota: &Quota, writable: &[KeyRange]) -> Option<Quota> {
    let overlaps =
        |prefix: &&bytes::Bytes| writable.iter().any(|range| range.key.starts_with(prefix) || range.contains(prefix));
    let mut part = Quota::new(quota.name);
    part.prefixes = quota.prefixes.iter().filter(overlaps).cloned().collect();
    for (resource, limit) in quota.limits() {
        if matches!(resource, Resource::WritesPerSecond | Resource::WriteBytesPerSecond) {
            part.set_limit(resource, limit);
        }
    }
    let applies = quota.users.is_empty() && !quota.is_report_only && !part.prefixes.is_empty();
    (applies && part.limits().next().is_some()).then_some(part)
}

/// Returns a warning for each part of a quota that has no effect yet.
fn warnings(state: &Overview, quota: &Quota) -> Vec<String> {
    let missing = quota.users.iter().filter(|user| !state.catalog().has_tenant(user));
    let mut warnings: Vec<_> =
        missing.map(|user| format!("the user {:?} does not exist", String::from_utf8_lossy(user))).collect();
    if !quota.users.is_empty() && !state.catalog().auth().is_enabled() {
        warnings
            .push("authentication is disabled, so the quota's limits on rates and counts have no effect".to_owned());
    }
    warnings
}

#[derive(Clone)]
pub(crate) struct QuotasApi {
    pub writes: WritePath,
    pub scans: Scans,
    pub registers: Registers,
}

impl Call<QuotasApi> {
    /// Admits a quota call. The system caller is admitted even before a new cluster is activated, because the operator
    /// manages users and their quotas through the admin port before the activation.
    fn admit_quota_call(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if *self.caller() == Caller::System { Ok(()) } else { self.admit(metadata, ForLearner::Refused) }
    }

    async fn change_quota(&self, name: QuotaName, value: Option<&str>) -> Result<(), Status> {
        self.writes
            .propose(&self.requester, &Command::SetQuotas(vec![SettingChange::new(name.as_str(), value)]))
            .await?;
        tracing::info!(quota = name.as_str(), limits = value.unwrap_or("deleted"), "a quota was changed");
        Ok(())
    }

    fn may_see(&self, view: &View, quota: &Quota) -> bool {
        let Ok(rights) = view.rights(self.caller()) else { return false };
        let may_read = |prefix: &bytes::Bytes| rights.range(KeyAccess::Read, &KeyRange::prefix(prefix.clone())).is_ok();
        rights.root().is_ok()
            || view.tenant(self.caller()).is_some_and(|tenant| quota.users.contains(&tenant.name))
            || quota.users.is_empty() && quota.prefixes.iter().all(may_read)
    }
}

#[tonic::async_trait]
impl Quotas for Call<QuotasApi> {
    async fn set(&self, request: Request<pb::SetQuotaRequest>) -> Result<Response<pb::SetQuotaResponse>, Status> {
        self.admit_quota_call(request.metadata())?;
        let quota = from_wire(request.into_inner().quota.unwrap_or_default()).map_err(invalid)?;
        let state = self.latest_overview().await?;
        let quotas = state.catalog().quotas();
        if quotas.len() >= QUOTAS_MAX && quotas.get(&quota.name).is_none() {
            return Err(invalid(format!(
                "the cluster has the maximum of {QUOTAS_MAX} quotas: delete an existing quota first"
            )));
        }
        self.change_quota(quota.name, Some(&quota.to_string())).await?;
        Ok(Response::new(pb::SetQuotaResponse { warnings: warnings(&state, &quota) }))
    }

    async fn delete(
        &self,
        request: Request<pb::DeleteQuotaRequest>,
    ) -> Result<Response<pb::DeleteQuotaResponse>, Status> {
        self.admit_quota_call(request.metadata())?;
        let name = QuotaName::new(&request.get_ref().name).map_err(invalid)?;
        let existed = self.latest_overview().await?.catalog().quotas().get(&name).is_some();
        if existed {
            self.change_quota(name, None).await?;
        }
        Ok(Response::new(pb::DeleteQuotaResponse { existed }))
    }

    async fn list(&self, request: Request<pb::ListQuotasRequest>) -> Result<Response<pb::ListQuotasResponse>, Status> {
        self.admit_quota_call(request.metadata())?;
        let name = request.into_inner().name;
        let view = self.handle().linearizable_view().await.map_err(status::of_call)?;
        let breaches = self.tenants().meter().breaches(&self.handle().overview());
        let writable = view.share_ranges(self.caller()).unwrap_or_default();
        let (mut quotas, mut measured) = (Vec::new(), Vec::new());
        for quota in view.catalog().quotas().iter().filter(|quota| name.is_empty() || name == quota.name.as_str()) {
            if self.may_see(&view, quota) {
                measured.push((quota.clone(), quota_usage(self.tenants(), &view, quota)));
            } else if let Some(part) = rates_on(quota, &writable) {
                quotas.push(pb::QuotaStatus { quota: Some(to_wire(&part)), ..pb::QuotaStatus::default() });
            }
        }
        drop(view);
        for (quota, mut used) in measured {
            if quota.limit(Resource::RegisterBytes).is_some() {
                let bytes = self.registers.worker().measure(quota.ranges().collect()).await;
                used.extend(bytes.map(|bytes| (Resource::RegisterBytes, bytes)));
            }
            let count = |resource| -> u64 {
                let actions = [BreachAction::Refused, BreachAction::Reported].into_iter();
                actions.filter_map(|action| breaches.get(&(Some(quota.name), resource, action))).sum()
            };
            let breaches = amounts(quota.limits().map(|(resource, _)| (resource, count(resource))));
            quotas.push(pb::QuotaStatus { quota: Some(to_wire(&quota)), used: amounts(used), breaches });
        }
        Ok(Response::new(pb::ListQuotasResponse { quotas, member_id: self.handle().identity().member_id.0 }))
    }

    async fn holders(&self, request: Request<pb::HoldersRequest>) -> Result<Response<pb::HoldersResponse>, Status> {
        self.admit_quota_call(request.metadata())?;
        let state = self.latest_overview().await?;
        let mut held: BTreeMap<_, _> = state.holders();
        for ((user, resource), count) in self.tenants().slots() {
            held.entry(user).or_default().insert(resource, count);
        }
        let holders = held.into_iter().map(|(user, held)| pb::QuotaHolder { user, held: amounts(held) }).collect();
        let mut leases: Vec<i64> = match request.into_inner().leases_of.as_ref().map(tenant_name) {
            Some(tenant) => {
                self.scans
                    .run_long(self.caller(), move || Ok(state.leases_of(&tenant).take(LISTED_LEASES_MAX + 1).collect()))
                    .await?
            }
            None => Vec::new(),
        };
        let has_more_leases = leases.len() > LISTED_LEASES_MAX;
        leases.truncate(LISTED_LEASES_MAX);
        let member_id = self.handle().identity().member_id.0;
        Ok(Response::new(pb::HoldersResponse { holders, leases, has_more_leases, member_id }))
    }
}

/// Returns the usage of every resource that the quota limits, except for the size of the registers.
pub(crate) fn quota_usage(tenants: &Tenants, view: &View, quota: &Quota) -> Vec<(Resource, u64)> {
    let subjects = |resource: Resource| if resource.is_size() { &quota.prefixes } else { &quota.users };
    let used = |resource| view.quota_usage(quota, resource).or_else(|| tenants.usage(quota, resource));
    let resources = Resource::ALL.into_iter().filter(|resource| !subjects(*resource).is_empty());
    resources.filter_map(|resource| Some((resource, used(resource)?))).collect()
}
