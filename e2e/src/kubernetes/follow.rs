//! Saves the complete logs of all pods that match a label, because Kubernetes deletes a pod's log together with the
//! pod.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::io::AsyncBufReadExt;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::jiff::Timestamp;
use tokio::io::AsyncWriteExt;
use tokio::task::{JoinHandle, JoinSet};

use super::api::{FROM_CACHE, KubeApi, is_code};
use super::timeline::{self, LOG_ENDED, MemberEvent};

/// The interval between checks for new pods. It is shorter than the time that a new member needs to become leader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_millis(300);

/// The newest leader of each cluster, by `namespace/cluster`.
pub type Leaders = Arc<Mutex<BTreeMap<String, Leading>>>;

/// A leader that became ready to serve, according to its own log.
#[derive(Debug, Clone)]
pub struct Leading {
    pub term: u64,
    pub since: Timestamp,
    member: String,
    /// False once the member has stepped down. The cluster's status is not required to report a leader that has already
    /// stepped down.
    pub still_leads: bool,
}

fn take_note(leaders: &Leaders, cluster: String, member: &str, event: &MemberEvent, at: Timestamp) {
    let mut leaders = leaders.lock().expect("the lock is not poisoned");
    let newest = leaders.get_mut(&cluster);
    match event {
        MemberEvent::LeaderReady { term } if newest.as_ref().is_none_or(|newest| newest.term < *term) => {
            let leading = Leading { term: *term, since: at, member: member.to_owned(), still_leads: true };
            leaders.insert(cluster, leading);
        }
        MemberEvent::Retired | MemberEvent::Follows | MemberEvent::Started { .. } | MemberEvent::Ended => {
            newest.filter(|newest| newest.member == member).into_iter().for_each(|newest| newest.still_leads = false);
        }
        _ => {}
    }
}

fn cluster_of(pod: &FollowedPod) -> (String, &str) {
    let member = pod.name.strip_suffix("-0").unwrap_or(&pod.name);
    let cluster = member.rsplit_once('-').map_or(member, |(cluster, _)| cluster);
    (format!("{}/{cluster}", pod.namespace), member)
}

/// Follows pod logs until it is dropped. Writes one file per pod: `<namespace>_<pod>_<uid>.log`.
#[derive(Debug)]
pub struct Follower {
    dir: PathBuf,
    pub leaders: Leaders,
    /// Aborts the background task when dropped.
    _discovery: JoinSet<()>,
}

impl Follower {
    pub fn start(api: KubeApi, selector: &str, dir: &Path) -> Result<Follower> {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let path = format!("/api/v1/pods?labelSelector={selector}&{FROM_CACHE}");
        let leaders = Leaders::default();
        let _discovery = JoinSet::from_iter([discover_pods(api, path, dir.to_path_buf(), leaders.clone())]);
        Ok(Follower { dir: dir.to_path_buf(), leaders, _discovery })
    }

    /// Returns every log line collected so far, as (`namespace/pod`, line).
    pub fn lines(&self) -> Result<Vec<(String, String)>> {
        let mut lines = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let mut parts = name.split('_');
            let (Some(namespace), Some(pod)) = (parts.next(), parts.next()) else { continue };
            let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
            lines.extend(text.lines().map(|line| (format!("{namespace}/{pod}"), line.to_owned())));
        }
        Ok(lines)
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FollowedPod {
    namespace: String,
    name: String,
    uid: String,
}

async fn discover_pods(api: KubeApi, path: String, dir: PathBuf, leaders: Leaders) {
    let known = Arc::new(Mutex::new(BTreeSet::new()));
    let mut tasks = JoinSet::new();
    loop {
        // Ignore errors while the API server is unavailable.
        for item in api.items(&path).await.unwrap_or_default() {
            let text = |key: &str| item["metadata"][key].as_str().unwrap_or_default().to_owned();
            let pod = FollowedPod { namespace: text("namespace"), name: text("name"), uid: text("uid") };
            if known.lock().expect("the lock is not poisoned").insert(pod.clone()) {
                tasks.spawn(follow(api.clone(), pod, dir.clone(), leaders.clone()));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Follows one pod through restarts of its container until the pod is gone.
async fn follow(api: KubeApi, pod: FollowedPod, dir: PathBuf, leaders: Leaders) {
    let file = dir.join(format!("{}_{}_{}.log", pod.namespace, pod.name, pod.uid));
    let mut last = None;
    loop {
        if let Err(error) = read_on(&api, &pod, &file, &mut last, &leaders).await
            && !is_code(&error, 400)
            && !is_code(&error, 404)
        {
            eprintln!("    (log of {}/{}: {error:#})", pod.namespace, pod.name);
        }
        if matches!(pod_exists(&api, &pod).await, Ok(false)) {
            let _ = append(&file, &format!("{:.6} {LOG_ENDED}\n", Timestamp::now())).await;
            let (cluster, member) = cluster_of(&pod);
            take_note(&leaders, cluster, member, &MemberEvent::Ended, Timestamp::now());
            return;
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

async fn pod_exists(api: &KubeApi, pod: &FollowedPod) -> Result<bool> {
    let found = api.get_opt(&format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name)).await?;
    Ok(found.is_some_and(|found| found["metadata"]["uid"] == pod.uid.as_str()))
}

async fn append(file: &Path, text: &str) -> Result<()> {
    let mut file = tokio::fs::File::options().create(true).append(true).open(file).await?;
    file.write_all(text.as_bytes()).await?;
    Ok(file.flush().await?)
}

/// Reads a pod's log stream to its end. Lines with a server timestamp at or before `last` were read earlier and are
/// skipped.
async fn read_on(
    api: &KubeApi,
    pod: &FollowedPod,
    file: &Path,
    last: &mut Option<Timestamp>,
    leaders: &Leaders,
) -> Result<()> {
    let (cluster, member) = cluster_of(pod);
    let since = last.map(|at| format!("&sinceTime={at:.0}")).unwrap_or_default();
    let path = format!("/api/v1/namespaces/{}/pods/{}/log?follow=true&timestamps=true{since}", pod.namespace, pod.name);
    let mut lines = api.stream(&path).await?.lines();
    while let Some(line) = lines.try_next().await? {
        let Some((stamp, text)) = line.split_once(' ') else { continue };
        let Ok(at) = stamp.parse::<Timestamp>() else { continue };
        if last.is_some_and(|last| at <= last) {
            continue;
        }
        *last = Some(at);
        if let Some(parsed) = timeline::line(member, text) {
            take_note(leaders, cluster.clone(), member, &parsed.event, at);
        }
        append(file, &format!("{text}\n")).await?;
    }
    Ok(())
}

/// Passes each line of a pod's log to a callback as it is written.
pub fn each_line(
    api: KubeApi,
    namespace: String,
    name: String,
    mut take: impl FnMut(&str) + Send + 'static,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut last: Option<Timestamp> = None;
        loop {
            let since = last.map(|at| format!("&sinceTime={at:.0}")).unwrap_or_default();
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/log?follow=true&timestamps=true{since}");
            if let Ok(stream) = api.stream(&path).await {
                let mut lines = stream.lines();
                while let Some(Ok(line)) = lines.next().await {
                    let Some((stamp, text)) = line.split_once(' ') else { continue };
                    let Ok(at) = stamp.parse::<Timestamp>() else { continue };
                    if last.is_none_or(|last| at > last) {
                        last = Some(at);
                        take(text);
                    }
                }
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_stepped_down_is_not_required_to_appear_in_the_status() {
        let leaders = Leaders::default();
        let at: Timestamp = "2026-11-25T07:00:00Z".parse().unwrap();
        let note = |member: &str, event: &MemberEvent| take_note(&leaders, "n/orders".to_owned(), member, event, at);
        let newest = || {
            let leaders = leaders.lock().unwrap();
            leaders.get("n/orders").map(|newest| (newest.term, newest.still_leads))
        };
        note("orders-a", &MemberEvent::LeaderReady { term: 3 });
        note("orders-b", &MemberEvent::Retired);
        assert_eq!(newest(), Some((3, true)));
        note("orders-a", &MemberEvent::Retired);
        note("orders-b", &MemberEvent::LeaderReady { term: 2 });
        assert_eq!(newest(), Some((3, false)));
        note("orders-b", &MemberEvent::LeaderReady { term: 4 });
        assert_eq!(newest(), Some((4, true)));
        note("orders-b", &MemberEvent::Ended);
        assert_eq!(newest(), Some((4, false)));
    }
}
