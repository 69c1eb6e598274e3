//! The `watch` command, which prints changes as they happen.

use anyhow::Result;
use clap::Args;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use serde_json::json;

use crate::invocation::Invocation;
use crate::options::KeyArgs;
use crate::output::kv_json;

#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    keys: KeyArgs,
    /// Start at this revision [default: the next revision]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(0..))]
    rev: Option<i64>,
    /// Also print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Exit after this many changes
    #[arg(long)]
    count: Option<u64>,
}

impl WatchArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let (start_revision, prev_kv) = (self.rev.unwrap_or_default(), self.prev_kv);
        let request = WatchCreateRequest { start_revision, prev_kv, ..self.keys.keys().into() };
        let mut watcher = invocation.client().await?.watch_with(request).await?;
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let event = watcher.next().await?;
            let kind = event.r#type().as_str_name();
            let json = json!({"type": kind, "kv": event.kv.as_ref().map(kv_json), "prev_kv": event.prev_kv.as_ref().map(kv_json)});
            let pairs = event.prev_kv.iter().chain(&event.kv).flat_map(|kv| [&kv.key[..], &kv.value[..]]);
            invocation.print_data(std::iter::once(kind.as_bytes()).chain(pairs), json)?;
        }
        Ok(())
    }
}
