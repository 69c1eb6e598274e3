//! The command-line client. Through a link named `quorate-backup` or `quorate-audit`, it is that program.

use std::path::PathBuf;

fn main() -> std::process::ExitCode {
    let invoked = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match invoked.file_name().and_then(|name| name.to_str()) {
        Some("quorate-backup") => quorate_ctl::backup_main(),
        Some("quorate-audit") => quorate_ctl::audit_main(),
        _ => quorate_ctl::ctl_main(),
    }
}
