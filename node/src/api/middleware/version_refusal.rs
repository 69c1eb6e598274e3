//! Adds the responsible members and the remedy to every refusal for a low cluster version.

use http::HeaderMap;
use quorate_raft::types::MemberInfo;
use quorate_state::ClusterVersion;
use tonic::{Code, Status};

use super::calls::code_in;
use crate::api::request::status::NEEDED_VERSION;
use crate::engine::handle::Shared;
use crate::transport::Local;

/// Returns the completed error if `headers` hold such a refusal.
pub(super) fn completed(headers: &HeaderMap, shared: &Shared, local: &Local) -> Option<Status> {
    let code = code_in(headers).filter(|code| matches!(code, Code::FailedPrecondition | Code::Unimplemented))?;
    let mut refusal = Status::from_header_map(headers)?;
    let needed = refusal.metadata_mut().remove(NEEDED_VERSION)?;
    let (major, minor) = needed.to_str().ok()?.split_once('.')?;
    let needed = ClusterVersion::new(major.parse().ok()?, minor.parse().ok()?);
    let status = shared.status.load_full();
    let obstacles = Vec::from_iter(status.raft.committed_config.config.members.iter().filter_map(|(id, member)| {
        let version = if *id == local.hello.member { Some(local.hello.version) } else { local.versions.of(*id) };
        obstacle(id.0, member, version, needed)
    }));
    let advice =
        if obstacles.is_empty() { "all members do now, so try again".to_owned() } else { obstacles.join("; ") };
    Some(Status::with_metadata(code, format!("{}; {advice}", refusal.message()), refusal.metadata().clone()))
}

/// `version` is the highest that the member supports, if it is connected.
fn obstacle(id: u64, member: &MemberInfo, version: Option<ClusterVersion>, needed: ClusterVersion) -> Option<String> {
    let name = if member.name.is_empty() { format!("{id:x}") } else { member.name.clone() };
    Some(match version {
        Some(version) if version >= needed => return None,
        Some(version) => format!("{name} supports only {version}: upgrade it, or raise its --max-cluster-version"),
        // A member publishes its client URLs when it first joins.
        None if member.client_urls.is_empty() => format!("{name} has never started or joined: start it"),
        None => format!("{name} is unreachable: start it, or check its network"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_member_needs_an_upgrade() {
        let joined = MemberInfo { name: "m".into(), client_urls: vec!["url".into()], ..MemberInfo::default() };
        let advice = |member, version| obstacle(0xab, member, version, ClusterVersion::V0_5).unwrap_or_default();
        assert_eq!(advice(&joined, Some(ClusterVersion::V0_5)), "");
        assert!(advice(&joined, Some(ClusterVersion::V0_4)).starts_with("m supports only 0.4: upgrade"));
        assert!(advice(&joined, None).starts_with("m is unreachable"));
        let added = MemberInfo::default();
        assert!(advice(&added, None).starts_with("ab has never started"));
    }
}
