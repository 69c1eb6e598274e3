//! The libFuzzer program. libFuzzer parses the command line itself, so `cargo xtask fuzz` controls the program through
//! environment variables.
//!
//! | `QUORATE_FUZZ_ACTION` | Effect |
//! |---|---|
//! | not set | fuzz the target that `QUORATE_FUZZ_TARGET` names |
//! | `list` | print the names of the targets |
//! | `seeds` | add the generated seeds to every archive in the directory `QUORATE_FUZZ_CORPUS` |
//! | `unpack`, `pack` | copy the target's archive to or from the directory in the first argument |
#![no_main]

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::targets::{TARGETS, Target};
use quorate_fuzz::{corpus, seeds};

static CHOSEN: OnceLock<&'static Target> = OnceLock::new();

fn target() -> Result<&'static Target> {
    let name = std::env::var("QUORATE_FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.iter().find(|target| target.name == name);
    found.with_context(|| format!("QUORATE_FUZZ_TARGET {name:?} is not a target: QUORATE_FUZZ_ACTION=list prints them"))
}

fn archive_of(target: &str) -> Result<PathBuf> {
    let dir = std::env::var_os("QUORATE_FUZZ_CORPUS")
        .context("set QUORATE_FUZZ_CORPUS to the directory of corpus archives")?;
    Ok(corpus::archive_of(dir.as_ref(), target))
}

fn act(action: &str) -> Result<()> {
    let dir = || std::env::args_os().nth(1).map(PathBuf::from).context("pass a directory as the first argument");
    match action {
        "list" => TARGETS.iter().for_each(|target| println!("{}", target.name)),
        "seeds" => {
            for (name, seeds) in seeds::by_target() {
                let archive = archive_of(name)?;
                corpus::write(&archive, &corpus::read(&archive)?.into_iter().chain(seeds).collect())?;
            }
        }
        "unpack" => corpus::unpack(&archive_of(target()?.name)?, &dir()?)?,
        "pack" => corpus::pack(&archive_of(target()?.name)?, &dir()?)?,
        _ => bail!("QUORATE_FUZZ_ACTION is {action:?}: use list, seeds, unpack or pack"),
    }
    Ok(())
}

/// Runs the command that the environment selects. Returns only if the command is to fuzz a target; other commands exit
/// the process.
fn start() {
    let started = match std::env::var("QUORATE_FUZZ_ACTION") {
        Ok(action) => act(&action).map(|()| std::process::exit(0)),
        Err(_) => target().map(|target| *CHOSEN.get_or_init(|| target)),
    };
    if let Err(error) = started {
        eprintln!("quorate-fuzz: {error:#}");
        std::process::exit(2);
    }
}

fuzz_target!(init: start(), |data: &[u8]| {
    (CHOSEN.get().expect("the fuzz target is chosen before the first input is run").run)(data);
});
