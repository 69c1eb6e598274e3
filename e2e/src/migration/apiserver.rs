//! Migrates a kube-apiserver's store from etcd to Quorate and back, without restarting the API server.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, ObjectMeta, PostParams, WatchEvent};
use quorate_testbed::{TempCa, free_port};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::MigrationArgs;
use super::clients::{AddressClients, ensure_sequence, makes_progress, write_sequence};
use super::rig::{HANG_LIMIT, LoggedProcess, MigrationRig, POLL};
use crate::{kube_apiserver, poll};

const LOCK_TTL: u64 = 15;
const TOKEN: &str = "migration-test";

fn start_server(args: &MigrationArgs, rig: &MigrationRig, test_ca: &TempCa) -> Result<(LoggedProcess, kube::Client)> {
    let (identity, port, tokens) = (test_ca.issue("kube-apiserver"), free_port(), rig.quorate.dir().join("tokens.csv"));
    std::fs::write(&tokens, format!("{TOKEN},admin,1,system:masters\n"))?;
    let mut command = Command::from(kube_apiserver::command(&args.kube_apiserver, &rig.address.url(), port, &identity));
    command.arg("--etcd-compaction-interval=20s").arg("--token-auth-file").arg(tokens);
    let mut config = kube::Config::new(format!("https://127.0.0.1:{port}").parse()?);
    (config.accept_invalid_certs, config.auth_info.token) = (true, Some(TOKEN.to_owned().into()));
    Ok((rig.spawn(&mut command)?, kube::Client::try_from(config)?))
}

fn number_of(object: &ConfigMap) -> Option<usize> {
    object.metadata.name.as_ref()?.strip_prefix("w-")?.parse().ok()
}

async fn create(objects: Api<ConfigMap>, number: u64) -> Result<()> {
    let metadata = ObjectMeta { name: Some(format!("w-{number:07}")), ..ObjectMeta::default() };
    match objects.create(&PostParams::default(), &ConfigMap { metadata, ..ConfigMap::default() }).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

/// Runs a single watch request for the whole scenario, and fails if the watch ends. The API server ends client watches
/// when it has to relist from the store.
async fn watch(client: kube::Client, from: String, seen: mpsc::UnboundedSender<usize>) -> Result<()> {
    let path = format!("/api/v1/namespaces/default/configmaps?watch=true&timeoutSeconds=3600&resourceVersion={from}");
    let mut events = client.request_events::<ConfigMap>(http::Request::get(path).body(Vec::new())?).await?.boxed();
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Added(object) if let Some(number) = number_of(&object) => seen.send(number)?,
            other => bail!("the watch received {other:?}"),
        }
    }
    bail!("the API server ended the watch")
}

pub async fn run(args: &MigrationArgs) -> Result<String> {
    let (rig, test_ca) = (MigrationRig::start(args, 1, 3).await?, TempCa::generate());
    rig.fill(rig.etcd_url(), "/filler/", args.keys).await?;
    let (mut server, client) = start_server(args, &rig, &test_ca)?;
    let objects = Api::<ConfigMap>::namespaced(client.clone(), "default");
    let ready = async || Ok(client.request_text(http::Request::get("/readyz").body(Vec::new())?).await?);
    poll::until("kube-apiserver", HANG_LIMIT, POLL * 10, ready).await?;
    let from = objects.list(&ListParams::default()).await?.metadata.resource_version.unwrap_or_default();
    let ((sender, mut seen), mut watching) = (mpsc::unbounded_channel(), JoinSet::new());
    watching.spawn(watch(client.clone(), from, sender));
    let direct = AddressClients::start(&rig, &LOCK_TTL.to_string()).await?;
    let writing = objects.clone();
    let mut writer = write_sequence(move |number| create(writing.clone(), number));
    makes_progress(&writer).await?;

    let mut sync = rig.migrate(&["--sync"])?;
    sync.prints("compared all").await?;
    writer.take_gap_ms();
    sync.prints("Moved to Quorate").await?;
    makes_progress(&writer).await?;
    let forward_gap = writer.take_gap_ms();
    // Wait longer than the lock's TTL. The lock survives only if its holder renews the lease on the new primary.
    sleep(Duration::from_secs(LOCK_TTL + 10)).await;

    let mut back = rig.migrate(&["back"])?;
    back.prints("compared").await?;
    writer.take_gap_ms();
    let back = back.exits_with(0, "Moved to etcd").await?;
    makes_progress(&writer).await?;
    let back_gap = writer.take_gap_ms();
    let forward = sync.exits_with(0, "etcd is the primary again").await?;
    sleep(Duration::from_secs(LOCK_TTL + 2)).await;

    let acknowledged = usize::try_from(writer.stop().await?)?;
    let stored: Vec<usize> = objects.list(&ListParams::default()).await?.items.iter().filter_map(number_of).collect();
    ensure_sequence("the API server's list", &stored, acknowledged)?;
    let mut events = Vec::new();
    while events.len() < acknowledged
        && let Some(number) = timeout(HANG_LIMIT, seen.recv()).await?
    {
        events.push(number);
    }
    ensure!(!seen.is_closed(), "the watch has ended: {:?}", watching.join_next().await);
    ensure_sequence("the API server's watch", &events, acknowledged)?;
    ensure!(server.is_running(), "kube-apiserver has exited");
    let direct_writes = direct.verify().await?;
    let pause = |output: &str| {
        output.split("paused for ").nth(1).and_then(|rest| rest.split(',').next()).unwrap_or("?").to_owned()
    };
    Ok(format!(
        "{} keys, {acknowledged} API writes, {direct_writes} direct writes. To Quorate: paused {}, longest API write gap {forward_gap} ms. \
         Back: paused {}, longest API write gap {back_gap} ms",
        args.keys,
        pause(&forward),
        pause(&back)
    ))
}
