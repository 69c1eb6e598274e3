//! One round of the soak's load. It uses new names throughout, and leaves as much data as it found.

use std::time::Duration;

use anyhow::Result;
use quorate_client::{Client, ClientConfig, Keys};
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest, PutRequest,
    auth_client::AuthClient,
};

use crate::poll;

const START_LIMIT: Duration = Duration::from_secs(90);
const KEYS: u64 = 500;
const TTL: Duration = Duration::from_secs(10);

/// Waits for a new cluster and enables authentication. Returns `config` with root's password.
pub async fn enable_authentication(config: ClientConfig) -> Result<ClientConfig> {
    let client = poll::until("the cluster to start", START_LIMIT, Duration::from_secs(1), async || {
        let client = Client::connect(config.clone()).await?;
        client.put("started", "yes").await?;
        Ok(client)
    });
    let (mut auth, root) = (AuthClient::new(client.await?.connection()), || "root".to_owned());
    auth.user_add(AuthUserAddRequest { name: root(), password: root(), ..Default::default() }).await?;
    auth.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(ClientConfig { username: Some(root()), password: Some(root()), ..config })
}

/// Logs in on a new connection, and abandons a watch when it closes.
pub async fn round(config: &ClientConfig, number: u64) -> Result<()> {
    let client = Client::connect(config.clone()).await?;
    let mut watcher = client.watch(Keys::prefix(format!("passing/{number}/"))).await?;
    let lease = client.lease(TTL).await?;
    for n in 0..10 {
        client.put(format!("kept/{}", (number * 10 + n) % KEYS), [b'v'; 300]).await?;
        let key = format!("passing/{number}/{n}").into();
        client.put_with(PutRequest { key, lease: lease.id(), ..PutRequest::default() }).await?;
    }
    tokio::time::timeout(TTL, watcher.next()).await??;
    client.range(Keys::prefix("kept/1")).await?;
    client.lock(format!("lock/{number}"), TTL).await?.release().await?;
    // Every other lease expires instead.
    if number.is_multiple_of(2) {
        lease.revoke().await?;
    }
    if number.is_multiple_of(10) {
        let (name, mut auth) = (format!("user-{number}"), AuthClient::new(client.connection()));
        auth.user_add(AuthUserAddRequest { name: name.clone(), password: name.clone(), ..Default::default() }).await?;
        auth.user_delete(AuthUserDeleteRequest { name }).await?;
    }
    Ok(())
}
