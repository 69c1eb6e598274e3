//! Chooses the volume or backup from which to rebuild the cluster, and describes which writes may be lost.

use std::cmp::Reverse;

use quorate_api::units::{counted, counted_as};
use quorate_api::{BackupLocation, DataOrigin, InspectedCopy, RestoredData};

use super::provenance::BackupProvenance;
use crate::model::intent::ClusterIdentity;
use crate::model::inventory::CopyContents;
use crate::model::step::recovery::VolumeTask;
use crate::view::quorum;

/// The result of inspecting one volume or backup.
pub(super) struct CandidateCopy {
    /// The member whose volume was inspected, or `None` for a backup.
    pub member: Option<String>,
    pub location: BackupLocation,
    pub contents: Result<CopyContents, String>,
}

pub(super) struct ChosenCopy {
    pub source: BackupLocation,
    pub data: RestoredData,
    pub possible_loss: String,
    /// Whether all voters' volumes were read completely, and the chosen copy contains every write that is on any of
    /// those volumes.
    pub is_complete: bool,
}

/// Sorts the inspected volumes and backups, best first. A backup that the user requested comes first. Volumes are
/// ordered by how up to date their logs are, as in a Raft election.
pub(super) fn rank(copies: &mut [CandidateCopy]) {
    copies.sort_by_key(|copy| {
        let position = copy.contents.as_ref().ok().map(|c| (c.incarnation, c.last_term, c.last_index));
        (copy.member.is_some(), Reverse(position))
    });
}

/// Plans the recovery from the first entry of `ranked`, the sorted list of inspected volumes and backups. `best`
/// describes the contents of that entry.
pub(super) fn choose(
    ranked: &[CandidateCopy],
    best: &CopyContents,
    provenance: BackupProvenance,
    identity: &ClusterIdentity,
) -> ChosenCopy {
    let first = &ranked[0];
    let volumes: Vec<ReadVolume<'_>> =
        ranked.iter().filter_map(|copy| Some((copy.member.as_ref()?, copy.contents.as_ref().ok()?))).collect();
    // Accept only the log damage that the inspection found. The user has not approved damage that appears later.
    let accept_data_loss = first.location.accept_data_loss && best.log_damage.is_some();
    let mut source = BackupLocation { accept_data_loss, ..first.location.clone() };
    let (mut loss, is_complete) = if first.member.is_some() {
        let (loss, is_complete) = volume_loss(best, &volumes, identity.origin == DataOrigin::Copies);
        (loss, is_complete && volumes.len() == ranked.len())
    } else {
        pin_backup(&mut source, best);
        (backup_loss(best, &source, provenance, &volumes), false)
    };
    for remark in best.log_damage.iter().chain(&best.warnings) {
        if !loss.contains(remark) {
            loss.push(remark.clone());
        }
    }
    let data = best.as_restored(source.address(&identity.namespace, &identity.name));
    ChosenCopy { source, data, possible_loss: loss.join("; "), is_complete }
}

/// A member and the contents of its volume.
type ReadVolume<'a> = (&'a String, &'a CopyContents);

/// Restricts the source location to the backup that was inspected, because the user's approval does not cover a backup
/// that is stored later.
fn pin_backup(source: &mut BackupLocation, inspected: &CopyContents) {
    if let Some(file) = inspected.path.as_deref().and_then(|path| path.strip_prefix(VolumeTask::MOUNT)) {
        file.trim_start_matches('/').clone_into(&mut source.path);
    }
    source.history.clone_from(&inspected.history);
    if inspected.backup_name.is_some() && source.to_revision.is_none() && source.to_time.is_none() {
        source.backup_name.clone_from(&inspected.backup_name);
    }
}

fn backup_loss(
    backup: &CopyContents,
    source: &BackupLocation,
    provenance: BackupProvenance,
    volumes: &[ReadVolume<'_>],
) -> Vec<String> {
    let mut loss = Vec::new();
    // Do not describe the loss by revision if the backup belongs to another cluster, because revisions of different
    // clusters cannot be compared.
    if !matches!(provenance, BackupProvenance::OtherCluster(_)) {
        let revision = backup.revision;
        loss.push(match source.to_time.clone().or_else(|| backup.rounded_time()) {
            Some(time) => format!("all writes after {time} (revision {revision}) are lost"),
            None => format!("all writes after revision {revision} are lost"),
        });
        let newer = volumes.iter().find(|(_, volume)| volume.revision > revision);
        loss.extend(newer.map(|(member, c)| format!("the volume of {member} is newer (revision {})", c.revision)));
    }
    loss.extend(provenance.remark());
    loss
}

/// Returns descriptions of the possible data loss, and whether `best` is known to contain every write. `are_copies`
/// means that the volumes may be copies of the original volumes, made before the last write.
fn volume_loss(best: &CopyContents, volumes: &[ReadVolume<'_>], are_copies: bool) -> (Vec<String>, bool) {
    let (same, others): (Vec<&ReadVolume<'_>>, Vec<_>) =
        volumes.iter().partition(|(_, volume)| volume.cluster_id == best.cluster_id);
    // Do not count a volume with a damaged log as read. The unreadable part of its log may hold acknowledged writes
    // that no other volume has.
    let read = same.iter().filter(|(member, c)| best.voters.contains(member) && c.log_damage.is_none()).count();
    let (voters, revision) = (best.voters.len(), best.revision);
    let how = if same.iter().any(|(_, volume)| volume.log_damage.is_some()) { " to their end" } else { "" };
    let mut loss = vec![if read < quorum(voters) {
        format!(
            "only {read} of {} read{how}, so any acknowledged writes after revision {revision} are lost",
            counted_as(voters, "voter's volume was", "voters' volumes were")
        )
    } else {
        format!(
            "{read} of {} read{how}, so no key-value write that they acknowledged is lost",
            counted_as(voters, "voter's volume was", "voters' volumes were")
        )
    }];
    for (member, CopyContents { keys, .. }) in &others {
        loss.push(format!(
            "{member} has data of a different history ({}), which is not used unless the other members are declared lost",
            counted(keys, "key")
        ));
    }
    let has_registers = volumes.iter().any(|(_, volume)| volume.registers > 0);
    loss.extend(are_copies.then(|| "if the volumes are copies, writes made after copying are lost".to_owned()));
    loss.extend(has_registers.then(|| "quorum registers revert to the values stored on the chosen volume".to_owned()));
    (loss, voters > 0 && read == voters && others.is_empty() && (voters == 1 || !has_registers))
}

impl CandidateCopy {
    pub fn status(&self) -> InspectedCopy {
        let summary = match (&self.contents, &self.member) {
            (Err(error), _) => error.clone(),
            (Ok(c), None) => format!("backup of {} at revision {}", counted(c.keys, "key"), c.revision),
            (Ok(c), Some(_)) => {
                let CopyContents { keys, revision, last_index, last_term, .. } = c;
                let damage = c.log_damage.as_ref().map(|damage| format!("; {damage}")).unwrap_or_default();
                format!(
                    "{} at revision {revision}, log index {last_index}, term {last_term}{damage}",
                    counted(keys, "key")
                )
            }
        };
        InspectedCopy { claim_name: self.location.name().to_owned(), usable: self.contents.is_ok(), summary }
    }
}
