//! Reads passwords without showing them.

use std::io::{IsTerminal, Write, stderr, stdin};

use anyhow::{Context, Result, ensure};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::usage::UsageError;

const CTRL_C: u8 = 3;

fn read_line() -> Result<String> {
    let mut line = String::new();
    stdin().read_line(&mut line).context("cannot read the password")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Asks for a password on the terminal, which must be the standard input.
pub(crate) fn prompt(text: &str) -> Result<String> {
    let saved = tcgetattr(stdin())?;
    let mut hidden = saved.clone();
    // Ctrl-C ends the line instead of the process, so that the terminal is always restored.
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
    tcsetattr(stdin(), OptionalActions::Now, &hidden)?;
    let _ = write!(stderr(), "{text}: ");
    let mut typed = [0; 4_096];
    let read = rustix::io::read(stdin(), &mut typed);
    tcsetattr(stdin(), OptionalActions::Now, &saved)?;
    let _ = writeln!(stderr());
    let line = typed[..read?].strip_suffix(b"\n").context("no password was entered")?;
    String::from_utf8(line.to_vec()).context("the password is not valid UTF-8")
}

/// Reads a new password: twice from a terminal, and otherwise as one line of standard input.
pub(crate) fn choose(user: &str) -> Result<String> {
    let password = if stdin().is_terminal() {
        let first = prompt(&format!("New password of {user}"))?;
        ensure!(prompt("Repeat it")? == first, UsageError::new("the passwords differ; nothing was changed"));
        first
    } else {
        read_line()?
    };
    ensure!(!password.is_empty(), UsageError::new("the password is empty: type it, or pass it on standard input"));
    Ok(password)
}
