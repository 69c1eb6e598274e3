//! Prevents a cluster that was restored from a backup from writing to the transaction participants of the original
//! cluster.
//!
//! A restore into a new cluster stores each `participant/NAME` setting of the backup as `unconfirmed-participant/NAME`.
//! Members may ask such a participant for a transaction's outcome, but may not modify its data until an administrator
//! sets `participant/NAME` again.

use std::collections::BTreeSet;

use quorate_state::Catalog;
use tonic::{GrpcMethod, Request, Status};

use crate::config::settings::{PARTICIPANT, UNCONFIRMED_PARTICIPANT};

/// The methods of `quorate.v1.Participant` that change nothing.
const READ_ONLY_METHODS: [&str; 3] = ["Identify", "Fate", "Inspect"];

/// The names of all participants, confirmed or not.
pub(super) fn names(catalog: &Catalog) -> Vec<String> {
    let with_prefix = |prefix: &'static str| catalog.settings(prefix).map(move |(name, _)| &name[prefix.len()..]);
    let names: BTreeSet<_> = with_prefix(PARTICIPANT).chain(with_prefix(UNCONFIRMED_PARTICIPANT)).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// The client URLs of a participant, confirmed or not.
pub(super) fn urls<'a>(catalog: &'a Catalog, name: &str) -> Option<&'a str> {
    let setting = |prefix: &str| catalog.setting(&format!("{prefix}{name}"));
    setting(PARTICIPANT).or_else(|| setting(UNCONFIRMED_PARTICIPANT))
}

/// Fails if the participant's address comes from a backup and has not been confirmed.
pub(super) fn require(catalog: &Catalog, name: &str) -> Result<(), Status> {
    if catalog.setting(&format!("{PARTICIPANT}{name}")).is_some() {
        return Ok(());
    }
    urls(catalog, name).map_or(Ok(()), |urls| {
        Err(Status::failed_precondition(format!(
            "participant {name:?} is not confirmed: this cluster was restored from a backup, and {urls} may belong to the original \
             cluster or its participants: set {PARTICIPANT}{name} to the client URLs that this cluster may write to"
        )))
    })
}

/// Fails if the participant's address has not been confirmed since a restore and `request` could change that
/// participant's data.
pub(super) fn check_call(catalog: &Catalog, name: &str, request: &Request<()>) -> Result<(), Status> {
    let method = request.extensions().get::<GrpcMethod<'static>>();
    if method.is_some_and(|method| READ_ONLY_METHODS.contains(&method.method())) {
        return Ok(());
    }
    require(catalog, name)
}

#[cfg(test)]
mod tests {
    use quorate_state::{ClusterVersion, Command, Machine, SettingChange};

    use super::*;

    #[test]
    fn only_read_requests_are_sent_to_an_unconfirmed_participant() {
        let mut machine = Machine::new();
        let settings =
            ["participant/a", "unconfirmed-participant/b"].map(|name| SettingChange::new(name, Some("http://x:1")));
        machine.apply(1, 1, Some(&Command::ClusterVersion(ClusterVersion::SUPPORTED)));
        machine.apply(2, 1, Some(&Command::Configure(settings.into())));
        assert_eq!(names(machine.catalog()), ["a", "b"]);
        for (method, reads) in
            [("Prepare", false), ("Agree", false), ("Decide", false), ("GiveWay", false), ("Fate", true)]
        {
            let mut request = Request::new(());
            request.extensions_mut().insert(GrpcMethod::new("quorate.v1.Participant", method));
            assert_eq!(
                ["a", "b"].map(|name| check_call(machine.catalog(), name, &request).is_ok()),
                [true, reads],
                "{method}"
            );
        }
    }
}
