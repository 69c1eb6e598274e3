//! Records and checks the list of a release's public names, such as flags, metrics and API fields. The next release
//! must still have all of these names, except those that are listed as removed.

mod proto;
mod running;
mod source;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;

use super::read;

type PublicNames = BTreeSet<String>;

#[derive(Args, Debug)]
pub struct PublicNamesArgs {
    /// The file with the recorded public names of the previous release
    #[arg(long)]
    list: PathBuf,
    /// A file with the names of that list that were removed deliberately
    #[arg(long, required_unless_present = "record")]
    removed: Option<PathBuf>,
    /// Source tree of the programs
    #[arg(long)]
    source: PathBuf,
    /// Directory with the programs
    #[arg(long)]
    programs: PathBuf,
    /// Empty directory for data and logs
    #[arg(long)]
    work: PathBuf,
    /// Write the list instead of checking it
    #[arg(long, conflicts_with = "removed")]
    record: bool,
}

pub async fn run(args: PublicNamesArgs) -> Result<()> {
    let mut names = source::names(&args.source)?;
    names.extend(running::command_lines(&args.programs, &running::PROGRAMS).await?);
    if args.record {
        names.extend(running::command_lines(&args.programs, &running::REMOVED_PROGRAMS).await?);
    }
    let audit_program = if args.record { "quorate-audit" } else { "quoratectl" };
    names.extend(running::audit_flags(&args.programs.join(audit_program)).await?);
    names.extend(running::served(&args.programs, args.work, &source::route_candidates(&args.source)?).await?);
    match &args.removed {
        Some(removed) => check(&args.list, removed, &names),
        None => Ok(std::fs::write(&args.list, names.iter().map(|name| format!("{name}\n")).collect::<String>())?),
    }
}

/// Checks that the recorded names that are missing from `names` are exactly those in the file `removed`.
fn check(list: &Path, removed: &Path, names: &PublicNames) -> Result<()> {
    let (recorded, listed) = (read(list)?, read(removed)?);
    let missing: BTreeSet<&str> = recorded.lines().filter(|name| !names.contains(*name)).collect();
    let listed: BTreeSet<&str> = listed.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let unlisted = Vec::from_iter(missing.difference(&listed).copied());
    ensure!(
        unlisted.is_empty(),
        "public names of the previous release are missing; restore them, or add them to {} and give the upgrade step \
         in the changelog:\n{}",
        removed.display(),
        unlisted.join("\n")
    );
    let outdated = Vec::from_iter(listed.difference(&missing).copied());
    ensure!(outdated.is_empty(), "{} lists names that were not removed:\n{}", removed.display(), outdated.join("\n"));
    println!("{}: {} names are present", list.display(), recorded.lines().count() - missing.len());
    Ok(())
}
