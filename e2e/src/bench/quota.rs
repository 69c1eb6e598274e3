//! `cargo xtask bench quota`: measures the cost of quotas, and how well they protect one user from another. The results are ratios
//! between paired runs.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_proto::quorate::v1::{DeleteQuotaRequest, Quota, QuotaAmount, SetQuotaRequest};
use tokio::runtime::Handle;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::interval;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::cluster::BenchCluster;
use super::measure::median;
use super::programs::BenchPrograms;
use super::transactions::{START_LIMIT, START_POLL, channel};
use crate::poll;

const MEMBERS: u8 = 3;
const VALUE: &[u8] = &[b'v'; 256];
/// The total size of the filler keys, which make the store larger than the quota's byte limit. If the whole store were below that
/// limit, members could skip measuring the size of the quota's prefix.
const FILLER_MIB: u64 = 128;
const QUIET_CLIENTS: usize = 6;

#[derive(Args, Debug)]
pub struct QuotaBenchOptions {
    /// Concurrent writers in the measurement of the put rate
    #[arg(long, default_value = "72")]
    clients: NonZeroUsize,
    /// The write limit of the noisy user, in writes per second on each member. That user sends ten times as many writes
    #[arg(long, default_value = "50")]
    limit: NonZeroU32,
    /// Number of paired rounds; the table shows medians
    #[arg(long, default_value = "7")]
    rounds: NonZeroUsize,
    /// Length of one measurement
    #[arg(long, default_value = "2s", value_parser = quorate_duration::parse)]
    duration: Duration,
}

/// A user that may write the prefix `NAME/`, with a connection to each member.
#[derive(Clone)]
struct BenchUser {
    name: &'static str,
    token: AsciiMetadataValue,
    members: Vec<Channel>,
}

impl BenchUser {
    async fn log_in(name: &'static str, cluster: &BenchCluster) -> Result<BenchUser> {
        let members = cluster.endpoints.iter().map(|url| channel(url)).collect::<Result<Vec<_>>>()?;
        let login = pb::AuthenticateRequest { name: name.into(), password: name.into() };
        let token = AuthClient::new(members[0].clone()).authenticate(login).await?.into_inner().token.parse()?;
        Ok(BenchUser { name, token, members })
    }

    async fn put(&self, client: usize, number: usize) -> Result<(), Status> {
        let key = format!("{}/{client}/{number}", self.name).into();
        let mut request = Request::new(pb::PutRequest { key, value: VALUE.into(), ..Default::default() });
        request.metadata_mut().insert("token", self.token.clone());
        KvClient::new(self.members[client % self.members.len()].clone()).put(request).await.map(drop)
    }

    /// Puts new keys in a closed loop. Returns the rate and the 99th percentile of the latency in microseconds.
    async fn measure(&self, clients: usize, duration: Duration) -> Result<[f64; 2]> {
        let began = Instant::now();
        let write = |(client, user): (usize, BenchUser)| async move {
            let mut latencies = Vec::new();
            while began.elapsed() < duration {
                let sent = Instant::now();
                user.put(client, latencies.len()).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        };
        let writers = try_join_all((0..clients).map(|client| tokio::spawn(write((client, self.clone()))))).await?;
        let mut latencies = writers.into_iter().collect::<Result<Vec<_>>>()?.concat();
        ensure!(!latencies.is_empty(), "no put was sent: raise --duration");
        latencies.sort_unstable();
        let p99 = latencies[(latencies.len() - 1) * 99 / 100];
        Ok([latencies.len() as f64 / began.elapsed().as_secs_f64(), p99.as_secs_f64() * 1e6])
    }

    /// Sends puts at a fixed rate without waiting for their responses. Returns the fraction that was refused.
    async fn flood(self, per_second: u32, duration: Duration) -> Result<f64> {
        let (began, mut ticks, mut calls) =
            (Instant::now(), interval(Duration::from_secs(1) / per_second), JoinSet::new());
        while began.elapsed() < duration {
            ticks.tick().await;
            let (user, number) = (self.clone(), calls.len());
            calls.spawn(async move { user.put(number % usize::from(MEMBERS), number).await });
        }
        let results = calls.join_all().await;
        let errors: Vec<&Status> = results.iter().filter_map(|result| result.as_ref().err()).collect();
        let unexpected = errors.iter().find(|status| status.code() != Code::ResourceExhausted);
        ensure!(unexpected.is_none(), "a put by the flooding user failed with an unexpected error: {unexpected:?}");
        Ok(errors.len() as f64 / results.len() as f64)
    }
}

/// The admin port of a member, which needs no login.
struct Administrator(Channel);

impl Administrator {
    async fn add_users(&self, names: [&str; 2]) -> Result<()> {
        let mut auth = AuthClient::new(self.0.clone());
        for name in names.into_iter().chain(["root"]) {
            let (key, range_end) = (format!("{name}/").into(), format!("{name}0").into());
            let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
            auth.user_add(pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() })
                .await?;
            auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.into(), perm }).await?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
        }
        Ok(auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop)?)
    }

    async fn fill(&self) -> Result<()> {
        for number in 0..FILLER_MIB {
            let (key, value) = (format!("filler/{number}").into(), vec![0; 1 << 20].into());
            KvClient::new(self.0.clone()).put(pb::PutRequest { key, value, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Sets the user's quota, or deletes the quota if `limits` is empty.
    async fn limit(&self, user: &'static str, limits: &[(&str, u64)]) -> Result<()> {
        let mut quotas = QuotasClient::new(self.0.clone());
        if limits.is_empty() {
            return Ok(quotas.delete(DeleteQuotaRequest { name: user.into() }).await.map(drop)?);
        }
        let limits =
            limits.iter().map(|&(resource, amount)| QuotaAmount { resource: resource.into(), amount }).collect();
        let (users, prefixes) = (vec![user.into()], vec![format!("{user}/").into()]);
        let quota = Some(Quota { name: user.into(), users, prefixes, limits, report_only: false });
        Ok(quotas.set(SetQuotaRequest { quota }).await.map(drop)?)
    }

    /// Deletes and compacts the users' keys, so that every measurement starts from the same state.
    async fn clear(&self) -> Result<()> {
        let mut kv = KvClient::new(self.0.clone());
        let request = pb::DeleteRangeRequest { key: "g".into(), range_end: "z".into(), prev_kv: false };
        let revision = kv.delete_range(request).await?.into_inner().header.unwrap_or_default().revision;
        Ok(kv.compact(pb::CompactionRequest { revision, physical: true }).await.map(drop)?)
    }
}

pub fn run(options: &QuotaBenchOptions, programs: &BenchPrograms) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = BenchCluster::with_admin(&programs.node(), dir.path(), MEMBERS)?;
    block_in_place(|| Handle::current().block_on(measure(options, &cluster)))
}

async fn measure(options: &QuotaBenchOptions, cluster: &BenchCluster) -> Result<()> {
    let admin = Administrator(channel(&cluster.members[0].admin_url)?);
    poll::until("cluster version 0.4", START_LIMIT, START_POLL, async || admin.limit("quiet", &[]).await).await?;
    admin.add_users(["quiet", "noisy"]).await?;
    admin.fill().await?;
    let (quiet, noisy) = (BenchUser::log_in("quiet", cluster).await?, BenchUser::log_in("noisy", cluster).await?);
    let sides = || (0..options.rounds.get()).flat_map(|round| [round % 2, 1 - round % 2]);
    let generous = [
        ("bytes", (FILLER_MIB - 1) << 20),
        ("history-bytes", 64 << 20),
        ("writes-per-second", 1_000_000),
        ("write-bytes-per-second", 1 << 30),
    ];
    let mut rates = [Vec::new(), Vec::new()];
    for side in sides() {
        admin.limit(quiet.name, if side == 0 { &generous } else { &[] }).await?;
        rates[side].push(quiet.measure(options.clients.get(), options.duration).await?[0]);
        admin.clear().await?;
    }
    admin.limit(noisy.name, &[("writes-per-second", options.limit.get().into())]).await?;
    let offered = options.limit.get() * u32::from(MEMBERS) * 10;
    let (mut latencies, mut refused) = ([Vec::new(), Vec::new()], Vec::new());
    for side in sides() {
        let flood = (side == 0).then(|| tokio::spawn(noisy.clone().flood(offered, options.duration)));
        latencies[side].push(quiet.measure(QUIET_CLIENTS, options.duration).await?[1]);
        if let Some(flood) = flood {
            refused.push(flood.await??);
        }
        admin.clear().await?;
    }
    println!("Median of {} paired rounds", options.rounds);
    println!("{:<48}{:>10}{:>10}{:>7}", "", "with", "without", "ratio");
    println!("{:<48}{}", "puts/s with limits on bytes, history and rates", columns(rates));
    println!("{:<48}{}", "p99 µs while another user floods the cluster", columns(latencies));
    println!("The noisy user sent {offered} puts/s, of which {:.0}% were refused.", median(refused) * 100.0);
    println!(
        "Targets: a throughput ratio of at least 0.97 with limits, and a p99 latency ratio of at most 1.50 during the flood."
    );
    Ok(())
}

fn columns([with, without]: [Vec<f64>; 2]) -> String {
    let ratio = median(with.iter().zip(&without).map(|(with, without)| with / without).collect());
    format!("{:>10.0}{:>10.0}{ratio:>7.2}", median(with), median(without))
}
