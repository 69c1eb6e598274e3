//! Chooses the copy to rebuild from, and states what may be lost.

use std::cmp::Reverse;

use quorate_api::{BackupLocation, InspectedCopy};

use crate::model::inventory::CopyContents;
use crate::model::step::recovery::VolumeTask;
use crate::view::quorum;

/// The result of one inspection.
pub(super) struct CandidateCopy {
    /// None for a backup.
    pub member: Option<String>,
    pub location: BackupLocation,
    pub contents: Result<CopyContents, String>,
}

pub(super) struct ChosenCopy {
    pub source: BackupLocation,
    pub possible_loss: String,
    /// All voters' volumes were read, and the source holds everything that they hold.
    pub is_complete: bool,
}

/// Puts the copy to use first: a requested backup, otherwise the log that would win an election.
pub(super) fn rank(copies: &mut [CandidateCopy]) {
    copies.sort_by_key(|copy| {
        let position = copy.contents.as_ref().ok().map(|c| (c.incarnation, c.last_term, c.last_index));
        (copy.member.is_some(), Reverse(position))
    });
}

/// `ranked` is not empty. `are_copies` means that the volumes may be older than the cluster's last write.
pub(super) fn choose(ranked: &[CandidateCopy], are_copies: bool) -> Result<ChosenCopy, String> {
    let first = &ranked[0];
    let best = first.contents.as_ref().map_err(|error| format!("{} is unusable: {error}", first.location.name()))?;
    let usable = || ranked.iter().filter_map(|copy| Some((copy.member.as_ref()?, copy.contents.as_ref().ok()?)));
    let (mut source, revision) = (first.location.clone(), best.revision);
    let read = usable().filter(|(member, c)| c.cluster_id == best.cluster_id && best.voters.contains(member)).count();
    let voters = best.voters.len();
    let mut loss = vec![match &first.member {
        None => format!("all writes after the backup (revision {revision}) are lost"),
        Some(_) if read < quorum(voters) => format!(
            "only {read} of {voters} voters' volumes were read, so writes after revision {revision} that only the other voters held are lost"
        ),
        Some(_) => format!(
            "{read} of {voters} voters' volumes were read, so no key-value write that they acknowledged is lost"
        ),
    }];
    let has_registers = usable().any(|(_, c)| c.registers > 0);
    if first.member.is_none() {
        // A backup that appears in the directory later was not approved.
        if let Some(file) = best.path.as_deref().and_then(|path| path.strip_prefix(VolumeTask::MOUNT)) {
            file.trim_start_matches('/').clone_into(&mut source.path);
        }
        source.history.clone_from(&best.history);
        if best.backup_name.is_some() && source.to_revision.is_none() && source.to_time.is_none() {
            source.backup_name.clone_from(&best.backup_name);
        }
        let newer = usable().find(|(_, c)| c.revision > revision);
        loss.extend(newer.map(|(member, c)| format!("the volume of {member} is newer (revision {})", c.revision)));
    } else {
        loss.extend(usable().filter(|(_, c)| c.cluster_id != best.cluster_id).map(|(member, c)| {
format!("{member} holds another history ({} keys), which is not used unless the other members are declared lost", c.keys)
}));
        loss.extend(are_copies.then(|| "if the volumes are copies, writes made after copying are lost".to_owned()));
        loss.extend(has_registers.then(|| "quorum registers revert to the values on this one volume".to_owned()));
    }
    loss.extend(best.warnings.iter().cloned());
    let is_same_cluster = |copy: &CandidateCopy| copy.contents.as_ref().is_ok_and(|c| c.cluster_id == best.cluster_id);
    let is_complete =
        voters > 0 && read == voters && ranked.iter().all(is_same_cluster) && (voters == 1 || !has_registers);
    Ok(ChosenCopy { source, possible_loss: loss.join("; "), is_complete })
}

impl CandidateCopy {
    pub fn status(&self) -> InspectedCopy {
        let summary = match (&self.contents, &self.member) {
            (Err(error), _) => error.clone(),
            (Ok(c), None) => format!("backup of {} keys at revision {}", c.keys, c.revision),
            (Ok(c), Some(_)) => {
                format!("{} keys at revision {}, log index {}, term {}", c.keys, c.revision, c.last_index, c.last_term)
            }
        };
        InspectedCopy { claim_name: self.location.name().to_owned(), usable: self.contents.is_ok(), summary }
    }
}
