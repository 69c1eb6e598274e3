//! An application that is configured only by a mounted Secret. It writes under a lock, watches its writes, and counts
//! every error.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use quorate_client::{Client, ClientConfig};
use serde_json::json;

#[derive(Args, Debug)]
pub struct ApplicationArgs {
    #[arg(long)]
    secret_dir: PathBuf,
    /// Prefix of the key and the lock
    #[arg(long)]
    prefix: String,
}

/// Runs until the process is killed, and prints one line of JSON after each write attempt.
pub async fn run(args: ApplicationArgs) -> Result<()> {
    let connect = async || Ok(Client::connect(ClientConfig::from_secret(&args.secret_dir)).await?);
    let client = crate::poll::until("the cluster", Duration::from_secs(60), Duration::from_secs(1), connect).await?;
    let key = format!("{}counter", args.prefix);
    let lock = client.lock(format!("{}lock", args.prefix), Duration::from_secs(30)).await?;
    let fenced = client.with_fence(lock.fence());
    let mut watcher = client.watch(key.as_str()).await?;
    let (mut progress, mut errors, mut first_error) = (0u64, 0u64, None);
    loop {
        let round = async {
            fenced.put(&key, progress.to_string()).await?;
            let event = watcher.next().await?;
            ensure!(event.kv.is_some_and(|kv| kv.value == progress.to_string()), "the watch lost or repeated an event");
            Ok(())
        };
        match round.await {
            Ok(()) => progress += 1,
            Err(error) => {
                errors += 1;
                first_error.get_or_insert(format!("{error:#}"));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        // Report which version of the Secret is mounted. The kubelet points the `..data` link at a new directory for
        // each version.
        let mounted = std::fs::read_link(args.secret_dir.join("..data")).ok();
        println!("{}", json!({"progress": progress, "errors": errors, "firstError": first_error, "mounted": mounted}));
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}
