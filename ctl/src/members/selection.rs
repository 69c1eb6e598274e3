//! Finds the member that a name or an ID refers to.

use anyhow::{Result, bail};
use quorate_client::Client;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;

use crate::changes::text::printable;
use crate::options::hex_id;

pub(crate) async fn list(client: &Client, linearizable: bool) -> Result<pb::MemberListResponse> {
    let request = pb::MemberListRequest { linearizable };
    Ok(client.call_read(|via| async { ClusterClient::new(via).member_list(request).await }).await?)
}

/// Returns the ID of the member with this name or ID.
pub(super) async fn resolve(client: &Client, target: &str) -> Result<u64> {
    // An ID is never reused, so a possibly outdated list can confirm it. That list is available from any member in any
    // state.
    if let Ok(id) = hex_id(target)
        && select(&list(client, false).await?.members, target).is_ok_and(|member| member.id == id)
    {
        return Ok(id);
    }
    Ok(select(&list(client, true).await?.members, target)?.id)
}

pub(super) fn select<'a>(members: &'a [pb::Member], target: &str) -> Result<&'a pb::Member> {
    let id = hex_id(target).ok();
    // A member has no name until it starts. An empty argument, such as an unset shell variable, must not select it.
    let matches = |member: &&pb::Member| Some(member.id) == id || (!target.is_empty() && member.name == target);
    let found: Vec<&pb::Member> = members.iter().filter(matches).collect();
    let describe_all = |members: Vec<&pb::Member>| members.into_iter().map(describe).collect::<Vec<_>>().join(", ");
    match found[..] {
        [member] => Ok(member),
        [] => bail!(
            "member not found: no member has the name or ID {target:?}; use one of {}",
            describe_all(members.iter().collect())
        ),
        _ if found.iter().any(|member| Some(member.id) == id) => {
            bail!("{target:?} is ambiguous, because it matches {}; use an ID with a leading zero", describe_all(found))
        }
        _ => bail!("{target:?} is ambiguous, because it matches {}; use an ID", describe_all(found)),
    }
}

pub(super) fn describe(member: &pb::Member) -> String {
    if member.name.is_empty() {
        format!("{:x} (unstarted, at {})", member.id, printable(member.peer_ur_ls.join(",").as_bytes()))
    } else {
        format!("{:x} ({})", member.id, printable(member.name.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(target: &str) -> Result<u64, String> {
        let members = [(0xa1, "m1"), (0xa2, "db"), (0xa3, "twin"), (0xa4, "twin"), (0xa5, "a1"), (0xa6, "")]
            .map(|(id, name)| pb::Member { id, name: name.to_owned(), ..pb::Member::default() });
        select(&members, target).map(|member| member.id).map_err(|error| error.to_string())
    }

    #[test]
    fn a_member_is_selected_by_its_name_or_any_spelling_of_its_id() {
        for (target, id) in [("m1", 0xa1), ("db", 0xa2), ("A2", 0xa2), ("0a1", 0xa1), ("a5", 0xa5), ("a6", 0xa6)] {
            assert_eq!(selected(target), Ok(id), "{target}");
        }
    }

    #[test]
    fn an_ambiguous_unknown_or_empty_argument_selects_no_member() {
        for (target, expected) in [
            ("twin", "a3 (twin), a4 (twin); use an ID"),
            ("a1", "a1 (m1), a5 (a1); use an ID with a leading zero"),
            ("m9", "a6 (unstarted"),
            ("", "member not found"),
        ] {
            let message = selected(target).unwrap_err();
            assert!(message.contains(expected), "{message}");
        }
    }
}
