//! Tests the client against real member processes.
#![allow(clippy::unwrap_used, reason = "a failure in a helper fails its test")]

mod authentication;
mod caches;
mod connecting;
mod fixture;
mod isolation;
mod lock_scopes;
mod locks;
mod reads;
mod scenarios;
mod slow_links;
mod transactions;
mod tunnel;
mod updates;
mod writes;

use std::time::Duration;

use quorate_client::proto::admin::v1::ConfigureRequest;
use quorate_client::proto::admin::v1::admin_client::AdminClient;
use quorate_client::{Client, ClientConfig, Outcome, Reason};
use quorate_testbed::Testbed;
use quorate_testbed::faults::TcpProxy;

/// A timeout that is reached only if a test hangs.
const LONG: Duration = Duration::from_secs(90);

async fn connect(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Client {
    Client::connect(ClientConfig { dial_timeout: LONG, ..ClientConfig::new(endpoints) })
        .await
        .unwrap()
        .with_timeout(LONG)
}

async fn single() -> (Testbed, Client) {
    let cluster = Testbed::start(1, &[]);
    let client = connect(cluster.endpoints()).await;
    (cluster, client)
}

async fn configure(cluster: &Testbed, name: &str, value: &str) {
    let mut admin = AdminClient::new(connect([&cluster.members[0].admin_url]).await.connection());
    admin.configure(ConfigureRequest { settings: [(name.into(), value.into())].into() }).await.unwrap();
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, future).await.expect("no hang")
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon(poll).await;
}

/// The number of times that the key was written.
async fn version(client: &Client, key: &str) -> i64 {
    client.get(key).await.unwrap().map_or(0, |kv| kv.version)
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: quorate_client::Result<T>, reason: Reason, outcome: Outcome) {
    let error = result.unwrap_err();
    assert_eq!((error.reason(), error.outcome()), (reason, outcome), "{error}");
}

/// Starts a proxy for the first member. Also returns a client that connects through it and already has a lease for
/// request IDs.
async fn connect_through_proxy(cluster: &Testbed) -> (TcpProxy, Client) {
    let proxy = TcpProxy::start(cluster.members[0].ports.client).await.unwrap();
    let config = ClientConfig { keepalive_timeout: LONG, ..ClientConfig::new([proxy.address.to_string()]) };
    let client = Client::connect(config).await.unwrap();
    client.put("warm-up", "").await.unwrap();
    (proxy, client.with_timeout(LONG))
}
