//! Serves the web console in local mode. It shows the status of the latest pass, and reaches members through their
//! admin ports.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context, Result};
use quorate_console::{
    ConsoleEndpoint, ConsoleEvent, ConsoleSource, Document, MemberRequest, MemberResponse, SourceResult,
};
use quorate_plan::Intent;
use quorate_plan::events::{EventDraft, EventSeverity};
use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::transport::Channel;
use tower::ServiceExt;

use super::words::of_processes;
use crate::clock;
use crate::members::connection;
use crate::reconcile::PassResult;

/// How many Events the timeline keeps.
const EVENTS_MAX: usize = 200;

pub(super) struct LocalConsole {
    source: Arc<LocalSource>,
    link: watch::Receiver<String>,
}

#[derive(Default)]
struct LocalSource(Mutex<ShownCluster>);

#[derive(Default)]
struct ShownCluster {
    /// The cluster's name and status. `None` before the first pass.
    summary: Option<Value>,
    /// The admin URL of each member, by name, and a connection to it.
    members: BTreeMap<String, (String, Channel)>,
    events: VecDeque<ConsoleEvent>,
}

impl LocalConsole {
    pub async fn start(port: u16) -> Result<LocalConsole> {
        let source = Arc::new(LocalSource::default());
        let started = quorate_console::start(port, source.clone()).await;
        let link = started.with_context(|| format!("--console-port {port}: cannot listen; use 0 for a free port"))?;
        Ok(LocalConsole { source, link })
    }

    /// The one-time link with which the next browser logs in.
    pub fn link(&self) -> String {
        self.link.borrow().clone()
    }

    pub fn update(&self, intent: &Intent, pass: &PassResult, events: &[EventDraft]) {
        let (name, now_ms) = (&intent.identity().name, i64::try_from(clock::now_ms()).unwrap_or(i64::MAX));
        let mut shown = self.source.lock();
        shown.summary = Some(json!({"id": name, "name": name, "status": pass.status, "statusTimeMs": now_ms}));
        let urls = &pass.seen.admin_urls;
        shown.members.retain(|member, (url, _)| urls.get(member) == Some(&*url));
        for (member, url) in urls {
            if !shown.members.contains_key(member)
                && let Ok(channel) = connection::open(url, None)
            {
                shown.members.insert(member.clone(), (url.clone(), channel));
            }
        }
        for event in events {
            shown.events.truncate(EVENTS_MAX - 1);
            shown.events.push_front(ConsoleEvent {
                time_ms: now_ms,
                reason: event.reason.as_str().to_owned(),
                message: of_processes(&event.text),
                is_warning: event.severity == EventSeverity::Warning,
            });
        }
    }
}

impl LocalSource {
    fn lock(&self) -> MutexGuard<'_, ShownCluster> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl ShownCluster {
    fn document(&self, document: Document) -> Result<Value, String> {
        let mut cluster = self.summary.clone().ok_or("the operator is starting")?;
        Ok(match document {
            Document::Clusters => json!({"platform": "local", "clusters": [cluster]}),
            Document::Cluster => {
                let endpoint =
                    |name: &String| ConsoleEndpoint { id: name.clone(), member_id: None, accepts_calls: true };
                cluster["endpoints"] = self.members.keys().map(|name| endpoint(name).json()).collect();
                cluster
            }
            Document::Events => self.events.iter().map(ConsoleEvent::json).collect(),
            Document::Backups => json!({}),
        })
    }
}

impl ConsoleSource for LocalSource {
    fn document<'a>(&'a self, document: Document, _: &'a str) -> SourceResult<'a, Value> {
        Box::pin(std::future::ready(self.lock().document(document)))
    }

    fn send<'a>(&'a self, _: &'a str, member: &'a str, request: MemberRequest) -> SourceResult<'a, MemberResponse> {
        let channel = self.lock().members.get(member).map(|(_, channel)| channel.clone());
        Box::pin(async move {
            let channel = channel.ok_or_else(|| format!("the cluster has no member {member}"))?;
            channel.oneshot(request).await.map_err(|error| root_cause(&error))
        })
    }
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string()
}
