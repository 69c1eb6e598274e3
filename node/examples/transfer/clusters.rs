//! Runs two clusters of three members each as local processes.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_proto::admin::v1::admin_client::AdminClient;
use quorate_proto::admin::v1::{ConfigureRequest, StatusRequest};
use quorate_testbed::{LOOPBACK, MemberPorts, TestbedMember, initial_cluster};
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

pub const NAMES: [&str; 2] = ["a", "b"];
const MEMBERS: u16 = 3;
/// Each member has three ports: peer, client and admin.
const PORTS_EACH: u16 = 3;
const POLL: Duration = Duration::from_millis(50);
/// Timeout for a new cluster to elect a leader, on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(60);
const ASK_LIMIT: Duration = Duration::from_secs(1);

fn admin(member: &TestbedMember) -> Result<AdminClient<Channel>> {
    Ok(AdminClient::new(Endpoint::from_shared(member.admin_url.clone())?.timeout(ASK_LIMIT).connect_lazy()))
}

async fn leads(member: &TestbedMember) -> bool {
    let Ok(mut admin) = admin(member) else { return false };
    let status = timeout(ASK_LIMIT, admin.status(StatusRequest {})).await;
    matches!(status, Ok(Ok(status)) if status.get_ref().role == "Leader" && status.get_ref().own_term_applied)
}

pub struct Cluster {
    dir: PathBuf,
    members: Vec<TestbedMember>,
}

impl Cluster {
    /// Starts the cluster whose name is at index `at` in `NAMES`.
    pub fn start(node: &Path, dir: &Path, at: u16, first_port: u16) -> Result<Cluster> {
        let member = |number: u16| {
            let peer = first_port + PORTS_EACH * (MEMBERS * at + number);
            let ports = MemberPorts { peer, client: peer + 1, admin: peer + 2, metrics: None };
            TestbedMember::new(node, dir, &format!("{}{number}", NAMES[usize::from(at)]), LOOPBACK, ports)
        };
        let mut cluster = Cluster { dir: dir.to_owned(), members: (0..MEMBERS).map(member).collect() };
        (0..cluster.members.len()).try_for_each(|at| cluster.run(at))?;
        Ok(cluster)
    }

    fn run(&mut self, at: usize) -> Result<()> {
        let initial = initial_cluster(&self.members);
        self.members[at].set_flags(&initial, None::<&str>);
        // Put the member in its own process group, so that Ctrl-C reaches only this program. This program then stops
        // the members.
        self.members[at].spawn(|command| command.process_group(0))
    }

    pub fn client_urls(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_url.clone()).collect()
    }

    async fn leader(&self) -> usize {
        loop {
            for (at, member) in self.members.iter().enumerate() {
                if member.is_started() && leads(member).await {
                    return at;
                }
            }
            sleep(POLL).await;
        }
    }

    /// Configures this cluster with the endpoints of all transaction participants, using one cluster setting per
    /// participant.
    pub async fn introduce(&self, participants: &[(&str, String)]) -> Result<()> {
        let settings = participants.iter().map(|(name, urls)| (format!("participant/{name}"), urls.clone())).collect();
        let request = ConfigureRequest { settings };
        let configure = async {
            loop {
                let leader = self.leader().await;
                if admin(&self.members[leader])?.configure(request.clone()).await.is_ok() {
                    return Ok(());
                }
                sleep(POLL).await;
            }
        };
        timeout(START_LIMIT, configure)
            .await
            .with_context(|| format!("no leader yet: the members' logs are in {}", self.dir.display()))?
    }

    /// Kills the leader with SIGKILL, and restarts it once another member leads. Returns the names of the old and the
    /// new leader.
    pub async fn kill_leader(&mut self) -> Result<(String, String)> {
        let victim = self.leader().await;
        self.members[victim].kill();
        let next = self.leader().await;
        self.run(victim)?;
        Ok((self.members[victim].name.clone(), self.members[next].name.clone()))
    }
}
