//! `console`: serves the web console for the cluster at `--endpoints`. The kubectl plugin shares [`serve`] and
//! [`MemberConnections`].

mod connections;
mod endpoints;

use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_console::ConsoleSource;
use quorate_repository::RepositoryOptions;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

pub use self::connections::MemberConnections;
use self::endpoints::EndpointSource;
use crate::OutputFormat;
use crate::invocation::Invocation;

#[derive(clap::Args, Debug)]
pub(crate) struct ConsoleArgs {
    /// Port of 127.0.0.1 to listen on [default: a free port]
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    repository: RepositoryOptions,
}

impl ConsoleArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        // Report invalid flags and credentials now. An outage is not an error, because the page shows it.
        if let Err(error) = invocation.connection.connect().await
            && !error.downcast_ref().is_some_and(quorate_client::Error::is_transient)
        {
            return Err(error);
        }
        let has_repository = self.repository.repository.as_ref().is_some_and(|url| !url.is_empty());
        if has_repository {
            self.repository.open()?;
        }
        let source = EndpointSource::new(invocation.connection.config()?, has_repository.then_some(self.repository))?;
        serve(self.port, Arc::new(source), invocation.format).await
    }
}

/// Serves the console until the program is interrupted, and prints each new one-time login link.
pub async fn serve(port: Option<u16>, source: Arc<dyn ConsoleSource>, format: OutputFormat) -> Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let port = port.unwrap_or(0);
    let started = quorate_console::start(port, source).await;
    let mut links =
        started.with_context(|| format!("--port {port}: cannot listen; choose another port, or omit the flag"))?;
    let link = links.borrow_and_update().clone();
    format.print(format!("Console: {link}"), &json!({"link": link}))?;
    if format == OutputFormat::Simple {
        quorate_process::note("Each link works once, in one browser. Press Ctrl-C to stop.");
    }
    loop {
        tokio::select! {
            changed = links.changed() => changed.context("the console has stopped")?,
            _ = terminate.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
        }
        let link = links.borrow_and_update().clone();
        // Ignore write errors, so that the console keeps running if standard output was closed after the first link, as
        // `head -1` does.
        let _ = format.print(format!("The link was used. For another browser: {link}"), &json!({"link": link}));
    }
}
