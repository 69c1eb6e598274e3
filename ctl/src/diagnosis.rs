//! Presents the cluster's diagnosis for `status` and `report`, and lists locks.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use jiff::Timestamp;
use quorate_client::{Client, Error, Reason};
use quorate_process::{note, size};
use quorate_proto::quorate::v1::diagnosis::Verdict;
use quorate_proto::quorate::v1::diagnostics_client::DiagnosticsClient;
use quorate_proto::quorate::v1::{
    ClusterFinding, DiagnoseRequest, Diagnosis, ListLocksRequest, LockContender, LockQueue, MemberState,
};
use serde_json::{Value, json};

use crate::changes::text::printable;
use crate::invocation::Invocation;
use crate::output::{base64, hex, left_aligned};

pub(crate) async fn diagnose(client: &Client, request: DiagnoseRequest) -> Result<Diagnosis, Error> {
    let stub = |via| DiagnosticsClient::new(via).max_decoding_message_size(usize::MAX);
    client.call_read(|via| async { stub(via).diagnose(request).await }).await
}

pub(crate) const USER_REQUIRED: &str =
    "the diagnosis needs a user: log in with --user, or use a certificate whose common name is the name of a user";

/// Whether the caller is not a user, as opposed to a user whose password is wrong.
pub(crate) fn needs_user(error: &Error) -> bool {
    error.reason() == Reason::PermissionDenied || error.message().contains("user name is empty")
}

pub(crate) fn explain(error: Error) -> anyhow::Error {
    match error.reason() {
        _ if needs_user(&error) => anyhow::Error::new(error).context(USER_REQUIRED),
        Reason::Unsupported => anyhow::Error::new(error).context("this needs a member of release 0.5 or later"),
        _ => error.into(),
    }
}

fn time(unix_ms: u64) -> Option<String> {
    Timestamp::from_second((unix_ms / 1_000).cast_signed()).ok().filter(|_| unix_ms > 0).map(|time| time.to_string())
}

fn age(unix_ms: u64) -> String {
    match (Timestamp::now().as_second() - (unix_ms / 1_000).cast_signed()).max(0) {
        _ if unix_ms == 0 => "-".to_owned(),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7_200 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3_600),
    }
}

fn or_dash(bytes: &[u8]) -> String {
    if bytes.is_empty() { "-".to_owned() } else { printable(bytes) }
}

fn verdict(diagnosis: &Diagnosis) -> &'static str {
    match diagnosis.verdict() {
        Verdict::Healthy => "healthy",
        Verdict::Degraded => "degraded",
        Verdict::Critical => "critical",
    }
}

/// Returns the verdict, the table of members and the findings.
pub(crate) fn lines(diagnosis: &Diagnosis) -> Vec<String> {
    let members = &diagnosis.members;
    let newest = members.iter().map(|member| member.applied_index).max().unwrap_or(0);
    let row = |member: &MemberState| {
        let mut cells = vec![or_dash(member.name.as_bytes()), hex(member.id)];
        if member.error.is_empty() {
            cells.extend([
                printable(member.role.as_bytes()),
                printable(member.version.as_bytes()),
                (newest - member.applied_index).to_string(),
                format!("{:.1} ms", member.flush_us as f64 / 1_000.0),
                format!("{} of {}", size(member.size_bytes), size(member.quota_bytes)),
            ]);
        } else {
            cells.push("Unknown".to_owned());
        }
        cells
    };
    let heading = ["MEMBER", "ID", "ROLE", "VERSION", "BEHIND", "FLUSH", "DATA"].map(str::to_owned).to_vec();
    let answered = members.iter().filter(|member| member.error.is_empty()).count();
    let mut lines =
        vec![format!("The cluster is {}: {answered} of {} members report.", verdict(diagnosis), members.len())];
    lines.push(String::new());
    lines.extend(left_aligned(&[heading].into_iter().chain(members.iter().map(row)).collect::<Vec<_>>()));
    for found in &diagnosis.findings {
        let since = time(found.since_ms).map(|time| format!(", since {time} ({} ago)", age(found.since_ms)));
        lines.extend([
            String::new(),
            format!(
                "{} {}{}",
                found.severity().as_str_name(),
                printable(found.reason.as_bytes()),
                since.unwrap_or_default()
            ),
            format!("  {}", printable(found.message.as_bytes())),
            format!("  Remedy: {}", printable(found.remedy.as_bytes())),
        ]);
    }
    lines
}

pub(crate) fn to_json(diagnosis: &Diagnosis) -> Value {
    let member = |member: &MemberState| match member.error.as_str() {
        "" => json!({
            "id": hex(member.id), "name": member.name, "role": member.role, "version": member.version, "term": member.term,
            "applied_index": member.applied_index, "is_ready": member.is_ready, "size_bytes": member.size_bytes,
            "quota_bytes": member.quota_bytes, "disk_free_bytes": member.disk_free_bytes, "flush_us": member.flush_us,
        }),
        error => json!({"id": hex(member.id), "name": member.name, "error": error}),
    };
    let finding = |found: &ClusterFinding| {
        json!({
            "severity": found.severity().as_str_name().to_lowercase(), "reason": found.reason, "member": found.member,
            "message": found.message, "remedy": found.remedy, "since": time(found.since_ms),
        })
    };
    json!({
        "verdict": verdict(diagnosis), "cluster_id": hex(diagnosis.cluster_id), "cluster_version": diagnosis.cluster_version,
        "members": diagnosis.members.iter().map(member).collect::<Value>(),
        "findings": diagnosis.findings.iter().map(finding).collect::<Value>(),
    })
}

#[derive(Args, Debug)]
pub(crate) struct SupportBundleArgs {
    /// The file to create [default: quorate-report-TIME.json]
    file: Option<PathBuf>,
}

/// The history of a member. The keys and client addresses of slow requests are left out.
fn history_json(member: &MemberState) -> Value {
    let samples = member.samples.iter().map(|one| {
        json!({
            "time": time(one.time_ms), "requests_per_minute": one.requests_per_minute, "request_us": one.request_us,
            "flush_us": one.flush_us, "cpu_millicores": one.cpu_millicores, "memory_bytes": one.memory_bytes,
            "size_bytes": one.size_bytes,
        })
    });
    let events = member
        .events
        .iter()
        .map(|one| json!({"time": time(one.time_ms), "reason": one.reason, "message": one.message}));
    let slow = member.slow_requests.iter().map(|one| {
        json!({
            "time": time(one.time_ms), "operation": one.operation, "user": printable(&one.user), "duration_us": one.duration_us,
            "keys_visited": one.keys_visited, "queue_us": one.queue_us, "flush_us": one.flush_us,
            "replication_us": one.replication_us, "apply_us": one.apply_us, "waited_for": one.waited_for,
        })
    });
    json!({
        "name": member.name, "samples": samples.collect::<Value>(), "events": events.collect::<Value>(),
        "slow_requests": slow.collect::<Value>(), "metrics": member.metrics.lines().collect::<Value>(),
    })
}

impl SupportBundleArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let request = DiagnoseRequest { with_history: true, with_metrics: true };
        let (diagnosis, now) =
            (diagnose(invocation.client().await?, request).await.map_err(explain)?, Timestamp::now());
        let report = json!({
            "time": now.to_string(), "quoratectl": env!("CARGO_PKG_VERSION"), "status": to_json(&diagnosis),
            "members": diagnosis.members.iter().map(history_json).collect::<Value>(),
        });
        let path = self.file.unwrap_or_else(|| now.strftime("quorate-report-%Y%m%dT%H%M%SZ.json").to_string().into());
        let written = std::fs::File::create_new(&path)
            .and_then(|mut file| std::io::Write::write_all(&mut file, format!("{report:#}\n").as_bytes()));
        written
            .with_context(|| format!("cannot create {}; name a new file in a writable directory", path.display()))?;
        invocation.print([path.display().to_string()], json!({"file": path.display().to_string()}))
    }
}

#[derive(Args, Debug)]
pub(crate) struct LocksArgs {
    /// List only the locks whose names begin with this prefix
    prefix: Option<OsString>,
    /// Show this many locks, those with the most waiters first
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
}

fn lock_json(lock: &LockQueue) -> Value {
    let contender = |one: &LockContender| {
        json!({
            "key": base64(&one.key), "holds": one.holds, "lease": hex(one.lease), "create_revision": one.create_revision,
            "user": printable(&one.user), "address": one.address, "since": time(one.since_ms),
        })
    };
    let contenders: Value = lock.contenders.iter().map(contender).collect();
    json!({"name": printable(&lock.name), "holders": lock.holders, "waiters": lock.waiters, "contenders": contenders})
}

impl LocksArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let request =
            ListLocksRequest { prefix: self.prefix.unwrap_or_default().into_encoded_bytes().into(), limit: self.limit };
        let stub = |via| DiagnosticsClient::new(via).max_decoding_message_size(usize::MAX);
        let client = invocation.client().await?;
        let found = client.call_read(|via| async { stub(via).locks(request.clone()).await }).await.map_err(explain)?;
        let mut rows = vec![["LOCK", "LEASE", "USER", "ADDRESS", "AGE", "WAITERS"].map(str::to_owned)];
        for lock in &found.locks {
            rows.extend(lock.contenders.iter().filter(|one| one.holds).map(|one| {
                let (user, address) = (or_dash(&one.user), or_dash(one.address.as_bytes()));
                [printable(&lock.name), hex(one.lease), user, address, age(one.since_ms), lock.waiters.to_string()]
            }));
        }
        let locks: Value = found.locks.iter().map(lock_json).collect();
        invocation
            .print(left_aligned(&rows), json!({"locks": locks, "total": found.total, "is_stale": found.is_stale}))?;
        if found.total > found.locks.len() as u64 {
            note(&format!("there are {} locks: give a longer prefix, or raise --limit", found.total));
        }
        if found.is_stale {
            note("no quorum confirmed this member's state, so the list may be out of date");
        }
        Ok(())
    }
}
