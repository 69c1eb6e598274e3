//! `backup save`, `check` and `inspect`: backup files and the data directories of stopped members.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_backup::{BackupFile, Contents, directory};
use quorate_datadir::survivor::Survivor;
use serde_json::{Value, json};

use super::job::warn;
use crate::{ConnectionArgs, OutputFormat};

/// Bounds the output of `inspect`, so that it fits into a container's termination message of 4,096 bytes.
const SUMMARY_WARNINGS_BYTES: usize = 1_500;

#[derive(Args, Debug)]
pub struct SaveArgs {
    /// The file, or a directory in which the file is named by the time
    #[arg(value_name = "FILE|DIRECTORY")]
    to: PathBuf,
    /// In a directory: keep this many backups of this cluster, and remove its older ones
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// `linearizable` includes every acknowledged write and needs a quorum. `eventual` falls back to everything that the
    /// member has in its log
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: String,
    /// Read the data directory of a stopped member instead of connecting to a cluster
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["consistency", "keep"])]
    data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct FileArgs {
    /// The file, or a directory of backups to take the newest from
    #[arg(value_name = "FILE|DIRECTORY")]
    file: PathBuf,
    /// Accept a file without a checksum, such as member/snap/db from a data directory of etcd
    #[arg(long)]
    skip_hash_check: bool,
}

#[derive(Args, Debug)]
pub struct InspectArgs {
    /// A data directory, a backup file, or a directory of backups
    path: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Also write the output to this file
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,
}

impl SaveArgs {
    pub async fn save(&self, connection: &ConnectionArgs, format: OutputFormat) -> Result<()> {
        let SaveArgs { to, keep, consistency, data_dir } = self;
        ensure!(keep.is_none() || to.is_dir(), "--keep: {} is no directory", to.display());
        if let Some(data_dir) = data_dir {
            let (backup, path) = (Survivor::read(data_dir)?.into_backup(), destination(to, format).await?);
            return report(&path, &quorate_backup::write(&backup, &path)?, format);
        }
        let (connection, path) = (connection.connect().await?, destination(to, format).await?);
        let contents = super::save(connection, &path, consistency).await?;
        report(&path, &contents, format)?;
        match keep {
            Some(_) if contents.keys == 0 => remark("nothing is removed, as there is no key in it", format),
            Some(keep) => directory::prune(to, &path, *keep as usize, |line| remark(&line, format))?,
            None => {}
        }
        Ok(())
    }
}

impl FileArgs {
    pub fn check(&self, format: OutputFormat) -> Result<()> {
        let (path, backup) = open(&self.file, self.skip_hash_check)?;
        report(&path, &Contents::of(&backup).with_context(|| path.display().to_string())?, format)
    }
}

impl InspectArgs {
    pub fn inspect(&self, format: OutputFormat) -> Result<()> {
        let InspectArgs { path, json, output_file } = self;
        let format = if *json { OutputFormat::Json } else { format };
        let summary = if Survivor::is_at(path) { Survivor::read(path)?.summary() } else { backup_summary(path)? };
        let line = |(name, value): (&String, &Value)| format!("{name}: {value}");
        let lines: Vec<String> = summary.as_object().into_iter().flatten().map(line).collect();
        let text = if matches!(format, OutputFormat::Json) { summary.to_string() } else { lines.join("\n") };
        println!("{text}");
        let Some(file) = output_file else { return Ok(()) };
        std::fs::write(file, text).with_context(|| format!("--output-file {}", file.display()))
    }
}

/// Opens a file, or the newest one in a directory.
pub fn open(path: &Path, skip_hash_check: bool) -> Result<(PathBuf, BackupFile)> {
    let path = directory::resolve(path)?;
    let file = BackupFile::open(&path, skip_hash_check).with_context(|| path.display().to_string())?;
    Ok((path, file))
}

fn report(path: &Path, contents: &Contents, format: OutputFormat) -> Result<()> {
    let (path, Contents { keys, revision, key_hash, warnings, .. }) = (path.display().to_string(), contents);
    let json = json!({"path": path, "keys": keys, "revision": revision, "keyHash": key_hash.to_string(), "warnings": warnings});
    format.print(format!("{path}: {contents}"), &json)?;
    warn(warnings);
    Ok(())
}

fn remark(line: &str, format: OutputFormat) {
    if matches!(format, OutputFormat::Json) { eprintln!("{line}") } else { println!("{line}") }
}

async fn destination(to: &Path, format: OutputFormat) -> Result<PathBuf> {
    if !to.is_dir() {
        return Ok(to.to_owned());
    }
    directory::remove_unfinished(to, |line| remark(&line, format)).with_context(|| to.display().to_string())?;
    directory::reserve_next(to).await
}

/// `None` for a snapshot of etcd or of release 0.1.
pub fn cluster_version(file: &BackupFile) -> Option<String> {
    file.extension().origin.as_ref().map(|origin| format!("{}.{}", origin.major, origin.minor))
}

fn backup_summary(path: &Path) -> Result<Value> {
    let (path, file) = open(path, false)?;
    let living = file.living().with_context(|| path.display().to_string())?;
    ensure!(
        !living.is_empty() || !file.auth().is_empty(),
        "{}: there is no key in the file: choose another backup",
        path.display()
    );
    let (mut warnings, mut bytes) = (file.warnings(), 0);
    warnings.retain(|warning| {
        bytes += warning.len();
        bytes <= SUMMARY_WARNINGS_BYTES
    });
    if bytes > SUMMARY_WARNINGS_BYTES {
        warnings.push("there are more warnings: run `quorate-backup check` to see all".to_owned());
    }
    Ok(json!({
        "path": path.display().to_string(),
        "cluster_version": cluster_version(&file),
        "incarnation": living.source().incarnation,
        "revision": living.revision(),
        "keys": living.key_count(),
        "registers": file.extension().registers.len(),
        "warnings": warnings,
    }))
}
