//! Transactions across clusters from a shell. `quoratectl tx` has the same commands, with failover and login.

use clap::Parser;

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    quorate_ctl::QuorateTx::parse().run().await
}
