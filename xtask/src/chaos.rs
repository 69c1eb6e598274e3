//! `cargo xtask chaos`: fault injection on real processes.
//!
//! Everything runs in new PID, network and mount namespaces. Ports therefore cannot collide with other programs, and
//! anything that a failed run leaves behind (members, mounts, network namespaces, firewall rules) disappears when the
//! run's last process exits.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};
use clap::Args;

use crate::suite::PROGRAMS;
use crate::{cmd, tools};

/// The system tools that inject the faults, with their Debian packages.
pub const SYSTEM_TOOLS: [(&str, &str); 10] = [
    ("unshare", "util-linux"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("strace", "strace"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs"),
    ("mkfs.btrfs", "btrfs-progs"),
    ("mount", "mount"),
    ("perl", "perl-base"),
    ("bash", "bash"),
];

#[derive(Args, Debug)]
pub struct ChaosCommandArgs {
    /// kill, stop, net, power, fsync, full, flip, transactions (all if none), and flags of `quorate-e2e chaos`:
    /// --rounds N, --class TEXT, --seed N, --keep, --node PATH (instead of building one)
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

pub fn chaos(args: &ChaosCommandArgs) -> Result<()> {
    let programs = cmd::build_programs(&PROGRAMS)?;
    let mut command = isolated(&programs.e2e())?;
    command.arg("chaos");
    if !args.args.iter().any(|flag| flag == "--node" || flag.starts_with("--node=")) {
        command.arg("--node").arg(programs.node());
    }
    cmd::run(command.args(&args.args))
}

/// Builds a command that runs a program in new namespaces, with the loopback interface up.
pub fn isolated(program: &Path) -> Result<Command> {
    tools::apt(&SYSTEM_TOOLS)?;
    if !tools::is_root() {
        bail!("fault injection for processes, disks and networks needs root: run `sudo -E cargo xtask …`");
    }
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c"]);
    // Keep the shell as PID 1, rather than the test driver, because PID 1 ignores Ctrl-C and the driver must receive
    // that signal. Also mount a new tmpfs on /run/netns, where network namespace names are stored, to hide the names
    // from earlier runs.
    let prepare = "mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns && ip link set lo up";
    command.arg(format!("{prepare} && \"$0\" \"$@\"; exit $?")).arg(program);
    Ok(command)
}
