//! Quota metrics. Their labels contain quota names, and never user names or keys.

use quorate_state::View;
use quorate_state::quota::QuotaName;

use super::MonitoringApi;
use super::page::Page;
use crate::api::quorate::quota::quota_usage;
use crate::api::request::Call;

pub(super) fn add(page: &mut Page, api: &Call<MonitoringApi>, view: &View) {
    let quotas = view.catalog().quotas();
    let limits = page.gauges("quorate_quota_limit", "Limit of a quota on a resource.");
    for quota in quotas.iter() {
        for (resource, limit) in quota.limits() {
            limits.add(&[("quota", quota.name.as_str()), ("resource", resource.name())], limit);
        }
    }
    let usage = page.gauges("quorate_quota_used", "Usage of a resource under a quota.");
    for quota in quotas.iter() {
        for (resource, used) in quota_usage(api.tenants(), view, quota) {
            usage.add(&[("quota", quota.name.as_str()), ("resource", resource.name())], used);
        }
    }
    let counts = api.tenants().meter().breaches(&api.handle().overview());
    let breaches = page.counters("quorate_quota_breaches_total", "Requests that exceeded a quota or a user's share.");
    for ((quota, resource, action), count) in counts {
        let quota = quota.as_ref().map_or("", QuotaName::as_str);
        breaches.add(&[("quota", quota), ("resource", resource.name()), ("action", action.name())], count);
    }
}
