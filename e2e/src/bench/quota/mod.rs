//! `cargo xtask bench quota`: the cost of quotas, and how well they protect one user from another.

mod floods;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinSet;
use tokio::time::interval;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::cluster::BenchCluster;
use super::fill::StoreFill;
use super::load::{EVEN_CLIENTS, LoadRound};
use super::rounds::PairedRounds;
use super::setup::BenchSetup;
use super::table::ResultTable;
use crate::admin::{Administrator, HIGH_RATES};

const MEMBERS: u8 = 3;
const VALUE: &[u8] = &[b'v'; 256];
/// The total size of the filler keys, which make the store larger than the quota's byte limit. If the whole store were
/// below that limit, members could skip measuring the size of the quota's prefix.
const FILLER_MIB: u64 = 128;
const QUIET_CLIENTS: usize = 6;

#[derive(Args, Debug)]
pub struct QuotaBenchOptions {
    /// The write limit of the noisy user, in writes per second on each member. That user sends ten times as many writes
    #[arg(long, default_value = "50")]
    limit: NonZeroU32,
    /// Run only the floods of expensive requests, or only those whose name contains TEXT, such as `bulk`
    #[arg(long, value_name = "TEXT", num_args = 0..=1, default_missing_value = "")]
    floods: Option<String>,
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
        let members = cluster.channels()?;
        let login = pb::AuthenticateRequest { name: name.into(), password: name.into() };
        let token = AuthClient::new(members[0].clone()).authenticate(login).await?.into_inner().token.parse()?;
        Ok(BenchUser { name, token, members })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.clone());
        request
    }

    fn kv(&self, client: usize) -> KvClient<Channel> {
        KvClient::new(self.members[client % self.members.len()].clone())
    }

    async fn put(self, client: usize, number: usize) -> Result<(), Status> {
        let key = format!("{}/{client}/{number}", self.name).into();
        let put = pb::PutRequest { key, value: VALUE.into(), ..Default::default() };
        self.kv(client).put(self.request(put)).await.map(drop)
    }

    /// Repeats `call` in a closed loop. It receives the number of the client and of that client's call.
    async fn measure<F: Future<Output = Result<(), Status>> + Send + 'static>(
        &self,
        call: fn(BenchUser, usize, usize) -> F,
        clients: usize,
        duration: Duration,
    ) -> Result<LoadRound> {
        let began = Instant::now();
        let write = |(client, user): (usize, BenchUser)| async move {
            let mut latencies = Vec::new();
            while began.elapsed() < duration {
                let sent = Instant::now();
                call(user.clone(), client, latencies.len()).await?;
                latencies.push(sent.elapsed());
            }
            anyhow::Ok(latencies)
        };
        let writers = try_join_all((0..clients).map(|client| tokio::spawn(write((client, self.clone()))))).await?;
        Ok(LoadRound::new(writers.into_iter().collect::<Result<Vec<_>>>()?.concat(), began.elapsed()))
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

/// Deletes and compacts the users' keys, so that every measurement starts from the same state.
async fn clear(admin: &Administrator) -> Result<()> {
    let mut kv = KvClient::new(admin.0.clone());
    let request = pb::DeleteRangeRequest { key: "g".into(), range_end: "z".into(), prev_kv: false };
    let revision = kv.delete_range(request).await?.into_inner().header.unwrap_or_default().revision;
    Ok(kv.compact(pb::CompactionRequest { revision, physical: true }).await.map(drop)?)
}

pub async fn run(options: &QuotaBenchOptions, setup: &BenchSetup) -> Result<()> {
    let cluster = BenchCluster::start(setup, MEMBERS, &[]).await?;
    let filler = StoreFill { batch_keys: 1, ..StoreFill::pods(FILLER_MIB.try_into()?, 1 << 20) };
    filler.write(cluster.url(0)).await?;
    let admin = cluster.administrator().await?;
    admin.add_users(&["quiet", "noisy"]).await?;
    let (quiet, noisy) = (BenchUser::log_in("quiet", &cluster).await?, BenchUser::log_in("noisy", &cluster).await?);
    let mut table = ResultTable::new("Measurement | With | Without | Ratio");
    if let Some(filter) = &options.floods {
        return floods::run(&cluster, &quiet, &noisy, filter, &mut table, setup).await;
    }

    let generous = [[("bytes", (FILLER_MIB - 1) << 20), ("history-bytes", 64 << 20)], HIGH_RATES].concat();
    let rounds = PairedRounds::run(setup.rounds, &[true, false], async |&is_limited| {
        if is_limited {
            admin.set_quota(quiet.name, &[quiet.name], &generous).await?;
        }
        let sample = quiet.measure(BenchUser::put, EVEN_CLIENTS, setup.duration).await?;
        admin.delete_quota(quiet.name).await?;
        clear(&admin).await.map(|()| sample)
    })
    .await?;
    table.row(&["Puts/s with limits on bytes, history and rates"], &rounds.compare(|one| one.rate));

    admin.set_quota(noisy.name, &[noisy.name], &[("writes-per-second", options.limit.get().into())]).await?;
    let offered = options.limit.get() * u32::from(MEMBERS) * 10;
    let rounds = PairedRounds::run(setup.rounds, &[true, false], async |&is_flooded| {
        let flood = is_flooded.then(|| tokio::spawn(noisy.clone().flood(offered, setup.duration)));
        let sample = quiet.measure(BenchUser::put, QUIET_CLIENTS, setup.duration).await?;
        let refused = if let Some(flood) = flood { flood.await?? } else { 0.0 };
        clear(&admin).await.map(|()| (sample, refused))
    })
    .await?;
    table.row(&["p99 µs with a noisy user"], &rounds.compare(|(sample, _)| sample.p99_us));
    admin.delete_quota(noisy.name).await?;
    floods::run(&cluster, &quiet, &noisy, "", &mut table, setup).await?;
    let refused = rounds.subject(|(_, refused)| refused * 100.0);
    println!("\nThe noisy user sent {offered} puts/s, of which {refused:.0}% were refused.");
    Ok(())
}
