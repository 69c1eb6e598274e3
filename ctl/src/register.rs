//! The `register` commands, which read and write quorum registers.

use std::ffi::OsString;

use anyhow::Result;
use clap::Subcommand;
use serde_json::json;

use crate::invocation::Invocation;
use crate::options::value_or_stdin;
use crate::output::{base64, hex};

#[derive(Subcommand, Debug)]
pub(crate) enum RegisterCommand {
    /// Print a register's value, or nothing if it was never written
    #[command(visible_alias = "read")]
    Get {
        #[arg(value_name = "KEY")]
        name: OsString,
    },
    /// Write a register. Fencing tokens do not apply, and a write whose outcome is unknown is not retried
    #[command(visible_alias = "write")]
    Put {
        #[arg(value_name = "KEY")]
        name: OsString,
        /// [default: standard input, unchanged]
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
    },
}

impl RegisterCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        match self {
            RegisterCommand::Get { name } => {
                let value = invocation.client().await?.read_register(name.as_encoded_bytes()).await?;
                invocation.print_data(&value, json!({"value": value.as_ref().map(base64)}))
            }
            RegisterCommand::Put { name, value } => {
                let value = value_or_stdin(value)?;
                let written = invocation.client().await?.write_register(name.as_encoded_bytes(), value).await?;
                invocation.print(["OK"], json!({"held_by": written.held_by.iter().map(hex).collect::<Vec<_>>()}))
            }
        }
    }
}
