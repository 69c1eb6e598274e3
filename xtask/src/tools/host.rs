//! Changes to the machine outside `target/` and the cache: Debian packages and commands that run as root.
//!
//! Such a change needs the user's consent, which is the flag `--install` or an answer at the terminal. Removing what
//! xtask has created needs none.

use std::io::{IsTerminal, Write};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail, ensure};

use super::run::{Run, step};
use super::{found, lock};

/// The time limit of apt-get. It allows for installing Debian packages from a nearby mirror. A longer installation is
/// assumed to hang.
const APT_LIMIT_SECONDS: u64 = 10 * 60;

/// The user's decision for this run, or `None` if the user has not been asked.
static CONSENT: Mutex<Option<bool>> = Mutex::new(None);

/// Records that the user has passed `--install`.
pub fn grant_consent() {
    *CONSENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(true);
}

pub fn has_consent() -> bool {
    *CONSENT.lock().unwrap_or_else(PoisonError::into_inner) == Some(true)
}

/// Returns whether xtask may make a change such as "install curl". Asks at most once, and only at a terminal.
pub fn ask_consent(change: &str) -> bool {
    *CONSENT.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
        let (input, mut output, mut answer) = (std::io::stdin(), std::io::stderr(), String::new());
        input.is_terminal()
            && output.is_terminal()
            && write!(output, "xtask needs root to {change}.\nAllow this, as --install does? [y/N] ").is_ok()
            && input.read_line(&mut answer).is_ok()
            && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
    })
}

pub fn require_consent(change: &str) -> Result<()> {
    ensure!(ask_consent(change), "xtask needs root to {change}; pass --install to allow it");
    Ok(())
}

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A command that runs as root: directly if the user is root, and otherwise through non-interactive sudo.
pub fn as_root(program: &str, purpose: impl Into<String>) -> Run {
    if is_root() { Run::new(program, purpose) } else { Run::new("sudo", purpose).arg("-n").arg(program) }
}

/// Returns the Debian packages of the listed programs that are missing.
pub fn missing_packages<'a>(wanted: &[(&str, &'a str)]) -> Vec<&'a str> {
    let missing = wanted.iter().filter(|(program, _)| found(program).is_none());
    missing.flat_map(|(_, packages)| packages.split(' ')).collect()
}

/// Installs the Debian packages of each listed program that is missing.
pub fn apt(wanted: &[(&str, &str)]) -> Result<()> {
    let _lock = lock("apt")?;
    let packages = missing_packages(wanted);
    if packages.is_empty() {
        return Ok(());
    }
    let list = packages.join(" ");
    if found("apt-get").is_none() {
        bail!(
            "missing on this machine: {list} (Debian package names); apt-get is not available, so install them manually"
        );
    }
    if !is_root() && found("sudo").is_none() {
        bail!("missing on this machine: {list}; neither root nor sudo: run `apt-get install {list}` as root");
    }
    require_consent(&format!("install the packages {list}"))?;
    step("tools", &format!("apt-get install {list}"), || {
        // Always update the package index. Even a day-old index can name files that no longer exist, and an update
        // takes only seconds.
        as_root("apt-get", "apt-get update").args(["update", "-q"]).limit(APT_LIMIT_SECONDS).run()?;
        as_root("env", format!("apt-get install {list}"))
            .args(["DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "-q", "--no-install-recommends"])
            .args(&packages)
            .limit(APT_LIMIT_SECONDS)
            .run()
    })
}
