//! The metrics of this member's latest diagnosis of the cluster.

use quorate_proto::quorate::v1::peer_contact::Failure;
use quorate_raft::types::Membership;

use super::MonitoringApi;
use super::page::Page;
use crate::api::request::Call;

pub(super) fn add(page: &mut Page, api: &Call<MonitoringApi>, config: &Membership) {
    let diagnosis = api.readiness.diagnosis.load_full();
    let help = "The health of the cluster as this member sees it: 0 if healthy, 1 if degraded, 2 if critical.";
    let family = page.gauges("quorate_health", help);
    diagnosis.iter().for_each(|diagnosis| family.add(&[], diagnosis.verdict));
    let family =
        page.gauges("quorate_finding", "A current finding about the cluster, or about the member in `subject`.");
    for found in diagnosis.iter().flat_map(|diagnosis| &diagnosis.findings) {
        let severity = found.severity().as_str_name().to_lowercase();
        family.add(&[("reason", &found.reason), ("severity", &severity), ("subject", &found.member)], 1);
    }
    let peers = config.members.iter().filter(|(id, _)| **id != api.handle().identity().member_id).map(|(id, info)| {
        let is_unique = config.members.values().filter(|other| other.name == info.name).count() == 1;
        let name = if is_unique && !info.name.is_empty() { info.name.clone() } else { format!("{:x}", id.0) };
        (name, api.handle().traffic().contact(*id))
    });
    let peers = Vec::from_iter(peers);
    let family = page.gauges("quorate_peer_reachable", "Whether this member can reach another member.");
    for (name, contact) in &peers {
        family.add(&[("peer", name)], u8::from(contact.failure() == Failure::None));
    }
    let help = "How far the clock of another member was ahead of this member's at their last contact.";
    let family = page.gauges("quorate_peer_clock_offset_seconds", help);
    for (name, offset_ms) in peers.iter().filter_map(|(name, contact)| Some((name, contact.clock_offset_ms?))) {
        family.add(&[("peer", name)], offset_ms as f64 / 1e3);
    }
}
