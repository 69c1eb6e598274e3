//! Kills each process at several points of a migration, in both directions.
//!
//! While writes are paused, a proxy delays and counts the chunks of data that `quoratectl` sends to Quorate. At a
//! chosen chunk, the test kills the process and only then lets the proxy forward the chunk. The request is therefore in
//! flight during the kill, and takes effect afterward.

use anyhow::{Context, Result, ensure};
use quorate_client::Client;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_proto::quorate::v1::ReplicaStatusRequest;
use quorate_proto::quorate::v1::replica_client::ReplicaClient;
use quorate_proto::quorate::v1::replica_status::Role;
use quorate_testbed::faults::Breakpoint;
use rustix::process::Signal;
use tokio::time::timeout;

use super::MigrationArgs;
use super::clients::{AddressClients, makes_progress};
use super::rig::{LoggedProcess, MigrationRig, POLL, connect};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KillVictim {
    Command,
    Guard,
    CommandAndGuard,
    Etcd,
    QuorateLeader,
}

struct KillRun {
    rig: MigrationRig,
    clients: AddressClients,
    etcd: Client,
    quorate: Client,
}

impl KillRun {
    async fn role(&self) -> Result<Role> {
        let status =
            |connection| async { ReplicaClient::new(connection).status(ReplicaStatusRequest::default()).await };
        Ok(self.quorate.call_read(status).await?.status.unwrap_or_default().role())
    }

    /// Whether the migration has paused writes and has not committed yet.
    async fn is_paused(&self, is_forward: bool) -> Result<bool> {
        if !is_forward {
            return Ok(self.role().await? == Role::Fenced);
        }
        let request = AlarmRequest { alarm: AlarmType::Corrupt.into(), ..AlarmRequest::default() };
        let alarms =
            self.etcd.call_read(|connection| async move { MaintenanceClient::new(connection).alarm(request).await });
        Ok(!alarms.await?.alarms.is_empty() && self.role().await? == Role::Replica)
    }

    async fn kill(&mut self, victim: KillVictim, command: &LoggedProcess) -> Result<()> {
        match victim {
            KillVictim::Command => command.signal(Signal::KILL),
            KillVictim::Guard => command.kill_children(),
            KillVictim::CommandAndGuard => command.kill_children().and_then(|()| command.signal(Signal::KILL)),
            KillVictim::Etcd => {
                self.rig.etcd[0].kill();
                self.rig.etcd[0].start();
                self.rig.wait_for_etcd().await
            }
            KillVictim::QuorateLeader => {
                let leader = self.rig.quorate.leader();
                self.rig.quorate.members[leader].kill();
                self.rig.quorate.members[leader].start();
                Ok(())
            }
        }
    }

    /// Runs one migration, and kills `victim` when `quoratectl` sends chunk number `piece` during the write pause.
    /// Returns false if the migration committed before that chunk.
    async fn disturbed_move(&mut self, is_forward: bool, victim: KillVictim, piece: usize) -> Result<bool> {
        let words: &[&str] = if is_forward { &[] } else { &["back"] };
        let (mut held, mut command, mut count) =
            (self.rig.to_quorate.pause_at(Breakpoint::EveryRequest), self.rig.migrate(words)?, 0);
        while count < piece && command.is_running() {
            let Ok(Some(_held)) = timeout(POLL, held.recv()).await else { continue };
            count += usize::from(self.is_paused(is_forward).await?);
            if count == piece {
                self.kill(victim, &command).await?;
            }
        }
        drop(held);
        let status = command.wait().await?;
        ensure!(
            status.success() || count == piece,
            "the command failed although no process was killed:\n{}",
            command.output()
        );
        if victim != KillVictim::CommandAndGuard {
            let progress = makes_progress(&self.clients.writer).await;
            progress.with_context(|| {
                format!("writes did not resume automatically after the process was killed:\n{}", command.output())
            })?;
        }
        self.finish_move(words, &command).await?;
        if matches!(victim, KillVictim::Etcd | KillVictim::QuorateLeader) {
            self.clients.resume_watch(&self.rig).await?;
        }
        Ok(count == piece)
    }

    async fn finish_move(&self, words: &[&str], earlier: &LoggedProcess) -> Result<()> {
        let mut again = self.rig.migrate(words)?;
        // The killed `quoratectl migrate` leaves a guard process that recovers from the interrupted migration. That
        // recovery can also cancel this new attempt. If it does, retry.
        if !again.wait().await?.success() {
            let context = || format!("after:\n{}\nand:\n{}", earlier.output(), again.output());
            self.rig.migrate(words)?.exits_with(0, "").await.with_context(context)?;
        }
        makes_progress(&self.clients.writer).await
    }

    /// Kills `quoratectl migrate` from within its `--switch-command`, before the clients are switched to the other
    /// cluster.
    async fn killed_during_switch(&self, words: &[&str]) -> Result<()> {
        let first = self.rig.quorate.dir().join(format!("first-switch-{}", words.len()));
        let switch =
            format!("if mkdir '{}'; then kill -9 $PPID; else {}; fi", first.display(), self.rig.switch_command());
        let mut command = self.rig.migrate(&[words, &["--switch-command", &switch]].concat())?;
        ensure!(
            command.wait().await?.code().is_none(),
            "quoratectl migrate was not killed by its switch command:\n{}",
            command.output()
        );
        makes_progress(&self.clients.writer).await.with_context(|| command.output())
    }
}

pub async fn run(args: &MigrationArgs) -> Result<String> {
    let rig = MigrationRig::start(args, 1, 3).await?;
    rig.fill(rig.etcd_url(), "/filler/", 500).await?;
    let (etcd, quorate) = (connect(rig.etcd_url()).await?, connect(rig.quorate_url()).await?);
    let mut run = KillRun { clients: AddressClients::start(&rig, "120").await?, rig, etcd, quorate };
    let mut kills = 0;
    let others = [KillVictim::Guard, KillVictim::CommandAndGuard, KillVictim::Etcd, KillVictim::QuorateLeader];
    let mut plan: Vec<_> = others.into_iter().flat_map(|victim| [(victim, 1), (victim, 5)]).collect();
    plan.extend((1..100).map(|piece| (KillVictim::Command, piece)));
    for (victim, piece) in plan {
        let mut hits = 0;
        for is_forward in [true, false] {
            let was_killed = run.disturbed_move(is_forward, victim, piece).await;
            hits +=
                usize::from(was_killed.with_context(|| format!("{victim:?} at piece {piece}, forward: {is_forward}"))?);
        }
        eprintln!("    {victim:?} at piece {piece}: killed in {hits} of 2 moves");
        ensure!(hits == 2 || piece > 1, "a move ended before {victim:?} was killed");
        kills += hits;
        if hits == 0 && victim == KillVictim::Command {
            break;
        }
    }
    run.killed_during_switch(&[]).await?;
    run.killed_during_switch(&["back"]).await?;
    let KillRun { clients, rig: _rig, .. } = run;
    Ok(format!("{} kills, {} writes", kills + 2, clients.verify().await?))
}
