//! Detects, before anything is built, the missing prerequisites that a test run cannot install itself.

use std::process::Command;

use anyhow::{Result, ensure};

use super::parts::Needs;
use crate::baseline::BASELINES;
use crate::{build, cmd, console, kind, tools};

/// The minimum Go version. Go 1.21 and later automatically download a newer toolchain if a module requires one.
const GO_MIN: (u32, u32) = (1, 21);
const PYTHON_MIN: (u32, u32) = (3, 11);
const NODE_MIN: (u32, u32) = (20, 0);
/// Programs that the tests expect, with their Debian packages.
const BUILD_PROGRAMS: [(&str, &str); 6] =
    [("cc", "gcc"), ("make", "make"), ("strip", "binutils"), ("tar", "tar"), ("bash", "bash"), ("git", "git")];
/// Programs that the tests install with apt-get if they are missing.
const SERVER_PROGRAMS: [(&str, &str); 5] = [
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("ssh-keygen", "openssh-client"),
    ("pg_createcluster", "postgresql"),
    ("strace", "strace"),
];

/// The tools and permissions that were found on this machine.
#[derive(Debug, Default)]
struct HostFacts {
    absent_programs: Vec<&'static str>,
    has_rustfmt: bool,
    has_clippy: bool,
    go: Option<(u32, u32)>,
    python: Option<(u32, u32)>,
    /// The version of Node.js, if npm is present too.
    node: Option<(u32, u32)>,
    has_browser: bool,
    has_history: bool,
    is_root: bool,
    can_install_packages: bool,
    has_docker_engine: bool,
}

pub fn check(needs: &[Needs]) -> Result<()> {
    let missing = missing(needs, &HostFacts::observe());
    ensure!(missing.is_empty(), "the tests cannot start on this machine:\n  - {}", missing.join("\n  - "));
    Ok(())
}

pub fn install_servers() -> Result<()> {
    tools::apt(&SERVER_PROGRAMS)
}

impl HostFacts {
    fn observe() -> HostFacts {
        let output = |program: &str, args: &[&str]| cmd::output(Command::new(program).args(args)).ok();
        let is_root = tools::is_root();
        let programs = BUILD_PROGRAMS.iter().chain(&SERVER_PROGRAMS).map(|(program, _)| *program);
        HostFacts {
            absent_programs: programs.filter(|program| tools::found(program).is_none()).collect(),
            has_rustfmt: cmd::output(cmd::cargo().args(["fmt", "--version"])).is_ok(),
            has_clippy: build::clippy_driver().is_ok_and(|driver| cmd::output(Command::new(driver).arg("-V")).is_ok()),
            go: output("go", &["version"]).as_deref().and_then(version_in),
            python: output("python3", &["--version"]).as_deref().and_then(version_in),
            node: tools::found("npm").and_then(|_| output("node", &["--version"])).as_deref().and_then(version_in),
            has_browser: console::find_browser().is_some(),
            has_history: BASELINES.iter().all(|baseline| baseline.is_in(&cmd::root())),
            is_root,
            can_install_packages: tools::found("apt-get").is_some()
                && (is_root || output("sudo", &["-n", "true"]).is_some()),
            has_docker_engine: kind::has_engine(),
        }
    }
}

/// The major and minor version in a line such as `go version go1.26.8 linux/amd64`.
fn version_in(line: &str) -> Option<(u32, u32)> {
    let mut numbers = line.split(|c: char| !c.is_ascii_digit()).filter(|number| !number.is_empty());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// One sentence for each missing prerequisite, with its remedy.
fn missing(needs: &[Needs], host: &HostFacts) -> Vec<String> {
    let mut missing = Vec::new();
    let mut require = |need, is_present: bool, message: &str| {
        if needs.contains(&need) && !is_present {
            missing.push(message.to_owned());
        }
    };
    let has = |program| !host.absent_programs.contains(&program);
    let install = |program, package| format!("`{program}` is not in PATH: install the package {package}");
    require(Needs::Rustfmt, host.has_rustfmt, "rustfmt is missing: run `rustup component add rustfmt`");
    require(Needs::Build, host.has_clippy, "Clippy is missing: run `rustup component add clippy`");
    for (program, package) in BUILD_PROGRAMS {
        require(Needs::Build, has(program), &install(program, package));
    }
    for (program, package) in SERVER_PROGRAMS {
        require(Needs::Servers, has(program) || host.can_install_packages, &install(program, package));
    }
    require(Needs::Go, host.go >= Some(GO_MIN), "Go is missing or too old: install Go 1.26 or later");
    require(
        Needs::Python,
        host.python >= Some(PYTHON_MIN),
        "python3 is missing or too old: install Python 3.11 or later",
    );
    require(Needs::Browser, host.node >= Some(NODE_MIN), console::NODE_MISSING);
    require(
        Needs::Browser,
        host.has_browser || host.can_install_packages,
        "Chromium is missing: install it or Google Chrome, or set QUORATE_BROWSER to its path",
    );
    require(
        Needs::Kind,
        host.has_docker_engine || host.can_install_packages,
        "kind needs Docker: start a Docker engine, or run on Debian as root or with passwordless sudo so that xtask can install Docker",
    );
    require(
        Needs::History,
        host.has_history,
        "the git history lacks the earlier releases: run `git fetch --unshallow`, or clone the repository",
    );
    require(Needs::Root, host.is_root, "the chaos suite needs root: run `sudo -E cargo xtask test chaos`");
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_missing_prerequisites_are_reported_together() {
        let host =
            HostFacts { absent_programs: vec!["make", "pg_createcluster"], go: Some((1, 19)), ..HostFacts::default() };
        let needs =
            [Needs::Build, Needs::Servers, Needs::Go, Needs::Python, Needs::Browser, Needs::Kind, Needs::History];
        let report = missing(&needs, &host);
        let expected =
            ["Clippy", "make", "postgresql", "Go 1.26", "Python", "Node.js", "Chromium", "Docker", "--unshallow"];
        assert!(report.iter().zip(expected).all(|(line, word)| line.contains(word)), "{report:?}");
        assert_eq!(report.len(), expected.len());
    }

    #[test]
    fn missing_tools_are_not_reported_if_they_can_be_installed_or_are_not_needed() {
        let host =
            HostFacts { absent_programs: vec!["curl", "make"], can_install_packages: true, ..HostFacts::default() };
        assert_eq!(missing(&[Needs::Servers, Needs::Kind], &host), [""; 0]);
    }

    #[test]
    fn versions_are_read_from_the_tools_own_output() {
        assert_eq!(version_in("go version go1.26.8 linux/amd64"), Some((1, 26)));
        assert_eq!(version_in("Python 3.9.2\n"), Some((3, 9)));
        assert_eq!(version_in("not found"), None);
    }
}
