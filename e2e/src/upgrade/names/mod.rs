//! Records and checks the list of a release's public names, such as flags, metrics and API fields. Every later build
//! must still have all of these names.

mod proto;
mod running;
mod source;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;

use super::{EarlierRelease, read};

type PublicNames = BTreeSet<String>;

#[derive(Args, Debug)]
pub struct PublicNamesArgs {
    /// A file with the recorded public names of a release; repeat the flag to check several files
    #[arg(long, required = true)]
    list: Vec<PathBuf>,
    /// Source tree of the programs
    #[arg(long)]
    source: PathBuf,
    /// Directory with the programs
    #[arg(long)]
    programs: PathBuf,
    /// Empty directory for data and logs
    #[arg(long)]
    work: PathBuf,
    /// Write the list instead of checking it; RELEASE is the release that the programs belong to
    #[arg(long, value_name = "RELEASE")]
    record: Option<EarlierRelease>,
}

pub async fn run(args: PublicNamesArgs) -> Result<()> {
    let mut names = source::names(&args.source)?;
    names.extend(running::command_lines(&args.programs, &running::PROGRAMS).await?);
    names.extend(running::audit_flags(&args.programs).await?);
    names.extend(running::served(&args.programs, args.work, &source::route_candidates(&args.source)?).await?);
    if args.record != Some(EarlierRelease::V0_1) {
        names.extend(running::command_lines(&args.programs, &running::PROGRAMS_SINCE_0_3).await?);
    }
    for list in &args.list {
        if args.record.is_some() {
            std::fs::write(list, names.iter().map(|name| format!("{name}\n")).collect::<String>())?;
        } else {
            check(list, &names)?;
        }
    }
    Ok(())
}

fn check(list: &Path, names: &PublicNames) -> Result<()> {
    let recorded = read(list)?;
    let missing: Vec<&str> = recorded.lines().filter(|name| !names.contains(*name)).collect();
    ensure!(
        missing.is_empty(),
        "public names from an earlier release are missing; restore them or add aliases:\n{}",
        missing.join("\n")
    );
    println!("{}: all {} names are present", list.display(), recorded.lines().count());
    Ok(())
}
