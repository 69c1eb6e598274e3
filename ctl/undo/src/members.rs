//! Asks the other members for the times and users that the connected member does not have.
//!
//! Each member records them in its own memory, so a member that has restarted or fallen behind knows less than the
//! others.
//!
//! The other members are called with the same credentials. An advertised URL is skipped if it is
//! plain text while the user's endpoints use TLS, or loopback while they are remote.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::join_all;
use quorate_client::{Client, ClientConfig};
use quorate_process::note;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use quorate_proto::quorate::v1::history_client::HistoryClient;
use quorate_proto::quorate::v1::revision_changes::Cause;
use quorate_proto::quorate::v1::{ChangesRequest, ChangesResponse, RevisionChanges};
use tonic::metadata::MetadataValue;

/// A time that is more uncertain than this is looked up on the other members, and causes a warning if it selects the
/// writes to undo. A restore prints the same kind of warning.
pub const UNCERTAINTY_WARNING_US: u64 = 2_000_000;

/// What a reader needs to know about each write besides its changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteDetail {
    None,
    User,
    UserAndTime,
}

impl WriteDetail {
    fn is_missing_from(self, changes: &RevisionChanges) -> bool {
        (self != WriteDetail::None && changes.cause() == Cause::Unknown)
            || (self == WriteDetail::UserAndTime && uncertainty_us(changes) > UNCERTAINTY_WARNING_US)
    }
}

fn uncertainty_us(changes: &RevisionChanges) -> u64 {
    if changes.applied_us == 0 { u64::MAX } else { changes.applied_us.saturating_sub(changes.earliest_us) }
}

/// Adds what another member knows about the same revision. Both bounds of the time come from one member, because clocks
/// differ.
fn merge(changes: &mut RevisionChanges, other: &RevisionChanges) {
    if changes.cause() == Cause::Unknown {
        (changes.cause, changes.user) = (other.cause, other.user.clone());
    }
    if uncertainty_us(other) < uncertainty_us(changes) {
        (changes.earliest_us, changes.applied_us) = (other.earliest_us, other.applied_us);
    }
}

/// How far the clock of the member that sent `other` is ahead of that of `main`, which arrived `elapsed` earlier. A
/// small difference counts as 0.
fn skew_between(main: &ChangesResponse, other: &ChangesResponse, elapsed: Duration) -> i64 {
    let later_us = other.now_us.cast_signed() - main.now_us.cast_signed();
    let skew_us = later_us - later_us.clamp(0, elapsed.as_micros() as i64);
    if skew_us.unsigned_abs() > UNCERTAINTY_WARNING_US { skew_us } else { 0 }
}

/// Whether both responses number their revisions alike. The dataset ID is not compared, because the cluster's first
/// backup can assign it while the command runs.
pub(crate) fn is_same_history(a: &ChangesResponse, b: &ChangesResponse) -> bool {
    let identity = |response: &ChangesResponse| response.history.map(|id| (id.cluster_id, id.incarnation));
    identity(a) == identity(b)
}

/// Calls the History service. A replica answers only if `accepts_stale` is set.
pub(crate) async fn call_history(
    client: &Client,
    request: &ChangesRequest,
    accepts_stale: bool,
) -> quorate_client::Result<ChangesResponse> {
    let stub = |connection| HistoryClient::new(connection).max_decoding_message_size(usize::MAX);
    let request = || {
        let mut request = tonic::Request::new(request.clone());
        if accepts_stale {
            request.metadata_mut().insert("quorate-consistency", MetadataValue::from_static("eventual"));
        }
        request
    };
    client.call_read(|via| async { stub(via).changes(request()).await }).await
}

/// Whether the caller's credentials may be sent to a URL that a member advertises. The URL must be as secure as the
/// `endpoints` that the caller chose. A loopback address of a remote cluster would lead to an unrelated process on this
/// machine.
fn may_dial(advertised: &str, endpoints: &[String]) -> bool {
    let uses_tls = |url: &str| url.starts_with("https://") || url.starts_with("unixs://");
    let is_local = |url: &str| {
        let (scheme, address) = url.split_once("://").unwrap_or(("", url));
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        scheme.starts_with("unix")
            || host == "localhost"
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
    };
    (uses_tls(advertised) || !endpoints.iter().any(|url| uses_tls(url)))
        && (!is_local(advertised) || endpoints.iter().all(|url| is_local(url)))
}

async fn member_list(client: &Client) -> Result<MemberListResponse> {
    let list = |via| async move { ClusterClient::new(via).member_list(MemberListRequest::default()).await };
    Ok(client.call_read(list).await?)
}

fn answering_member(list: &MemberListResponse) -> u64 {
    list.header.as_ref().map_or(0, |header| header.member_id)
}

fn warn(url: &str, error: &anyhow::Error) {
    note(&format!("warning: cannot ask {url} for the times and users of changes: {error:#}"));
}

#[derive(Debug)]
pub(crate) struct OtherMembers {
    config: ClientConfig,
    /// The client of the member that supplies the changes.
    main: Client,
    /// The URL and the client of each member that has not failed. The connections are opened on first use.
    clients: Option<Vec<(String, Client)>>,
}

impl OtherMembers {
    pub fn new(config: ClientConfig, main: Client) -> OtherMembers {
        OtherMembers { config, main, clients: None }
    }

    /// Stops asking other members.
    pub fn exclude_all(&mut self) {
        self.clients = Some(Vec::new());
    }

    /// Connects to the configured endpoints, and then to the advertised URLs of the voters that none of them leads to.
    async fn connect(&self) -> Vec<(String, Client)> {
        let list = member_list(&self.main).await.unwrap_or_default();
        let (endpoints, mut reached) =
            (self.config.urls().unwrap_or_default(), BTreeSet::from([answering_member(&list)]));
        let mut clients = if endpoints.len() > 1 { self.dial(&endpoints, &mut reached).await } else { Vec::new() };
        let missing = list.members.iter().filter(|member| !member.is_learner && !reached.contains(&member.id));
        let advertised = missing.filter_map(|member| member.client_ur_ls.iter().find(|url| may_dial(url, &endpoints)));
        let advertised: Vec<_> = advertised.filter(|url| !endpoints.contains(url)).cloned().collect();
        clients.extend(self.dial(&advertised, &mut reached).await);
        clients
    }

    /// Connects to each URL, and keeps the connections that lead to a member that is not in `reached` yet.
    async fn dial(&self, urls: &[String], reached: &mut BTreeSet<u64>) -> Vec<(String, Client)> {
        let dial = async |url: &String| {
            let config = ClientConfig { endpoints: vec![url.clone()], ..self.config.clone() };
            let client = Client::connect(config).await?.with_timeout(self.config.dial_timeout);
            anyhow::Ok((answering_member(&member_list(&client).await?), client))
        };
        let mut clients = Vec::new();
        for (url, result) in urls.iter().zip(join_all(urls.iter().map(dial)).await) {
            match result {
                Ok((id, client)) => clients.extend(reached.insert(id).then(|| (url.clone(), client))),
                Err(error) => warn(url, &error),
            }
        }
        clients
    }

    /// Runs `ask` for all members at once, and returns the results. A member that fails is not asked again.
    async fn ask_each<T>(&mut self, ask: impl AsyncFn(&Client) -> Result<T>) -> Vec<T> {
        let clients = match self.clients.take() {
            Some(clients) => clients,
            None => Box::pin(self.connect()).await,
        };
        let results = join_all(clients.iter().map(|(_, client)| ask(client))).await;
        let (mut answers, kept) = (Vec::new(), self.clients.insert(Vec::new()));
        for ((url, client), result) in clients.into_iter().zip(results) {
            match result {
                Ok(answer) => {
                    answers.push(answer);
                    kept.push((url, client));
                }
                Err(error) => warn(&url, &error),
            }
        }
        answers
    }

    /// Returns the response of each member that has the same history as `head`.
    pub async fn ask(&mut self, request: &ChangesRequest, head: &ChangesResponse) -> Vec<ChangesResponse> {
        self.ask_each(async |client| call_within(client, request, head).await).await
    }

    /// Fills in the missing details of `page`, which is the response to `request`.
    pub async fn complete(&mut self, request: &ChangesRequest, page: &mut ChangesResponse, detail: WriteDetail) {
        let mut missing = page.revisions.iter().filter(|changes| detail.is_missing_from(changes));
        let Some(first) = missing.next().map(|changes| changes.revision) else { return };
        let end_revision = missing.next_back().map_or(first, |changes| changes.revision);
        let began = Instant::now();
        let read = async |client: &Client| {
            let (mut start_revision, mut known) = (first, Vec::new());
            while start_revision <= end_revision {
                let request =
                    ChangesRequest { start_revision, end_revision, skip: 0, with_values: false, ..request.clone() };
                let answer = call_within(client, &request, page).await?;
                // The first event of a revision is enough, so a revision that continues on the next page is not read to
                // its end.
                start_revision = (answer.next_revision + i64::from(answer.next_skip > 0)).max(start_revision + 1);
                let skew_us = skew_between(page, &answer, began.elapsed());
                let convert = |time_us: u64| if time_us == 0 { 0 } else { time_us.saturating_add_signed(-skew_us) };
                known.extend(answer.revisions.into_iter().map(|changes| RevisionChanges {
                    earliest_us: convert(changes.earliest_us),
                    applied_us: convert(changes.applied_us),
                    events: Vec::new(),
                    ..changes
                }));
            }
            Ok(known)
        };
        for other in self.ask_each(read).await.iter().flatten() {
            if let Ok(index) = page.revisions.binary_search_by_key(&other.revision, |changes| changes.revision) {
                merge(&mut page.revisions[index], other);
            }
        }
    }
}

async fn call_within(client: &Client, request: &ChangesRequest, head: &ChangesResponse) -> Result<ChangesResponse> {
    let response = call_history(client, request, false).await?;
    ensure!(is_same_history(head, &response), "it belongs to another cluster, or the cluster was restored");
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_only_to_advertised_urls_that_are_as_safe_as_the_endpoints() {
        for (advertised, endpoint, expected) in [
            ("https://m1:2379", "https://m0:2379", true),
            ("http://m1:2379", "https://m0:2379", false),
            ("http://localhost:2379", "http://m0:2379", false),
            ("http://[::1]:2379", "http://m0:2379", false),
            ("http://0.0.0.0:2379", "http://m0:2379", false),
            ("unix:///run/quorate.sock", "http://m0:2379", false),
            ("http://127.0.0.1:2479", "http://localhost:2379", true),
        ] {
            assert_eq!(may_dial(advertised, &[endpoint.to_owned()]), expected, "{advertised} from {endpoint}");
        }
    }

    #[test]
    fn the_most_precise_time_and_any_known_user_are_kept() {
        let known = |earliest_us, applied_us, user: &'static str| {
            let cause = if user.is_empty() { Cause::Unknown } else { Cause::Request };
            RevisionChanges { earliest_us, applied_us, cause: cause.into(), user: user.into(), ..Default::default() }
        };
        let mut changes = known(0, 900, "");
        for other in [known(0, 0, "alice"), known(10, 12, ""), known(5, 500, "")] {
            merge(&mut changes, &other);
        }
        assert_eq!(changes, known(10, 12, "alice"));
    }
}
