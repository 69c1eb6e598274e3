//! Fetches the members' logs and prints them in timestamp order.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::{AsyncBufRead, AsyncBufReadExt, StreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::LogParams;
use quorate_api::names;
use quorate_operator::kubernetes::render::pod::CONTAINER;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::colors::{Colors, Tone};
use crate::connect::{Connection, OwnedObjects, causes};
use crate::merge::{self, LogLine};

/// With `--follow`, each line is buffered this long so that earlier lines from other members can precede it.
const WINDOW: Duration = Duration::from_millis(300);
/// The delay before a log stream that has ended is reopened. Used only with `--follow`.
const REOPEN_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of queued lines.
const QUEUE: usize = 4_096;

#[derive(Debug, Clone)]
pub struct LogSelection {
    pub members: Vec<String>,
    pub follow: bool,
    pub since: Option<Duration>,
    pub tail: Option<u32>,
    pub previous: bool,
    pub timestamps: bool,
}

impl LogSelection {
    fn params(&self) -> LogParams {
        LogParams {
            container: Some(CONTAINER.to_owned()),
            follow: self.follow,
            since_seconds: self.since.and_then(|d| i64::try_from(d.as_secs()).ok()),
            tail_lines: self.tail.map(i64::from),
            previous: self.previous,
            timestamps: true,
            ..LogParams::default()
        }
    }
}

/// Returns the names of the selected members, or of all members if `wanted` is empty.
///
/// # Errors
/// Fails if a requested member has no pod.
pub fn chosen(found: &OwnedObjects, wanted: &[String]) -> Result<Vec<String>> {
    let label = |pod: &Pod| pod.metadata.labels.as_ref().and_then(|l| l.get(names::LABEL_MEMBER)).cloned();
    let mut known: Vec<String> = found.pods.iter().filter_map(label).collect();
    known.sort();
    known.dedup();
    if let Some(unknown) = wanted.iter().find(|name| !known.contains(name)) {
        bail!("{unknown} has no pod; members with pods are {}", known.join(", "));
    }
    Ok(known.into_iter().filter(|name| wanted.is_empty() || wanted.contains(name)).collect())
}

/// # Errors
/// Fails if no log can be read, or standard output is closed.
pub async fn print(connection: &Connection, cluster: &str, wanted: &LogSelection, colors: Colors) -> Result<()> {
    let found = connection.found(cluster).await?;
    let members = chosen(&found, &wanted.members)?;
    if members.is_empty() {
        bail!("{cluster} has no pods; `kubectl quorate status {cluster}` says why");
    }
    let pods: Api<Pod> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let sets: Api<StatefulSet> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let (sender, mut receiver) = mpsc::channel::<LogLine>(QUEUE);
    let mut readers = JoinSet::new();
    for (number, member) in members.iter().enumerate() {
        let reader = LogReader {
            pods: pods.clone(),
            sets: sets.clone(),
            member: member.clone(),
            number,
            sender: sender.clone(),
        };
        let params = wanted.params();
        readers.spawn(async move {
            let read = reader.all(params).await;
            read.inspect_err(|error| quorate_process::note(&format!("{}: {}", reader.member, causes(error.as_ref()))))
                .is_ok()
        });
    }
    drop(sender);
    let width = members.iter().map(String::len).max().unwrap_or_default();
    let shown = |line: &LogLine| {
        let name = colors.member(line.member, &format!("{:<width$}", members[line.member]));
        let time = line.time.filter(|_| wanted.timestamps).map(|t| colors.tone(Tone::Faint, &format!("{t} ")));
        format!("{name} {}{}\n", time.unwrap_or_default(), quorate_api::printable(&line.text))
    };
    let mut held: Vec<LogLine> = Vec::new();
    // The time at which the oldest buffered line must be printed.
    let mut due = None;
    loop {
        let come = match due {
            Some(due) if wanted.follow => tokio::time::timeout_at(due, receiver.recv()).await,
            _ => Ok(receiver.recv().await),
        };
        match come {
            // Without `--follow`, buffer all lines and merge them once.
            Ok(Some(line)) if !wanted.follow || held.len() < QUEUE => {
                due.get_or_insert_with(|| Instant::now() + WINDOW);
                held.push(line);
            }
            Ok(Some(line)) => {
                write_all(&merge::merged(std::mem::take(&mut held)), &shown)?;
                due = Some(Instant::now() + WINDOW);
                held.push(line);
            }
            Ok(None) => break,
            Err(_) => {
                write_all(&merge::merged(std::mem::take(&mut held)), &shown)?;
                due = None;
            }
        }
    }
    write_all(&merge::merged(held), &shown)?;
    if !readers.join_all().await.contains(&true) {
        bail!("no log could be read");
    }
    Ok(())
}

fn write_all(lines: &[LogLine], shown: &impl Fn(&LogLine) -> String) -> Result<()> {
    Ok(quorate_process::print(&lines.iter().map(shown).collect::<String>())?)
}

/// Streams one member's log lines to the printer.
struct LogReader {
    pods: Api<Pod>,
    sets: Api<StatefulSet>,
    member: String,
    number: usize,
    sender: mpsc::Sender<LogLine>,
}

impl LogReader {
    /// Reads the whole log. With `--follow`, continues across container and pod restarts for as long as the member
    /// exists.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    async fn all(&self, wanted: LogParams) -> Result<()> {
        let mut last = None;
        let pod = names::pod(&self.member);
        let first = self.pods.log_stream(&pod, &wanted).await?;
        self.some(first, &mut last).await;
        while wanted.follow && !self.sender.is_closed() && self.member_exists().await {
            tokio::time::sleep(REOPEN_AFTER).await;
            let params = match last {
                // Request the log from one second before the last line that was read, because the API rounds
                // `since_time` to whole seconds.
                Some(last) => LogParams {
                    since_time: Some(last - Duration::from_secs(1)),
                    since_seconds: None,
                    tail_lines: None,
                    ..wanted.clone()
                },
                None => wanted.clone(),
            };
            // Opening the stream fails if the container does not exist yet or its node is unreachable. The loop then
            // tries again.
            if let Ok(next) = self.pods.log_stream(&pod, &params).await {
                self.some(next, &mut last).await;
            }
        }
        Ok(())
    }

    /// Whether the member still exists. Assumes that it does if the API server is unavailable.
    async fn member_exists(&self) -> bool {
        self.sets.get_opt(&self.member).await.map_or(true, |set| set.is_some())
    }

    /// Reads one log stream to its end. Lines up to the timestamp `last` are skipped, and `last` is advanced as lines
    /// are read.
    async fn some(&self, stream: impl AsyncBufRead, last: &mut Option<Timestamp>) {
        let known = *last;
        let mut lines = pin!(stream.lines());
        while let Some(Ok(line)) = lines.next().await {
            let line = merge::line(self.number, &line);
            if known.is_some() && line.time <= known {
                continue;
            }
            *last = line.time.or(*last);
            if self.sender.send(line).await.is_err() {
                // The receiver has been dropped.
                return;
            }
        }
    }
}
