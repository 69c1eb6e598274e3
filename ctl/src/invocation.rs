//! The state that all commands share.

use anyhow::Result;
use quorate_client::Client;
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

    /// Prints a result. The JSON form includes the session token, if there is one.
    pub fn print(&self, lines: impl IntoIterator<Item = impl AsRef<[u8]>>, mut json: Value) -> Result<()> {
        if let Some(token) = self.client.get().and_then(Client::session_token) {
            json["session"] = token.to_string().into();
        }
        self.format.print_lines(lines, &json)
    }

    pub async fn close(self) {
        if let Some(client) = self.client.into_inner() {
            client.close().await;
        }
    }
}
