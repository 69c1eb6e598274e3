//! Supplies the members' wall clocks to the authenticator, and logs the steps of this member's clock.

use std::sync::Arc;
use std::time::Duration;

use crate::auth::Authenticator;
use crate::engine::handle::Handle;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn follow(handle: Handle, authenticator: Arc<Authenticator>) {
    loop {
        let members = handle.status().raft.newest_config.config.members.len();
        if let Some(step_us) = authenticator.observe_clocks(&handle.traffic().clock_offsets_ms(), members) {
            let direction = if step_us < 0 { "back" } else { "forward" };
            let seconds = (step_us.unsigned_abs() + 500_000) / 1_000_000;
            tracing::warn!("the wall clock stepped {direction} by {seconds}s: check this machine's time service");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
