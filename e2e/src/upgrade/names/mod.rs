//! The public names of a release, one per line. Every later build must still have all of them.

mod proto;
mod running;
mod source;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use super::read;

type PublicNames = BTreeSet<String>;

#[derive(Args, Debug)]
pub struct PublicNamesArgs {
    /// The recorded list
    #[arg(long)]
    list: PathBuf,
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
    #[arg(long)]
    record: bool,
}

pub async fn run(args: PublicNamesArgs) -> Result<()> {
    let mut names = source::names(&args.source)?;
    names.extend(running::command_lines(&args.programs).await?);
    names.extend(running::served(&args.programs, args.work, &source::route_candidates(&args.source)?).await?);
    if args.record {
        let lines: String = names.into_iter().map(|name| name + "\n").collect();
        return Ok(std::fs::write(&args.list, lines)?);
    }
    let recorded = read(&args.list)?;
    let missing: Vec<&str> = recorded.lines().filter(|name| !names.contains(*name)).collect();
    ensure!(missing.is_empty(), "released names are missing; restore them or add aliases:\n{}", missing.join("\n"));
    println!("{}: all {} names are present", args.list.display(), recorded.lines().count());
    Ok(())
}
