//! Runs an archiver or a replica's follower, and samples the lag that it reports.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_testbed::{LOOPBACK, OwnedProcess, free_port};
use serde_json::Value;

use super::setup::{number, wait_for};

pub struct LagReporter {
    _process: OwnedProcess,
    address: String,
    is_healthy: fn(&Value) -> bool,
}

impl LagReporter {
    /// Starts the process and waits until its status is ready. After that, an unhealthy status is an error.
    pub async fn start(
        command: &mut Command,
        is_ready: fn(&Value) -> bool,
        is_healthy: fn(&Value) -> bool,
    ) -> Result<LagReporter> {
        let address = format!("{LOOPBACK}:{}", free_port());
        let process = OwnedProcess::spawn(command.args(["--listen-status", &address]))?;
        let reporter = LagReporter { _process: process, address, is_healthy };
        wait_for("the process to catch up", async || {
            let status = reporter.status()?;
            ensure!(is_ready(&status), "its status is {status}");
            Ok(())
        })
        .await?;
        Ok(reporter)
    }

    fn status(&self) -> Result<Value> {
        let (mut socket, mut response) = (TcpStream::connect(&self.address)?, String::new());
        socket.write_all(b"GET /status HTTP/1.0\r\n\r\n")?;
        socket.read_to_string(&mut response)?;
        let status = serde_json::from_str(response.split_once("\r\n\r\n").context("no status")?.1)?;
        ensure!((self.is_healthy)(&status), "the process reports a problem: {status}");
        Ok(status)
    }

    /// Samples the lag at `interval`, and returns its largest value during `period` in seconds.
    pub async fn largest_lag(&self, period: Duration, interval: Duration) -> Result<f64> {
        let (started, mut lag) = (Instant::now(), 0.0);
        while started.elapsed() < period {
            tokio::time::sleep(interval).await;
            lag = number(&self.status()?, "lagSeconds")?.max(lag);
        }
        Ok(lag)
    }
}
