//! Keeps the command logged in to Quorate, whose users are replaced by etcd's during the copy.

use anyhow::ensure;
use quorate_client::{Client, ClientConfig, Pem};
use quorate_follower::FollowReason;
use quorate_proto::admin::v1::StatusRequest;
use quorate_proto::admin::v1::admin_client::AdminClient;

use crate::store::{ClusterConnection, ClusterKind, Clusters, Result, SideErrors, call};

/// Returns the same configuration without a secret directory, so that its parts can be combined with another.
fn expanded(config: &ClientConfig) -> ClientConfig {
    let file = |name| config.secret_dir.as_ref().map(|directory| directory.join(name)).filter(|path| path.exists());
    let pem = |given: &Option<Pem>, name| given.clone().or_else(|| file(name).map(Pem::File));
    let read = |name| Some(std::fs::read_to_string(file(name)?).ok()?.trim_end_matches(['\r', '\n']).to_owned());
    ClientConfig {
        endpoints: config.urls().unwrap_or_default(),
        secret_dir: None,
        ca: pem(&config.ca, "ca.crt"),
        cert: pem(&config.cert, "tls.crt"),
        key: pem(&config.key, "tls.key"),
        username: config.username.clone().or_else(|| read("username")),
        password: config.password.clone().or_else(|| read("password")),
        ..config.clone()
    }
}

/// Returns Quorate's configuration with etcd's user and password, unless there are none or it already has them.
pub(crate) fn fallback(etcd: &ClientConfig, quorate: &ClientConfig) -> Option<ClientConfig> {
    let (ClientConfig { username, password, .. }, own) = (expanded(etcd), expanded(quorate));
    let differs = password.is_some() && (&username, &password) != (&own.username, &own.password);
    differs.then(|| ClientConfig { username, password, ..quorate.clone() })
}

async fn connect_as(config: &ClientConfig) -> Result<ClusterConnection> {
    let client = Box::pin(Client::connect(config.clone())).await;
    ClusterConnection::quorate(client.map_err(|error| ClusterKind::Quorate.error(&error))?).await
}

/// Connects to Quorate with its own credentials, or with etcd's if it refuses those.
pub(crate) async fn connect(etcd: &ClientConfig, quorate: &ClientConfig) -> Result<ClusterConnection> {
    match (connect_as(quorate).await, fallback(etcd, quorate)) {
        (Err(error), Some(other)) if error.reason == FollowReason::AccessDenied => {
            connect_as(&other).await.map_err(|_| error)
        }
        (result, _) => result,
    }
}

/// Fails if Quorate will refuse this command once it has etcd's users.
pub(crate) async fn ensure_survives_copy(
    clusters: &Clusters,
    etcd: &ClientConfig,
    quorate: &ClientConfig,
) -> anyhow::Result<()> {
    let (source, own) = (expanded(etcd), expanded(quorate));
    let is_admin_port = async || call!(clusters.quorate, AdminClient::status, StatusRequest::default()).is_ok();
    if source.password.is_some() || !clusters.etcd.has_auth().await? || is_admin_port().await {
        return Ok(());
    }
    let has_identity = own.cert.is_some() || own.password.is_some();
    let as_own = ClientConfig {
        cert: own.cert.or(source.cert.clone()),
        key: own.key.or(source.key.clone()),
        username: own.username,
        password: own.password,
        ..source
    };
    let is_root = async || {
        let roles = async { ClusterConnection::etcd(&as_own).await?.roles().await };
        // Any other error, such as a certificate that etcd does not trust, says nothing about the user.
        !roles.await.is_err_and(|error| error.reason == FollowReason::AccessDenied)
    };
    ensure!(
        has_identity && is_root().await,
        "the copy gives Quorate etcd's users, and the credentials for Quorate are not those of an etcd user with the root role: \
         pass such a user in --source-user, use its certificate for Quorate too, or connect to Quorate's admin port"
    );
    Ok(())
}
