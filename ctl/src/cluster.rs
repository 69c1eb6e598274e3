//! `status`, `member`, `move-leader`, `alarm` and `compact`.

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use quorate_client::{Client, ClientConfig, Reason};
use quorate_process::note;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::quorate::v1::DiagnoseRequest;
use quorate_proto::quorate::v1::diagnosis::Verdict;
use serde_json::{Value, json};

use crate::OutputFormat;
use crate::diagnosis;
use crate::invocation::Invocation;
use crate::options::hex_id;
use crate::output::hex;

#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Diagnose the cluster. Fails unless it is healthy and every endpoint responds
    #[command(after_help = "Standard output gets one line for each endpoint, and standard error gets the diagnosis.")]
    Status {
        /// Print only the diagnosis, on standard output
        #[arg(long)]
        cluster: bool,
    },
    /// Transfer leadership to another voter. The leader must be among the endpoints
    MoveLeader {
        /// The new leader's name or ID
        member: String,
    },
    /// List members, or add, promote and remove the members of a standalone cluster
    #[command(subcommand)]
    Member(MemberCommand),
    /// List or clear alarms
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Discard the history before a revision
    Compact {
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        revision: i64,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum MemberCommand {
    /// Print each member's ID, name, role and URLs. Works without a quorum
    List,
    /// Add a member and print the flags to start it with
    Add {
        name: String,
        /// The member's peer URLs, comma-separated
        #[arg(long, required = true, value_name = "URLS", value_delimiter = ',')]
        peer_urls: Vec<String>,
        /// Add the member as a non-voting learner, to be promoted later
        #[arg(long)]
        learner: bool,
    },
    /// Make a caught-up learner a voter
    Promote {
        #[arg(value_parser = hex_id)]
        id: u64,
    },
    /// Remove a member
    Remove {
        #[arg(value_parser = hex_id)]
        id: u64,
    },
}

#[derive(Subcommand, PartialEq, Eq, Debug)]
pub(crate) enum AlarmCommand {
    /// Print the active alarms
    List,
    /// Clear all alarms and print them
    Disarm,
}

impl ClusterCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        match self {
            ClusterCommand::Status { cluster: false } => status(invocation).await,
            ClusterCommand::Status { cluster: true } => {
                let found = diagnosis::diagnose(invocation.client().await?, DiagnoseRequest::default()).await;
                let found = found.map_err(diagnosis::explain)?;
                invocation.print(diagnosis::lines(&found), diagnosis::to_json(&found))?;
                require_healthy(found.verdict())
            }
            ClusterCommand::MoveLeader { member } => move_leader(invocation, &member).await,
            ClusterCommand::Member(command) => command.run(invocation).await,
            ClusterCommand::Alarm(command) => command.run(invocation).await,
            ClusterCommand::Compact { revision } => {
                let request = pb::CompactionRequest { revision, physical: false };
                invocation
                    .client()
                    .await?
                    .call_write(|via| async { KvClient::new(via).compact(request).await })
                    .await?;
                invocation.print(["OK"], json!({"compacted": revision}))
            }
        }
    }
}

type EndpointStatus = Result<(Client, pb::StatusResponse), quorate_client::Error>;

/// Asks each endpoint for its own status.
async fn ask_each(invocation: &Invocation) -> Result<Vec<(String, EndpointStatus)>> {
    let config = invocation.connection.config()?;
    let ask = async |url: &String| -> EndpointStatus {
        let client = Client::connect(ClientConfig { endpoints: vec![url.clone()], ..config.clone() }).await?;
        let status = |via| async { MaintenanceClient::new(via).status(pb::StatusRequest {}).await };
        let status = client.with_timeout(config.dial_timeout).call_read(status).await?;
        Ok((client, status))
    };
    let urls = config.urls()?;
    let results = futures::future::join_all(urls.iter().map(ask)).await;
    Ok(urls.into_iter().zip(results).collect())
}

fn require_healthy(verdict: Verdict) -> Result<()> {
    ensure!(verdict == Verdict::Healthy, "the cluster is not healthy");
    Ok(())
}

async fn status(invocation: &Invocation) -> Result<()> {
    let (endpoints, mut unhealthy, mut clients) = (ask_each(invocation).await?, 0, Vec::new());
    let count = endpoints.len();
    for (url, result) in endpoints {
        unhealthy +=
            usize::from(!result.as_ref().is_ok_and(|(_, status)| status.leader != 0 && status.errors.is_empty()));
        let (line, json) = match result {
            Ok((client, status)) => {
                // Prefer the leader, because below cluster version 0.5 a member reports only its own findings.
                clients.push(((is_leader(&status), status.leader != 0), client));
                describe(&url, status)
            }
            Err(error) => (format!("{url} unknown: {error}"), json!({"endpoint": url, "errors": [error.to_string()]})),
        };
        invocation.print([line.trim_end()], json)?;
    }
    let mut verdict = Verdict::Healthy;
    if let Some((_, client)) = clients.iter().max_by_key(|(rank, _)| *rank) {
        match diagnosis::diagnose(client, DiagnoseRequest::default()).await {
            Ok(found) => {
                verdict = found.verdict();
                if invocation.format == OutputFormat::Simple {
                    note(&format!("\n{}", diagnosis::lines(&found).join("\n")));
                }
            }
            Err(error) if error.reason() == Reason::Unsupported || unhealthy > 0 => {}
            Err(error) => return Err(error).context("cannot diagnose the cluster"),
        }
    }
    ensure!(unhealthy == 0, "{unhealthy} of {count} endpoints are unhealthy");
    require_healthy(verdict)
}

async fn move_leader(invocation: &Invocation, target: &str) -> Result<()> {
    let request = pb::MemberListRequest { linearizable: true };
    let list = |via| async { ClusterClient::new(via).member_list(request).await };
    let members = invocation.client().await?.call_read(list).await?.members;
    let named: Vec<_> = members.iter().filter(|one| one.name == target || hex(one.id) == target).collect();
    ensure!(named.len() == 1, "{target:?} names {} members: use an ID from `quoratectl member list`", named.len());
    let mut answered = ask_each(invocation).await?.into_iter().filter_map(|(_, result)| result.ok());
    let leader = answered.find(|(_, status)| is_leader(status));
    let (client, _) =
        leader.context("the leader is not among the endpoints: add its URL from `quoratectl member list`")?;
    let request = pb::MoveLeaderRequest { target_id: named[0].id };
    client.call_write(|via| async { MaintenanceClient::new(via).move_leader(request).await }).await?;
    invocation.print(["OK"], json!({"leader": hex(request.target_id)}))
}

fn is_leader(status: &pb::StatusResponse) -> bool {
    status.header.is_some_and(|header| header.member_id == status.leader)
}

fn describe(url: &str, status: pb::StatusResponse) -> (String, Value) {
    let pb::ResponseHeader { member_id, revision, .. } = status.header.unwrap_or_default();
    let role = match status.leader {
        0 => "no-quorum",
        leader if leader == member_id => "leader",
        _ if status.is_learner => "learner",
        _ => "follower",
    };
    let (id, term, bytes, errors) = (hex(member_id), status.raft_term, status.db_size, status.errors);
    let line = format!("{url} {role} id={id} term={term} revision={revision} bytes={bytes} {}", errors.join("; "));
    (
        line,
        json!({"endpoint": url, "role": role, "id": id, "term": term, "revision": revision, "bytes": bytes, "errors": errors}),
    )
}

impl MemberCommand {
    async fn run(self, invocation: &Invocation) -> Result<()> {
        let (client, stub) = (invocation.client().await?, ClusterClient::new);
        let members = match self {
            MemberCommand::List => {
                let request = pb::MemberListRequest { linearizable: false };
                client.call_read(|via| async { stub(via).member_list(request).await }).await?.members
            }
            MemberCommand::Promote { id } => {
                let request = pb::MemberPromoteRequest { id };
                client.call_write(|via| async { stub(via).member_promote(request).await }).await?.members
            }
            MemberCommand::Remove { id } => {
                let request = pb::MemberRemoveRequest { id };
                client.call_write(|via| async { stub(via).member_remove(request).await }).await?.members
            }
            MemberCommand::Add { name, peer_urls, learner } => {
                let request = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner: learner };
                let added = client.call_write(|via| async { stub(via).member_add(request.clone()).await }).await?;
                let member = pb::Member { name, ..added.member.unwrap_or_default() };
                let flags = join_flags(&member, &added.members);
                return invocation.print([flags.join(" ")], json!({"id": hex(member.id), "flags": flags}));
            }
        };
        for pb::Member { id, name, peer_ur_ls: peers, client_ur_ls: clients, is_learner } in members {
            let role = if is_learner { "learner" } else { "voter" };
            let shown = if name.is_empty() { "(unstarted)" } else { &name };
            let line = format!("{id:x} {shown} {role} {} {}", peers.join(","), clients.join(","));
            invocation.print(
                [line],
                json!({"id": hex(id), "name": name, "role": role, "peer_urls": peers, "client_urls": clients}),
            )?;
        }
        Ok(())
    }
}

fn join_flags(new: &pb::Member, members: &[pb::Member]) -> [String; 4] {
    let all = members.iter().filter(|member| member.id != new.id).chain([new]);
    let peers = all.flat_map(|member| {
        let name = if member.name.is_empty() { hex(member.id) } else { member.name.clone() };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    [
        format!("--name={}", new.name),
        format!("--initial-advertise-peer-urls={}", new.peer_ur_ls.join(",")),
        format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(",")),
        "--initial-cluster-state=existing".to_owned(),
    ]
}

impl AlarmCommand {
    async fn run(self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        let call = |via, request: pb::AlarmRequest| async move { MaintenanceClient::new(via).alarm(request).await };
        for active in client.call_read(|via| call(via, pb::AlarmRequest::default())).await?.alarms {
            let pb::AlarmMember { member_id, alarm } = active;
            if self == AlarmCommand::Disarm {
                let request = pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
                client.call_write(|via| call(via, request)).await?;
            }
            let name = active.alarm().as_str_name();
            invocation.print([format!("{member_id:x} {name}")], json!({"member_id": hex(member_id), "alarm": name}))?;
        }
        Ok(())
    }
}
