//! Verifies a backup by downloading it, restoring it into the data directory of a temporary ("scratch") member, and
//! comparing that member's data with the backup.
//!
//! The scratch member never starts serving and opens no socket. A running member would expire leases, and would contact
//! the real participants of the transactions that were open at the time of the backup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::{BackupExtension, BackupFile, KeyHash};
use quorate_datadir::survivor::Survivor;
use quorate_state::RestoreRefusal;
use quorate_state::auth::AuthImage;
use quorate_state::transaction::describe_transactions;
use tokio::process::Command;

use crate::backups::check_file;
use crate::clock;
use crate::error::FailureReason::{Corrupt, InvalidConfiguration, VerificationFailed};
use crate::error::Result;
use crate::inventory::{BackupFolder, BackupHealth, StoredBackup};
use crate::manifest::BackupManifest;
use crate::scratch::Scratch;
use crate::store::Repository;

/// The base time limit for each step of the verification. One second per MiB of the backup is added.
const STEP_TIMEOUT: Duration = Duration::from_mins(10);
const REQUIREMENTS: &str = "verification needs as much memory as a member, and disk space for two copies of the data";

#[derive(Debug)]
pub struct Verifier {
    /// The member program for the trial restore.
    node: Option<PathBuf>,
    scratch_dir: PathBuf,
}

/// Finds a program next to the running one, or on `PATH`.
fn find_program(name: &str) -> Result<PathBuf> {
    let sibling = std::env::current_exe().map(|own| own.with_file_name(name));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = sibling.into_iter().chain(std::env::split_paths(&path).map(|dir| dir.join(name)));
    candidates.find(|program| program.is_file()).ok_or_else(|| {
        InvalidConfiguration.error(format!("this command needs {name}: install it next to this program or on PATH"))
    })
}

impl Verifier {
    pub fn new(scratch_dir: PathBuf) -> Result<Verifier> {
        Ok(Verifier { node: Some(find_program("quorate-node")?), scratch_dir })
    }

    /// Returns a verifier that compares a backup with its manifest but starts no process, for tests with a virtual
    /// clock.
    pub fn without_trial_restore(scratch_dir: PathBuf) -> Verifier {
        Verifier { node: None, scratch_dir }
    }

    /// Verifies a backup and records the result in the repository and in `backup`. A failure that is not the backup's
    /// fault, such as a full scratch disk, is not recorded.
    pub async fn verify(
        &self,
        repository: &Repository,
        backup: &mut StoredBackup,
        progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let checked = self.check(repository, &backup.manifest, progress).await;
        let checked = checked.map_err(|error| error.about(format!("cannot verify backup {}", backup.manifest.name)));
        if checked.as_ref().is_err_and(|error| error.reason != Corrupt) {
            return checked;
        }
        let listed = repository.backup_folder(&backup.manifest).await.unwrap_or_default();
        let now = listed.unwrap_or(BackupFolder { health: backup.health, ..Default::default() }).next_record_time();
        let (health, detail) = match &checked {
            Ok(()) => (BackupHealth::Verified(now), Bytes::new()),
            Err(error) => (BackupHealth::Failed(now), error.message.clone().into()),
        };
        backup.health = health;
        let recorded = repository.put(&format!("{}/{}", backup.manifest.data.folder, health.marker()), detail).await;
        checked.map_err(|error| {
            VerificationFailed.error(match &recorded {
                Ok(_) => format!("{}. The backup is now marked as failed", error.message),
                Err(why) => format!("{}. The backup could not be marked as failed: {}", error.message, why.message),
            })
        })?;
        recorded.map_err(|error| error.about("the backup passed verification, but the result cannot be recorded"))
    }

    async fn check(
        &self,
        repository: &Repository,
        manifest: &BackupManifest,
        progress: impl FnMut(u64, u64),
    ) -> Result<()> {
        let scratch = Scratch::create(&self.scratch_dir)?;
        let (file, member) = (scratch.join("backup.db"), scratch.join("member"));
        repository.download_unchecked(manifest, &file, progress).await?;
        // Skip the restore of an empty backup, because a member refuses to restore it.
        let Some(node) = self.node.as_ref().filter(|_| !manifest.empty) else {
            return check_file(manifest, &file).await.map(drop);
        };
        // A restore verifies the file's checksum, and its result is compared with the manifest. The file is therefore
        // checked separately only after a failure, to find out whether the backup caused it.
        let restored = Self::restore_and_compare(node, manifest, &file, member).await;
        if restored.is_err() {
            check_file(manifest, &file).await?;
        }
        restored
    }

    async fn restore_and_compare(node: &Path, manifest: &BackupManifest, file: &Path, member: PathBuf) -> Result<()> {
        let limit = STEP_TIMEOUT + Duration::from_secs(manifest.data.bytes >> 20);
        let mut restore = Command::new(node);
        restore.args(["--restore-only", "--log-level=error", "--restore-from"]).arg(file);
        run(&mut restore, &member, limit).await?;
        let expected = RestoredState::of_backup(&BackupFile::open(file, true)?, manifest);
        let unreadable = |why: String| {
            VerificationFailed.error(format!(
                "cannot read the data of the temporary member used for verification: {why}; {REQUIREMENTS}"
            ))
        };
        let read = move || Survivor::read(&member).map(RestoredState::of_member);
        let reading = crate::system::blocking(move || read().map_err(|error| unreadable(format!("{error:#}"))));
        let restored = clock::timeout(limit, reading).await;
        restored.ok_or_else(|| unreadable(format!("the read did not finish in {limit:?}")))??.ensure_equal(&expected)
    }
}

async fn run(command: &mut Command, data_dir: &Path, limit: Duration) -> Result<()> {
    let program = command.as_std().get_program().display().to_string();
    let failed = |why: String| VerificationFailed.error(format!("{program} {why}; {REQUIREMENTS}"));
    // Keep the transaction participant settings, so that they are compared too. This is safe because the scratch member
    // opens no socket.
    command.arg("--data-dir").arg(data_dir).arg("--confirm-participants");
    // Clear the environment, because variables such as ETCD_NAME would configure the scratch member.
    let output = command.env_clear().stdin(Stdio::null()).kill_on_drop(true).output();
    let output = clock::timeout(limit, output).await.ok_or_else(|| failed(format!("did not finish in {limit:?}")))?;
    let output = output.map_err(|error| failed(format!("cannot be started: {error}")))?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        log if log.contains(RestoreRefusal::Invalid.message()) => Err(Corrupt.error(log)),
        log => Err(failed(format!("failed with {}: {log}", output.status))),
    }
}

/// The state that a restore must preserve, which verification compares.
struct RestoredState {
    /// The revision of the backup, and the hash of its keys.
    keys: (Option<i64>, String),
    leases: BTreeMap<i64, i64>,
    settings: BTreeMap<Bytes, Bytes>,
    registers: BTreeMap<Bytes, Bytes>,
    transactions: Vec<String>,
    auth: AuthImage,
}

impl RestoredState {
    fn of_backup(file: &BackupFile, manifest: &BackupManifest) -> RestoredState {
        let leases = file.leases().iter().map(|(id, ttl)| (*id, (*ttl).max(1))).collect();
        let keys = (Some(manifest.revision), manifest.key_hash.clone());
        RestoredState::new(keys, leases, file.auth().clone(), file.extension().clone())
    }

    fn of_member(member: Survivor) -> RestoredState {
        let view = &member.salvaged.view;
        let leases = view.leases().iter().map(|(id, lease)| (id, lease.ttl)).collect();
        let revision = view.catalog().last_restore().map(|restore| restore.source_revision);
        let keys = (revision, KeyHash::of(view, |_| ()).to_string());
        RestoredState::new(keys, leases, view.catalog().auth().image(), member.extension)
    }

    fn new(
        keys: (Option<i64>, String),
        leases: BTreeMap<i64, i64>,
        auth: AuthImage,
        extension: BackupExtension,
    ) -> RestoredState {
        let BackupExtension { settings, mut registers, transactions, .. } = extension;
        registers.retain(|_, value| !value.is_empty());
        let transactions = describe_transactions(&transactions).unwrap_or_default();
        RestoredState { keys, leases, settings, registers, transactions, auth }
    }

    fn ensure_equal(&self, source: &RestoredState) -> Result<()> {
        let sections = [
            ("keys", self.keys == source.keys),
            ("leases", self.leases == source.leases),
            ("settings", self.settings == source.settings),
            ("registers", self.registers == source.registers),
            ("users and roles", self.auth == source.auth),
            ("open transactions", self.transactions == source.transactions),
        ];
        match sections.iter().find(|(_, is_equal)| !is_equal) {
            Some((section, _)) => Err(Corrupt.error(format!("the restored {section} differ from the source's"))),
            None => Ok(()),
        }
    }
}
