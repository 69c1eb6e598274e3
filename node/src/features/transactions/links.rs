//! Connections to other clusters, as an ordinary client of their client ports.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hyper_util::rt::TokioIo;
use quorate_patterns::ClusterHistory;
use quorate_patterns::doubt::NamedCluster;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::participant_client::ParticipantClient;
use quorate_raft::codec::ENTRY_DATA_BYTES_MAX;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status};
use tower::service_fn;

use super::wire::{SECRET_HEADER, history_of};
use crate::config::settings::{PARTICIPANT, PARTICIPANT_SECRET, PARTICIPANT_TLS};
use crate::replica::handle::Handle;
use crate::tls::{Stream, Tls};

/// One try over one member of the other cluster: it may wait for a leader of its own.
const TRY_TIMEOUT: Duration = Duration::from_secs(30);
/// A link that answers nothing ends within these two.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_EVERY: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// To ask a cluster who it is.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// The same where silence means that it is gone.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A cluster that nobody is known to be is looked for behind each name at most so often.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// A cached identity that is older than this is checked before a transaction begins, because the cluster may have been
/// restored. The check is best effort: a stale identity only aborts the transaction.
const IDENTITY_FRESH_FOR: Duration = Duration::from_millis(500);
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
/// How a learner refuses a call. The status code does not distinguish this from a refusal by the whole cluster.
const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";

pub(super) type Client = ParticipantClient<InterceptedService<Channel, SendSecret>>;

/// Adds the current secret of one participant to each call.
#[derive(Clone, Debug)]
pub(crate) struct SendSecret {
    handle: Handle,
    setting: String,
}

impl Interceptor for SendSecret {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let overview = self.handle.overview();
        if let Some(Ok(mut secret)) = overview.catalog().setting(&self.setting).map(AsciiMetadataValue::try_from) {
            secret.set_sensitive(true);
            request.metadata_mut().insert(SECRET_HEADER, secret);
        }
        Ok(request)
    }
}

/// One other cluster.
#[derive(Clone, Debug)]
struct ClusterLink {
    /// The settings that the clients were made from: where the cluster is, and what its members are known by.
    urls: String,
    certificates: String,
    clients: Vec<Client>,
    /// Who is called first.
    first: usize,
    /// Nobody answered the last call.
    is_silent: bool,
    history: Option<ClusterHistory>,
    /// When somebody was looked for behind this name.
    looked: Instant,
    /// When `history` was last checked.
    refreshed: Instant,
}

#[derive(Debug)]
pub(crate) struct Links {
    handle: Handle,
    tls: Tls,
    by_name: Mutex<BTreeMap<String, ClusterLink>>,
}

/// Whether another member of the same cluster may do better.
pub(super) fn is_worth_another_try(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
        || status.message() == NOT_FOR_LEARNER
}

impl Links {
    pub(crate) fn new(handle: Handle, tls: Tls) -> Links {
        Links { handle, tls, by_name: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, ClusterLink>> {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All clusters that the settings name.
    pub(crate) fn names(&self) -> Vec<String> {
        let overview = self.handle.overview();
        overview.catalog().settings(PARTICIPANT).map(|(name, _)| name[PARTICIPANT.len()..].to_owned()).collect()
    }

    fn link(&self, name: &str) -> Result<ClusterLink, Status> {
        let overview = self.handle.overview();
        let setting = format!("{PARTICIPANT}{name}");
        let urls = overview.catalog().setting(&setting).ok_or_else(|| {
            Status::failed_precondition(format!(
                "participant {name:?} is not known: set {setting} to the client URLs of that cluster"
            ))
        })?;
        let certificates = overview.catalog().setting(&format!("{PARTICIPANT_TLS}{name}")).unwrap_or_default();
        let mut links = self.lock();
        if let Some(link) = links.get(name).filter(|link| link.urls == urls && link.certificates == certificates) {
            return Ok(link.clone());
        }
        self.trust();
        let clients = urls.split(',').map(|url| self.client(name, url)).collect::<Result<_, _>>()?;
        let (urls, certificates) = (urls.to_owned(), certificates.to_owned());
        let link = ClusterLink {
            urls,
            certificates,
            clients,
            first: 0,
            is_silent: false,
            history: None,
            looked: Instant::now(),
            refreshed: Instant::now(),
        };
        links.insert(name.to_owned(), link.clone());
        Ok(link)
    }

    /// Lets in the members of the clusters that the settings describe now, and no others.
    pub(crate) fn trust(&self) {
        let overview = self.handle.overview();
        let described = overview.catalog().settings(PARTICIPANT_TLS);
        self.tls.participants.set(described.map(|(name, value)| (&name[PARTICIPANT_TLS.len()..], value)));
    }

    fn client(&self, name: &str, url: &str) -> Result<Client, Status> {
        let wrong = |why: String| Status::failed_precondition(format!("{PARTICIPANT}…: {url:?}: {why}"));
        let uri: Uri = url.parse().map_err(|error| wrong(format!("{error}")))?;
        // TLS is ours, with the certificates of the client port. The library must not look for any of its own.
        let plain = format!("http://{}", uri.authority().ok_or_else(|| wrong("it has no host".to_owned()))?);
        let endpoint = Endpoint::from_shared(plain)
            .map_err(|error| wrong(error.to_string()))?
            .origin(uri.clone())
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_TIMEOUT);
        let secret = SendSecret { handle: self.handle.clone(), setting: format!("{PARTICIPANT_SECRET}{name}") };
        let (tls, name) = (self.tls.clone(), name.to_owned());
        let connect = service_fn(move |_| {
            let (tls, name, uri) = (tls.clone(), name.clone(), uri.clone());
            async move { dial(&tls, &name, &uri).await.map(TokioIo::new) }
        });
        let channel = endpoint.connect_with_connector_lazy(connect);
        // What a participant has read goes into one entry of the log.
        Ok(ParticipantClient::with_interceptor(channel, secret).max_decoding_message_size(ENTRY_DATA_BYTES_MAX))
    }

    /// One client for each member of a cluster. Empty if no setting has this name.
    pub(super) fn members(&self, name: &str) -> Vec<Client> {
        self.link(name).map(|link| link.clients).unwrap_or_default()
    }

    /// Calls one member after the other until one answers.
    pub(crate) async fn call<T, F>(&self, name: &str, call: impl Fn(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let link = self.link(name)?;
        let count = link.clients.len();
        let mut last = Status::unavailable(format!("participant {name:?} has no URL"));
        for at in (link.first..link.first + count).map(|at| at % count) {
            // Who does not answer is not the next one's first choice, even if this caller stops waiting.
            self.note(name, |link| link.first = (at + 1) % count);
            let answered = timeout(TRY_TIMEOUT, call(link.clients[at].clone())).await;
            match answered.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))) {
                Err(status) if is_worth_another_try(&status) => last = status,
                answered => {
                    self.note(name, |link| (link.first, link.is_silent) = (at, false));
                    return answered.map(Response::into_inner);
                }
            }
        }
        self.note(name, |link| link.is_silent = true);
        Err(last)
    }

    fn note(&self, name: &str, change: impl FnOnce(&mut ClusterLink)) {
        self.lock().get_mut(name).map(change);
    }

    /// What the settings call a cluster. If none is known to be it, they are asked who they are: a name may stand for another one by now.
    pub(crate) async fn name_of(&self, cluster: u64) -> Option<String> {
        if let Some(name) = self.known_name_of(cluster) {
            return Some(name);
        }
        let asked = self.names().into_iter().filter(|name| self.is_worth_a_look(name)).map(|name| async move {
            let history = timeout(IDENTIFY_TIMEOUT, self.identify(&name)).await.ok()?.ok()?;
            (history.cluster == cluster).then_some(name)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    fn known_name_of(&self, cluster: u64) -> Option<String> {
        let is_it = |link: ClusterLink| link.history.is_some_and(|history| history.cluster == cluster);
        self.names().into_iter().find(|name| self.link(name).is_ok_and(is_it))
    }

    /// Many may look for the same cluster, again and again, that is nowhere.
    fn is_worth_a_look(&self, name: &str) -> bool {
        let mut links = self.lock();
        let Some(link) = links.get_mut(name) else { return false };
        let is_worth_it = link.history.is_none() || link.looked.elapsed() >= LOOK_AGAIN_AFTER;
        if is_worth_it {
            link.looked = Instant::now();
        }
        is_worth_it
    }

    /// Asks all members behind each name who they are. `given_up`: names of clusters that were destroyed, as a person says.
    pub(crate) async fn ask_all(&self, given_up: &[String]) -> Vec<NamedCluster> {
        let links = self.names().into_iter().filter_map(|name| Some((self.link(&name).ok()?.history, name)));
        let asked = links.map(|(before, name)| async move {
            NamedCluster { now: self.identify_all(&name).await, before, is_given_up: given_up.contains(&name) }
        });
        join_all(asked).await
    }

    /// The latest history that any member behind this name reports. `None` if all are unreachable.
    pub(super) async fn identify_all(&self, name: &str) -> Option<ClusterHistory> {
        let members = self.members(name).into_iter().map(|mut client| async move {
            let answer = timeout(LAST_CALL_TIMEOUT, client.identify(pb::IdentifyRequest {})).await.ok()?.ok()?;
            Some(history_of(answer.into_inner()))
        });
        join_all(members).await.into_iter().flatten().max_by_key(|history| history.incarnation)
    }

    /// What the settings call a cluster, without asking anybody. All names, where it has not told who it is since this member began.
    pub(crate) fn names_known_of(&self, cluster: u64) -> Vec<String> {
        let links = self.lock();
        let is_it = |link: &ClusterLink| link.history.is_some_and(|history| history.cluster == cluster);
        let known = links.iter().find(|(_, link)| is_it(link)).map(|(name, _)| vec![name.clone()]);
        drop(links);
        known.unwrap_or_else(|| self.names())
    }

    /// Which cluster has this name, and which history it lives in. Of a cluster that did not answer last time an old answer is not enough:
    /// nothing should begin that waits for it.
    pub(crate) async fn history(&self, name: &str) -> Result<ClusterHistory, Status> {
        let link = self.link(name)?;
        if let Some(known) = link.history.filter(|_| !link.is_silent) {
            if link.refreshed.elapsed() < IDENTITY_FRESH_FOR {
                return Ok(known);
            }
            self.note(name, |link| link.refreshed = Instant::now());
            return Ok(timeout(REFRESH_TIMEOUT, self.identify(name)).await.ok().and_then(Result::ok).unwrap_or(known));
        }
        self.identify(name).await.map_err(|status| {
            // Its code is about our call to that cluster, and not about the one of the client.
            Status::unavailable(format!(
                "participant {name:?} did not say who it is, so nothing was begun: {}: see whether its members run, and have the client \
                 URLs of {PARTICIPANT}{name}: {}",
                status.message(),
                link.urls
            ))
        })
    }

    async fn identify(&self, name: &str) -> Result<ClusterHistory, Status> {
        let ask = |mut client: Client| async move { client.identify(pb::IdentifyRequest {}).await };
        let history = history_of(self.call(name, ask).await?);
        self.note(name, |link| link.history = Some(history));
        Ok(history)
    }

    /// The cluster may have been restored, or the name stands for another one now: it is asked again.
    pub(crate) fn forget_history(&self, name: &str) {
        self.note(name, |link| link.history = None);
    }
}

async fn dial(tls: &Tls, name: &str, uri: &Uri) -> io::Result<Stream> {
    let host = uri.host().ok_or_else(|| io::Error::other("the URL has no host"))?;
    let is_secure = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await?;
    stream.set_nodelay(true)?;
    if !is_secure {
        return Ok(Stream::Plain(stream));
    }
    if tls.participants.knows(name) {
        return tls.participants.secured(name, &tls.peer, stream, host).await;
    }
    tls.client.secured(stream, host).await.map_err(io::Error::other)?
}
