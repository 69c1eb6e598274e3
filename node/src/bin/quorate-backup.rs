//! Saves, checks and restores backups, and inspects the data directories of stopped members.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use quorate_backup::{BackupFile, Contents, RestoreOptions, directory, restore};
use quorate_node::dial::{self, TlsFiles};
use quorate_node::recovery::survivor::Survivor;
use serde_json::{Value, json};

const HELP: &str = "\
Examples:
  quorate-backup save orders.db
  quorate-backup save /backups --keep 7
  quorate-backup save --data-dir /var/lib/quorate orders.db
  quorate-backup check orders.db
  quorate-backup --endpoints http://10.0.2.1:2379 restore orders.db

A backup is an etcd snapshot that also holds settings, registers and open transactions. `etcdctl snapshot save` writes
the same file, `etcdutl` reads it, and `restore` accepts snapshots of etcd. Older versions of keys are not restored.";

/// Bounds the output of `inspect`, so that it fits into a container's termination message of 4,096 bytes.
const SUMMARY_WARNINGS_BYTES: usize = 1_500;

/// Saves and restores the keys of a cluster.
#[derive(Parser, Debug)]
#[command(name = "quorate-backup", version, after_help = HELP)]
struct BackupArgs {
    /// Client URLs of members, comma separated.
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_ENDPOINTS",
        default_value = "http://127.0.0.1:2379",
        value_delimiter = ','
    )]
    endpoints: Vec<String>,
    /// CA certificates in PEM format, for https:// endpoints
    #[arg(long, global = true, env = "ETCDCTL_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate in PEM format.
    #[arg(long, global = true, env = "ETCDCTL_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of --cert.
    #[arg(long, global = true, env = "ETCDCTL_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Subcommand, Debug)]
enum BackupCommand {
    /// Write a backup. The file appears only when it is complete and verified
    Save(SaveArgs),
    /// Verify a backup and summarize it
    Check(FileArgs),
    /// Show what a stopped member's data directory, or a backup, would restore
    Inspect(InspectArgs),
    /// Install a backup in a running cluster
    Restore {
        #[command(flatten)]
        file: FileArgs,
        #[command(flatten)]
        options: RestoreOptions,
    },
}

#[derive(Args, Debug)]
struct SaveArgs {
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
struct FileArgs {
    /// The file, or a directory of backups to take the newest from
    #[arg(value_name = "FILE|DIRECTORY")]
    file: PathBuf,
    /// Accept a file without a checksum, such as member/snap/db from a data directory of etcd
    #[arg(long)]
    skip_hash_check: bool,
}

#[derive(Args, Debug)]
struct InspectArgs {
    /// A data directory, a backup file, or a directory of backups
    path: PathBuf,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Also write the output to this file
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,
}

impl FileArgs {
    fn open(&self) -> Result<(PathBuf, BackupFile)> {
        let path = directory::resolve(&self.file)?;
        let file = BackupFile::open(&path, self.skip_hash_check).with_context(|| path.display().to_string())?;
        Ok((path, file))
    }
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

fn report(path: &Path, contents: &Contents) {
    println!("{}: {contents}", path.display());
    warn(&contents.warnings);
}

async fn destination(to: &Path) -> Result<PathBuf> {
    if !to.is_dir() {
        return Ok(to.to_owned());
    }
    directory::remove_unfinished(to, |line| println!("{line}")).with_context(|| to.display().to_string())?;
    directory::reserve_next(to).await
}

async fn save(args: &BackupArgs, SaveArgs { to, keep, consistency, data_dir }: &SaveArgs) -> Result<()> {
    ensure!(keep.is_none() || to.is_dir(), "--keep: {} is no directory", to.display());
    if let Some(data_dir) = data_dir {
        let (backup, path) = (Survivor::read(data_dir)?.into_backup(), destination(to).await?);
        report(&path, &quorate_backup::write(&backup, &path)?);
        return Ok(());
    }
    let (channel, path) = (connect(args).await?, destination(to).await?);
    let contents = quorate_backup::save(channel, &path, consistency).await?;
    report(&path, &contents);
    match keep {
        Some(_) if contents.keys == 0 => println!("nothing is removed, as there is no key in it"),
        Some(keep) => directory::prune(to, &path, *keep as usize, |line| println!("{line}"))?,
        None => {}
    }
    Ok(())
}

fn backup_summary(path: &Path) -> Result<Value> {
    let (path, file) = FileArgs { file: path.to_owned(), skip_hash_check: false }.open()?;
    let living = file.living().with_context(|| path.display().to_string())?;
    ensure!(!living.is_empty(), "{}: there is no key in the file: choose another backup", path.display());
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
        "incarnation": living.source().incarnation,
        "revision": living.revision(),
        "keys": living.key_count(),
        "registers": file.extension().registers.len(),
        "warnings": warnings,
    }))
}

fn inspect(InspectArgs { path, json, output_file }: &InspectArgs) -> Result<()> {
    let summary = if Survivor::is_at(path) { Survivor::read(path)?.summary() } else { backup_summary(path)? };
    let line = |(name, value): (&String, &Value)| format!("{name}: {value}");
    let lines: Vec<String> = summary.as_object().into_iter().flatten().map(line).collect();
    let text = if *json { summary.to_string() } else { lines.join("\n") };
    println!("{text}");
    let Some(file) = output_file else { return Ok(()) };
    std::fs::write(file, text).with_context(|| format!("--output-file {}", file.display()))
}

async fn connect(args: &BackupArgs) -> Result<tonic::transport::Channel> {
    dial::connect(&args.endpoints, TlsFiles::new([&args.cacert, &args.cert, &args.key])).await
}

async fn run(args: &BackupArgs) -> Result<()> {
    match &args.command {
        BackupCommand::Save(options) => save(args, options).await,
        BackupCommand::Inspect(options) => inspect(options),
        BackupCommand::Check(file) => {
            let (path, backup) = file.open()?;
            let contents = Contents::of(&backup).with_context(|| path.display().to_string())?;
            report(&path, &contents);
            Ok(())
        }
        BackupCommand::Restore { file, options } => {
            let (path, backup) = file.open()?;
            let tell = |written, all| eprintln!("{written} of {all} keys are sent");
            let restored = restore(connect(args).await?, &backup, *options, tell).await?;
            println!("{}: {} keys are restored, at revision {}", path.display(), restored.keys, restored.revision);
            warn(&restored.warnings);
            Ok(())
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    quorate_process::prepare();
    match run(&BackupArgs::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorate-backup: {error:#}");
            ExitCode::FAILURE
        }
    }
}
