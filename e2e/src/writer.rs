//! A writer that verifies that no acknowledged write is lost.
//!
//! Each worker puts new keys sequentially, and moves to the next endpoint if the current endpoint does not respond. The
//! worker records each acknowledged put and fsyncs the record before it starts the next put. A put that is not
//! acknowledged has an unknown outcome, and its key is not reused. At the end, a linearizable range read must return
//! every acknowledged write unchanged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use quorate_checker::Kv;
use quorate_checker::acks::{Ack, check_written_once};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::acks::{self, AckFile};
use crate::write_loop::{WriteAttempt, WriteFailure, WriteLoop, WritingClient};

/// How long one put may take before its outcome counts as unknown.
const PUT_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failed put, so that a dead endpoint is not hammered.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Keys read per page when everything is read back.
const PAGE_KEYS: i64 = 1000;

#[derive(Args, Debug, Clone)]
pub struct WriterArgs {
    /// Client URLs, comma separated
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Directory for the records of acknowledgements
    #[arg(long)]
    pub dir: PathBuf,
    /// The writer exits when this file appears
    #[arg(long)]
    pub stop_file: PathBuf,
    /// Exit after this many seconds
    #[arg(long, default_value_t = 1800)]
    pub seconds_max: u64,
    #[arg(long, default_value_t = 4)]
    pub workers: usize,
    /// Pause of each worker after an acknowledged write, in milliseconds
    #[arg(long, default_value_t = 0)]
    pub pause_ms: u64,
    /// Each worker reconnects after this many writes; with 0, it reconnects only after a failure
    #[arg(long, default_value_t = 0)]
    pub reconnect_every: u64,
    /// Prefix of the keys
    #[arg(long, default_value = "writer/")]
    pub prefix: String,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
}

/// The results of a finished writer.
#[derive(Debug, Clone)]
pub struct Summary {
    pub acknowledged: u64,
    pub unknown: u64,
    /// Number of failed connection attempts.
    pub unconnected: u64,
    /// The longest time between two consecutive acknowledgements, across all workers.
    pub gap_ms: u64,
    pub lost: Vec<String>,
}

impl Summary {
    pub fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "acknowledged": self.acknowledged, "unknown": self.unknown, "unconnected": self.unconnected,
            "gapMs": self.gap_ms, "lost": self.lost,
        })
    }
    pub fn from_json(value: &serde_json::Value) -> Result<Summary> {
        let number = |name: &str| value[name].as_u64().with_context(|| format!("summary has no {name}: {value}"));
        let lost = value["lost"].as_array().context("summary has no list of lost writes")?;
        Ok(Summary {
            acknowledged: number("acknowledged")?,
            unknown: number("unknown")?,
            unconnected: number("unconnected")?,
            gap_ms: number("gapMs")?,
            lost: lost.iter().map(|l| l.as_str().unwrap_or_default().to_owned()).collect(),
        })
    }
    /// Fails unless at least one write was acknowledged and none was lost.
    pub fn check(&self) -> Result<String> {
        if !self.lost.is_empty() {
            bail!("{} acknowledged write(s) lost, first: {}", self.lost.len(), self.lost[0]);
        }
        if self.acknowledged == 0 {
            bail!("no write was acknowledged");
        }
        Ok(format!(
            "{} writes acknowledged, 0 lost, {} unknown, worst gap {} ms",
            self.acknowledged, self.unknown, self.gap_ms
        ))
    }
}

/// Interval between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

pub async fn run(args: WriterArgs) -> Result<()> {
    let writer = Writer::start(args.clone())?;
    let (started, mut last_printed, mut worst_ms) = (Instant::now(), Instant::now(), 0);
    while !args.stop_file.exists() && started.elapsed() < Duration::from_secs(args.seconds_max) {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if last_printed.elapsed() >= PROGRESS_EVERY {
            last_printed = Instant::now();
            let gap_ms = writer.workers.take_gap_ms();
            worst_ms = worst_ms.max(gap_ms);
            println!("{}", writer.progress_line(gap_ms));
        }
    }
    let mut summary = writer.stop_and_check().await?;
    summary.gap_ms = summary.gap_ms.max(worst_ms);
    println!("{}", summary.to_json());
    summary.check().map(|text| eprintln!("{text}"))
}

/// The failures of all workers.
#[derive(Debug, Default)]
struct WriterCounters {
    unknown: AtomicU64,
    unconnected: AtomicU64,
}

#[derive(Debug)]
pub struct Writer {
    args: WriterArgs,
    counters: Arc<WriterCounters>,
    pub workers: WriteLoop,
}

impl Writer {
    pub fn start(args: WriterArgs) -> Result<Writer> {
        std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot make {}", args.dir.display()))?;
        let counters = Arc::new(WriterCounters::default());
        let run = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis();
        let worker = |index| {
            Ok(PutWorker {
                args: args.clone(),
                counters: counters.clone(),
                index,
                prefix: format!("{}{run}/{index}/", args.prefix),
                record: AckFile::create(&args.dir.join(format!("acks-{run}-{index}")))?,
                endpoint: index,
                connection: None,
            })
        };
        let workers = (0..args.workers).map(worker).collect::<Result<Vec<_>>>()?;
        let workers = WriteLoop::start(workers, Duration::from_millis(args.pause_ms), RETRY_PAUSE);
        Ok(Writer { args, counters, workers })
    }

    fn progress_line(&self, gap_ms: u64) -> serde_json::Value {
        let of = |count: &AtomicU64| count.load(Ordering::SeqCst);
        let (unknown, unconnected) = (of(&self.counters.unknown), of(&self.counters.unconnected));
        serde_json::json!({
            "progress": self.workers.acknowledged(), "gapMs": gap_ms, "unknown": unknown, "unconnected": unconnected,
        })
    }

    pub async fn stop_and_check(mut self) -> Result<Summary> {
        Ok(Summary {
            acknowledged: self.workers.stop().await?,
            unknown: self.counters.unknown.load(Ordering::SeqCst),
            unconnected: self.counters.unconnected.load(Ordering::SeqCst),
            gap_ms: self.workers.take_gap_ms(),
            lost: check(&self.args.endpoints, &self.args.dir, &self.args.prefix, &self.args.tls).await?,
        })
    }
}

struct PutWorker {
    args: WriterArgs,
    counters: Arc<WriterCounters>,
    index: usize,
    prefix: String,
    record: AckFile,
    endpoint: usize,
    connection: Option<KvClient<Channel>>,
}

impl WritingClient for PutWorker {
    async fn write(&mut self, attempt: WriteAttempt) -> Result<(), WriteFailure> {
        let count_failure = |count: &AtomicU64| _ = count.fetch_add(1, Ordering::SeqCst);
        let mut kv = match self.connection.take() {
            Some(kv) => kv,
            None => {
                self.endpoint += 1;
                let endpoint = &self.args.endpoints[self.endpoint % self.args.endpoints.len()];
                self.args.tls.connect(endpoint).await.inspect_err(|_| count_failure(&self.counters.unconnected))?
            }
        };
        let number = attempt.number + 1;
        let (key, value) = (format!("{}{number:08}", self.prefix), format!("value-{}-{number}", self.index));
        let revision = put(&mut kv, &key, &value).await.inspect_err(|_| count_failure(&self.counters.unknown))?;
        self.record.record(&Ack { key, value, revision }).map_err(WriteFailure::Fatal)?;
        if self.args.reconnect_every == 0 || !number.is_multiple_of(self.args.reconnect_every) {
            self.connection = Some(kv);
        }
        Ok(())
    }
}

pub async fn connect(endpoint: &str) -> Result<KvClient<Channel>> {
    ClientTlsArgs::default().connect(endpoint).await
}

/// The client certificate and CA for HTTPS endpoints, with the same flags and variables as etcdctl.
#[derive(Args, Debug, Clone, Default)]
pub struct ClientTlsArgs {
    #[arg(long, env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    #[arg(long, env = "ETCDCTL_CERT")]
    cert: Option<PathBuf>,
    #[arg(long, env = "ETCDCTL_KEY")]
    key: Option<PathBuf>,
}

impl ClientTlsArgs {
    /// Connects using the current contents of the certificate files.
    pub async fn connect(&self, endpoint: &str) -> Result<KvClient<Channel>> {
        Ok(KvClient::new(self.channel(endpoint, PUT_TIMEOUT).await?))
    }

    /// Opens a channel for any service, with the given call timeout.
    pub async fn channel(&self, endpoint: &str, timeout: Duration) -> Result<Channel> {
        let to = Endpoint::from_shared(endpoint.to_owned())?;
        let mut to = to.connect_timeout(CONNECT_TIMEOUT).timeout(timeout).tcp_nodelay(true);
        if endpoint.starts_with("https://") {
            to = to.tls_config(self.config()?)?;
        }
        Ok(to.connect().await?)
    }

    /// Uses the files `ca.crt`, `tls.crt` and `tls.key` in `dir`, with `prefix` before each name.
    pub fn from_secret(dir: &Path, prefix: &str) -> ClientTlsArgs {
        let [cacert, cert, key] =
            ["ca.crt", "tls.crt", "tls.key"].map(|name| Some(dir.join(format!("{prefix}{name}"))));
        ClientTlsArgs { cacert, cert, key }
    }

    pub fn config(&self) -> Result<ClientTlsConfig> {
        let read = |path: &Option<PathBuf>, flag: &str| {
            let path = path.as_ref().with_context(|| format!("an https endpoint needs {flag}"))?;
            std::fs::read(path).with_context(|| format!("{flag} {}: cannot be read", path.display()))
        };
        let own = Identity::from_pem(read(&self.cert, "--cert")?, read(&self.key, "--key")?);
        Ok(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(&self.cacert, "--cacert")?)).identity(own))
    }
}

/// Returns the revision of the put.
pub async fn put(kv: &mut KvClient<Channel>, key: &str, value: &str) -> Result<i64> {
    let request = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() };
    let answer = tokio::time::timeout(PUT_TIMEOUT, kv.put(request)).await??.into_inner();
    Ok(answer.header.context("the put response has no header")?.revision)
}

/// The writer's record directory, and the endpoints to verify it against.
#[derive(Args, Debug, Clone)]
pub struct CheckArgs {
    /// Client URLs, comma separated
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Directory with the records of acknowledgements
    #[arg(long)]
    pub dir: PathBuf,
    /// Prefix of the keys
    #[arg(long, default_value = "writer/")]
    pub prefix: String,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
}

/// Checks that the cluster has every write that a running writer has recorded so far.
pub async fn check_now(args: CheckArgs) -> Result<()> {
    let lost = check(&args.endpoints, &args.dir, &args.prefix, &args.tls).await?;
    match lost.first() {
        None => Ok(()),
        Some(first) => bail!("{} acknowledged write(s) lost, first: {first}", lost.len()),
    }
}

/// Reads all keys under `prefix` and compares them with the acknowledgements recorded in `dir`.
pub async fn check(endpoints: &[String], dir: &Path, prefix: &str, tls: &ClientTlsArgs) -> Result<Vec<String>> {
    let mut acked = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|n| n.to_string_lossy().starts_with("acks-")) {
            acked.push(acks::read(&path)?);
        }
    }
    let limit = Duration::from_secs(30);
    let found = crate::poll::until("all keys to be read back", limit, Duration::from_millis(200), async || {
        let mut last = anyhow::anyhow!("no endpoint given");
        for endpoint in endpoints {
            let listed = match tls.connect(endpoint).await {
                Ok(kv) => pages(kv, prefix, None).await,
                Err(error) => Err(error),
            };
            match listed {
                Ok((_, found)) => return Ok(found),
                Err(error) => last = error,
            }
        }
        Err(last)
    })
    .await?;
    let problems = acked.iter().filter_map(|acks| check_written_once(acks, &found).err()).flatten();
    Ok(problems.map(|problem| problem.to_string()).collect())
}

/// Reads all keys under `prefix` page by page, at a single revision. Returns that revision and the keys. The read is
/// linearizable by default. If `local_revision` is set, this reads the member's local state at that revision instead,
/// where 0 means its latest revision.
pub async fn read_all(endpoint: &str, prefix: &str, local_revision: Option<i64>) -> Result<(i64, Vec<Kv>)> {
    pages(connect(endpoint).await?, prefix, local_revision).await
}

/// Like [`read_all`], on an existing connection.
pub async fn pages(kv: KvClient<Channel>, prefix: &str, local_revision: Option<i64>) -> Result<(i64, Vec<Kv>)> {
    // Raise the message size limit, because the disk-full tests write values of 256 KiB.
    let mut kv = kv.max_decoding_message_size(1 << 30);
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().context("the prefix is empty")? += 1;
    let (mut start, mut revision, mut found) = (prefix.as_bytes().to_vec(), local_revision.unwrap_or(0), Vec::new());
    loop {
        let request = RangeRequest {
            key: start.clone().into(),
            range_end: end.clone().into(),
            limit: PAGE_KEYS,
            revision,
            serializable: local_revision.is_some(),
            ..RangeRequest::default()
        };
        let page = kv.range(request).await?.into_inner();
        if revision == 0 {
            revision = page.header.context("the range response has no header")?.revision;
        }
        found.extend(page.kvs.iter().map(plain));
        match page.kvs.last() {
            Some(last) if page.more => {
                start = last.key.to_vec();
                start.push(0);
            }
            _ => return Ok((revision, found)),
        }
    }
}

/// Converts a key-value pair to the history checker's type.
pub fn plain(pair: &quorate_proto::mvccpb::KeyValue) -> Kv {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Kv {
        key: text(&pair.key),
        value: text(&pair.value),
        create_revision: pair.create_revision,
        mod_revision: pair.mod_revision,
        version: pair.version,
    }
}
