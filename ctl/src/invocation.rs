//! The state that all commands share.

use anyhow::Result;
use quorate_client::Client;
use quorate_process::printable_line;
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::{ConnectionArgs, OutputFormat};

pub(crate) struct Invocation {
    pub connection: ConnectionArgs,
    pub format: OutputFormat,
    client: OnceCell<Client>,
}

impl Invocation {
    pub fn new(connection: ConnectionArgs, format: OutputFormat) -> Invocation {
        Invocation { connection, format, client: OnceCell::new() }
    }

    /// Connects on first use, so that commands can validate their arguments first.
    pub async fn client(&self) -> Result<&Client> {
        self.client.get_or_try_init(|| Box::pin(self.connection.client())).await
    }

    /// Prints a result, with each item escaped to one line. The JSON form includes the session token, if there is one.
    pub fn print(&self, lines: impl IntoIterator<Item = impl AsRef<[u8]>>, json: Value) -> Result<()> {
        self.format.print_lines(lines.into_iter().map(printable_line), &self.with_session(json))
    }

    /// Like [`Invocation::print`], for keys and values. See [`OutputFormat::print_data`].
    pub fn print_data(&self, lines: impl IntoIterator<Item = impl AsRef<[u8]>>, json: Value) -> Result<()> {
        self.format.print_data(lines, &self.with_session(json))
    }

    fn with_session(&self, mut json: Value) -> Value {
        if let Some(token) = self.client.get().and_then(Client::session_token) {
            json["session"] = token.to_string().into();
        }
        json
    }

    pub async fn close(self) {
        if let Some(client) = self.client.into_inner() {
            client.close().await;
        }
    }
}
