//! `kubectl quorate backup` and `restore`, which use the client API through a port-forward.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quorate_backup::BackupFile;
use quorate_backup::directory::file_name;
use quorate_process::{note, print};
use quorate_restore::RestoreOptions;
use quorate_units::counted_as;
use time::OffsetDateTime;

use crate::connect::Connection;
use crate::transactions::reach;

/// # Errors
/// Fails if no member is reachable, the requested consistency is unavailable, or the file cannot be written.
pub async fn save(
    connection: &Connection,
    cluster: &str,
    (member, consistency): (Option<&str>, &str),
    file: Option<&Path>,
) -> Result<()> {
    let named = || PathBuf::from(file_name(cluster, OffsetDateTime::now_utc()));
    let path = file.map_or_else(named, Path::to_owned);
    let channel = reach(connection, cluster, member).await?;
    let contents = quorate_restore::save(channel, &path, consistency).await?;
    warn(&contents.warnings);
    Ok(print(&format!("{}: {contents}\n", path.display()))?)
}

/// # Errors
/// Fails if the file is not a backup, no member is reachable, or `options` do not permit the restore into this cluster.
pub async fn restore(
    connection: &Connection,
    cluster: &str,
    (file, skip_hash_check): (&Path, bool),
    options: RestoreOptions,
) -> Result<()> {
    let backup = BackupFile::open(file, skip_hash_check).with_context(|| file.display().to_string())?;
    let channel = reach(connection, cluster, None).await?;
    let show_progress = |written, all| note(&format!("{written} of {} sent", counted_as(all, "key is", "keys are")));
    let label = backup.label(file.display().to_string());
    let restored = quorate_restore::restore(channel, &backup, &label, options, show_progress).await?;
    warn(&restored.warnings);
    Ok(print(&format!("{cluster}: {restored}\n"))?)
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {}", quorate_api::printable(warning))));
}
