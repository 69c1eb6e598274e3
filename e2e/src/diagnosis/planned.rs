//! Operations without a fault, during which no finding may advise a repair.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::oracle::{HEALTH_LIMIT, KnownFault, PrintedStatus};
use super::run::DiagnosisRun;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlannedEpisode {
    StaggeredStart,
    RollingRestart,
    Replacement,
    LeaderTransfer,
    NewDistance,
    /// Not planned, but the members must end it without a repair.
    StalledConnections,
}

use PlannedEpisode::*;

pub const EPISODES: [PlannedEpisode; 6] =
    [StaggeredStart, RollingRestart, Replacement, LeaderTransfer, NewDistance, StalledConnections];

impl DiagnosisRun {
    pub async fn perform(&mut self, episode: PlannedEpisode) -> Result<()> {
        let size = self.setup.size;
        let chosen = self.rng.usize(..size) + if episode == StaggeredStart { 0 } else { self.form_cluster().await? };
        let order = (chosen..chosen + size).map(|at| at % size);
        match episode {
            StaggeredStart => {
                for at in order {
                    self.start(at, &[])?;
                    self.watch(2..8).await?;
                }
            }
            RollingRestart => {
                for at in order {
                    self.stop(at).await?;
                    self.watch(0..6).await?;
                    self.start(at, &[])?;
                    self.await_health(PrintedStatus::check_no_repair).await?;
                }
            }
            Replacement => self.replace(chosen % size).await?,
            LeaderTransfer => {
                for at in order {
                    self.watch_command(&format!("move-leader m{at}")).await?;
                    self.watch(1..4).await?;
                }
            }
            NewDistance => {
                // The members first measure the old distance.
                self.watch(5..8).await?;
                let (at, delay_ms) = (chosen % size, self.rng.u64(20..120));
                self.note(&format!("delay the links of m{at} by {delay_ms} ms"));
                self.rig.relays.set_delay(at, Duration::from_millis(delay_ms));
                self.watch(20..25).await?;
            }
            StalledConnections => {
                for at in order.take(self.rng.usize(1..=size)) {
                    self.note(&format!("stall the connections to m{at}"));
                    self.rig.relays.stall(at);
                }
                self.watch(10..15).await?;
            }
        }
        self.await_health(PrintedStatus::check_no_repair).await
    }

    /// Checks the status a random number of times.
    async fn watch(&mut self, polls: std::ops::Range<usize>) -> Result<()> {
        for _ in 0..self.rng.usize(polls) {
            let via = self.running()[0];
            // A member that is starting may not answer yet.
            self.observe(via).await.map_or(Ok(()), |status| status.check_no_repair())?;
        }
        Ok(())
    }

    /// Repeats a command until it succeeds, and checks the status while it runs.
    async fn watch_command(&mut self, command: &str) -> Result<String> {
        let end = Instant::now() + HEALTH_LIMIT;
        loop {
            let via = self.running()[0];
            let connection = self.connection(via);
            let (output, status) = tokio::join!(self.command(command), PrintedStatus::read(&connection, &[]));
            status.map_or(Ok(()), |status| status.check_no_repair())?;
            if output.is_ok() || Instant::now() > end {
                return output;
            }
            self.watch(1..2).await?;
        }
    }

    async fn stop(&mut self, at: usize) -> Result<()> {
        self.note(&format!("stop m{at}"));
        self.rig.members[at].signal(Signal::TERM)?;
        // This keeps the member from being asked.
        self.faults = vec![KnownFault::Down(at)];
        let end = Instant::now() + HEALTH_LIMIT;
        while self.rig.members[at].try_ended()?.is_none() {
            ensure!(Instant::now() < end, "m{at} does not stop");
            self.watch(1..2).await?;
        }
        self.faults.clear();
        Ok(())
    }

    async fn replace(&mut self, at: usize) -> Result<()> {
        let (is_learner, keeps_address) = (self.rng.bool(), self.rng.bool());
        self.stop(at).await?;
        self.watch_command(&format!("member remove m{at}")).await?;
        self.watch(0..3).await?;
        if !keeps_address {
            self.rig.change_address(at).await?;
        }
        let role = if is_learner { " --learner" } else { "" };
        let flags = self
            .watch_command(&format!("member add m{at} --peer-urls {}{role}", self.rig.members[at].peer_url))
            .await?;
        self.watch(1..7).await?;
        self.start_successor(at, &flags)?;
        self.watch(5..8).await?;
        if is_learner {
            self.watch_command(&format!("member promote m{at}")).await?;
        }
        Ok(())
    }
}
