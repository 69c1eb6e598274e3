//! The console's view of a cluster that is known only by its endpoints.
//!
//! Calls and the login go only to the endpoints that the user gave. The console also reads the metrics of the other
//! members at the URLs that they advertise, so that one endpoint is enough to watch a failover.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::http::Method;
use quorate_client::{ClientConfig, Connection, Pem};
use quorate_console::{ConsoleEndpoint, ConsoleSource, Document, MemberRequest, MemberResponse, SourceResult};
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::{Member, MemberListRequest};
use quorate_repository::RepositoryOptions;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::MemberConnections;
use crate::backup::list_repository;

const CLUSTER_ID: &str = "cluster";
/// The time limit for listing the members. After a timeout, the page gets the previous list.
const LIST_TIME_LIMIT: Duration = Duration::from_secs(1);
/// The interval between requests for the member list. It is long because, if the user lacks permission, the member
/// writes each refused request to its audit log.
const LIST_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct EndpointSource {
    config: ClientConfig,
    /// The URLs that the user gave.
    urls: Vec<String>,
    advertised: Mutex<Vec<ConsoleEndpoint>>,
    listed_at: tokio::sync::Mutex<Option<Instant>>,
    any_member: OnceCell<Connection>,
    for_calls: MemberConnections,
    for_metrics: MemberConnections,
    repository: Option<RepositoryOptions>,
}

impl EndpointSource {
    pub fn new(config: ClientConfig, repository: Option<RepositoryOptions>) -> Result<EndpointSource> {
        Ok(EndpointSource {
            urls: config.urls()?,
            config,
            advertised: Mutex::default(),
            listed_at: tokio::sync::Mutex::default(),
            any_member: OnceCell::new(),
            for_calls: MemberConnections::default(),
            for_metrics: MemberConnections::default(),
            repository,
        })
    }

    fn advertised(&self) -> MutexGuard<'_, Vec<ConsoleEndpoint>> {
        self.advertised.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn list_members(&self) -> Result<Vec<Member>> {
        let connection = self.any_member.get_or_try_init(|| Connection::open(self.config.clone())).await?;
        let response = ClusterClient::new(connection.clone()).member_list(MemberListRequest::default()).await?;
        Ok(response.into_inner().members)
    }

    async fn endpoints(&self) -> Vec<Value> {
        let mut listed_at = self.listed_at.lock().await;
        if listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL)
            && let Ok(result) = tokio::time::timeout(LIST_TIME_LIMIT, self.list_members()).await
        {
            *listed_at = Some(Instant::now());
            if let Ok(members) = result {
                *self.advertised() = advertised_endpoints(&members, &self.urls);
            }
        }
        let given = |url: &String| ConsoleEndpoint { id: url.clone(), member_id: None, accepts_calls: true }.json();
        self.urls.iter().map(given).chain(self.advertised().iter().map(ConsoleEndpoint::json)).collect()
    }

    async fn backups(&self) -> Result<Value, String> {
        let Some(repository) = &self.repository else { return Ok(json!({})) };
        let repository = repository.open().map_err(|error| error.message)?.without_recording_damage();
        let report = list_repository(&repository, None).await.map_err(|error| format!("{error:#}"))?;
        match report.failure {
            Some(failure) => Err(failure.message),
            None => Ok(json!({"backups": report.backups, "windows": report.windows, "warnings": report.warnings})),
        }
    }
}

impl ConsoleSource for EndpointSource {
    fn document<'a>(&'a self, document: Document, _: &'a str) -> SourceResult<'a, Value> {
        Box::pin(async move {
            let mut cluster = json!({"id": CLUSTER_ID, "name": self.urls[0].rsplit('/').next()});
            match document {
                Document::Clusters => Ok(json!({"platform": "standalone", "clusters": [cluster]})),
                Document::Cluster => {
                    cluster["endpoints"] = self.endpoints().await.into();
                    Ok(cluster)
                }
                Document::Events => Ok(json!([])),
                Document::Backups => self.backups().await,
            }
        })
    }

    fn send<'a>(&'a self, _: &'a str, url: &'a str, request: MemberRequest) -> SourceResult<'a, MemberResponse> {
        Box::pin(async move {
            let is_given = self.urls.iter().any(|given| given == url);
            let is_advertised = self.advertised().iter().any(|endpoint| endpoint.id == url);
            match *request.method() {
                Method::GET if is_given || is_advertised => {
                    self.for_metrics.send(url, &without_login(&self.config), request).await
                }
                _ if is_given => self.for_calls.send(url, &self.config, request).await,
                _ => Err(format!("{url} is not among --endpoints")),
            }
        })
    }
}

/// Returns one advertised client URL for each member that has no URL in `given`. If any URL in `given` uses TLS, only
/// advertised URLs with TLS are returned.
fn advertised_endpoints(members: &[Member], given: &[String]) -> Vec<ConsoleEndpoint> {
    let scheme = if given.iter().any(|url| url.starts_with("https://")) { "https://" } else { "http://" };
    let others = members.iter().filter(|member| !member.client_ur_ls.iter().any(|url| given.contains(url)));
    let endpoint = |member: &Member| {
        let id = member.client_ur_ls.iter().find(|url| url.starts_with(scheme))?.clone();
        Some(ConsoleEndpoint { id, member_id: Some(format!("{:x}", member.id)), accepts_calls: false })
    };
    others.filter_map(endpoint).collect()
}

/// The TLS settings of `config`, without its user and password. Metrics need no login, and a login needs a quorum.
fn without_login(config: &ClientConfig) -> ClientConfig {
    let pem = |given: &Option<Pem>, name: &str| {
        given
            .clone()
            .or_else(|| Some(config.secret_dir.as_ref()?.join(name)).filter(|path| path.exists()).map(Pem::File))
    };
    let (ca, cert, key) = (pem(&config.ca, "ca.crt"), pem(&config.cert, "tls.crt"), pem(&config.key, "tls.key"));
    ClientConfig { ca, cert, key, secret_dir: None, username: None, password: None, ..config.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_urls_are_added_for_unlisted_members_without_downgrading_tls() {
        let member = |id, urls: &[&str]| Member {
            id,
            client_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..Member::default()
        };
        let members =
            [member(10, &["https://a:1"]), member(11, &["http://b:1", "https://b:2"]), member(12, &["http://c:1"])];
        let expected = ConsoleEndpoint { id: "https://b:2".into(), member_id: Some("b".into()), accepts_calls: false };
        assert_eq!(advertised_endpoints(&members, &["https://a:1".to_owned()]), [expected]);
    }

    #[test]
    fn metrics_are_read_with_the_certificates_of_a_secret_but_not_its_password() {
        let secret = tempfile::tempdir().unwrap();
        for name in ["ca.crt", "username", "password"] {
            std::fs::write(secret.path().join(name), "text").unwrap();
        }
        let config = without_login(&ClientConfig::from_secret(secret.path()));
        assert!(matches!(config.ca, Some(Pem::File(path)) if path == secret.path().join("ca.crt")));
        assert!(config.cert.is_none() && config.secret_dir.is_none() && config.password.is_none());
    }

    #[tokio::test]
    async fn requests_for_unlisted_endpoints_are_refused() {
        let source = EndpointSource::new(ClientConfig::new(["http://given.invalid:1"]), None).unwrap();
        let advertised = "http://advertised.invalid:1";
        source.advertised().push(ConsoleEndpoint { id: advertised.into(), member_id: None, accepts_calls: false });
        for (method, url) in [(Method::GET, "http://other.invalid:1"), (Method::POST, advertised)] {
            let request = axum::http::Request::builder().method(method).body(tonic::body::Body::empty()).unwrap();
            assert_eq!(source.send("", url, request).await.unwrap_err(), format!("{url} is not among --endpoints"));
        }
    }
}
