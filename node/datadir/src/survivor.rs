//! Reads everything that a member's data directory holds. It changes nothing, so the volume may be read-only.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quorate_backup::{Backup, BackupExtension};
use quorate_log::{DirectoryOwner, RealDisk, read_log};
use quorate_member::salvage::{Salvaged, salvage};
use quorate_raft::types::{MemberId, Membership, Payload};
use quorate_register::{RegisterOwner, read_registers};
use quorate_state::{KeyRange, Machine, Range, View};

use crate::checkpoints::Snapshots;
use crate::layout::{CHECKPOINTS, HAS_REGISTERS, LOG, REGISTERS, has_log};
use crate::swap;

/// The data of a stopped member. The member cannot start while this exists.
#[derive(Debug)]
pub struct Survivor {
    pub owner: DirectoryOwner,
    /// The newest configuration that the member knew.
    pub config: Membership,
    pub salvaged: Salvaged,
    pub extension: BackupExtension,
    _lock: RealDisk,
}

impl Survivor {
    /// Whether `path` is a data directory, as opposed to a backup or a directory of backups.
    pub fn is_at(path: &Path) -> bool {
        path.join(LOG).is_dir() || swap::is_interrupted(path)
    }

    /// # Errors
    /// The member is running, or its data is missing, damaged or from a newer release.
    pub fn read(data_dir: &Path) -> Result<Survivor> {
        Survivor::read_files(data_dir).with_context(|| format!("data directory {}", data_dir.display()))
    }

    fn read_files(data_dir: &Path) -> Result<Survivor> {
        std::fs::read_dir(data_dir).context("it cannot be read")?;
        ensure!(!swap::is_interrupted(data_dir), "a recovery was interrupted: start the member to complete it");
        ensure!(has_log(data_dir)?, "it has no write-ahead log: give the --data-dir of a member");
        let mut disk = RealDisk::read_only(&data_dir.join(LOG))?;
        match disk.exclude_writers() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                bail!("its member is running: stop the member first")
            }
            other => other?,
        }
        let (owner, log) = read_log(&mut disk).context("cannot read the log; use another member or a backup")?;
        let checkpoints = data_dir.join(CHECKPOINTS);
        let loaded = if checkpoints.try_exists()? { Snapshots::open(checkpoints)?.loaded } else { None };
        let (meta, machine) = loaded.unwrap_or_else(|| (log.snapshot.clone(), Machine::new()));
        let salvaged = salvage(machine, &log)?;
        let applied = log.entries.iter().filter(|entry| entry.index > meta.index && entry.index <= salvaged.last_index);
        let logged = applied.rev().find_map(|entry| match &entry.payload {
            Payload::Config(config) => Some(config.clone()),
            Payload::Noop | Payload::Data(_) => None,
        });
        let config = logged.unwrap_or(meta.config);
        let mut warnings = warnings(&salvaged);
        let registers = registers(data_dir, owner).unwrap_or_else(|error| {
            warnings.push(format!("registers are not included, as this member's copy cannot be read: {error:#}"));
            BTreeMap::new()
        });
        let extension = BackupExtension::new(&salvaged.view, owner.cluster_id, registers, warnings);
        Ok(Survivor { owner, config, salvaged, extension, _lock: disk })
    }

    pub fn into_backup(self) -> Backup {
        Backup::of(&self.salvaged.view, self.extension)
    }

    /// The output of `quorate-backup inspect --json`, which the operator reads to choose a survivor.
    pub fn summary(&self) -> serde_json::Value {
        let Salvaged { view, last_term, last_index, pending_writes, .. } = &self.salvaged;
        let name = |id: &MemberId| self.config.members.get(id).map_or("", |info| info.name.as_str());
        let all = Range { range: KeyRange::all(), count_only: true, ..Range::default() };
        serde_json::json!({
            "cluster_id": format!("{:x}", self.owner.cluster_id),
            "member_id": format!("{:x}", self.owner.member_id),
            "name": name(&MemberId(self.owner.member_id)),
            "cluster_version": view.cluster_version().to_string(),
            // Use the log's incarnation, because a restore in the log's tail may never have been committed.
            "incarnation": self.owner.incarnation,
            "last_term": last_term,
            "last_index": last_index,
            "revision": view.revision(),
            "keys": view.range(&all).map_or(0, |found| found.count),
            "pending_writes": pending_writes,
            "registers": self.extension.registers.len(),
            "open_transactions": view.catalog().open_transaction_count() + view.catalog().in_doubt_count(),
            "voters": self.config.voters.iter().map(name).collect::<Vec<_>>(),
            "warnings": self.extension.origin.as_ref().map(|origin| &origin.warnings),
        })
    }
}

fn registers(data_dir: &Path, owner: DirectoryOwner) -> Result<BTreeMap<Bytes, Bytes>> {
    if !data_dir.join(HAS_REGISTERS).try_exists()? {
        return Ok(BTreeMap::new());
    }
    let owner = RegisterOwner { cluster_id: owner.cluster_id, member_id: owner.member_id, salt: 0 };
    Ok(read_registers(RealDisk::read_only(&data_dir.join(REGISTERS))?, owner)?)
}

/// Salvages the log of this running member on top of the state it has applied. A concurrent append can make the read
/// fail, but cannot make it wrong, because every batch has a checksum.
pub fn salvage_running(data_dir: &Path, applied: &View) -> Result<Salvaged> {
    let (_, log) = read_log(&mut RealDisk::read_only(&data_dir.join(LOG))?)?;
    Ok(salvage(applied.to_machine(), &log)?)
}

/// Describes how one member's data may differ from what the cluster acknowledged.
pub fn warnings(salvaged: &Salvaged) -> Vec<String> {
    let Salvaged { last_term, last_index, pending_writes, .. } = salvaged;
    let mut warnings = vec![format!(
        "the data is one member's copy, up to log entry {last_index} of term {last_term}: writes to keys or registers that did not reach that member are missing"
    )];
    if *pending_writes > 0 {
        warnings.push(format!(
            "{pending_writes} writes that were waiting for replicas are included, although some may have been rolled back"
        ));
    }
    if salvaged.failed_writes > 0 {
        warnings.push(format!(
            "{} of them failed a comparison or were refused, and may have had another outcome in the lost cluster",
            salvaged.failed_writes
        ));
    }
    warnings
}
