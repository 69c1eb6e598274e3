//! The command-line client.

use clap::Parser;

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    quorate_ctl::Quoratectl::parse().run().await
}
