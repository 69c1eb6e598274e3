//! The `du` and `top` commands, which show the sources of a cluster's storage use and request load.

mod du;
mod kubernetes;
mod table;
mod top;

use anyhow::Result;
use quorate_client::Reason;
use quorate_process::note;
use serde_json::Value;

use crate::invocation::Invocation;

pub use du::DuArgs;
pub use top::TopArgs;

/// The output of a command. The notes are written to standard error, for both text and JSON output.
#[derive(Debug)]
struct Printout {
    lines: Vec<String>,
    json: Value,
    notes: Vec<String>,
}

impl Printout {
    fn print(self, invocation: &Invocation) -> Result<()> {
        invocation.format.print_lines(self.lines, &self.json)?;
        self.notes.iter().for_each(|text| note(text));
        Ok(())
    }
}

fn explain(error: quorate_client::Error) -> anyhow::Error {
    if error.reason() == Reason::Unsupported {
        return anyhow::Error::new(error)
            .context("this endpoint does not report usage: set --endpoints to a Quorate member");
    }
    error.into()
}
