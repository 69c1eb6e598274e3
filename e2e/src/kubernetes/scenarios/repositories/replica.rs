//! A delayed replica cluster that follows the log archive of its primary.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::SCHEDULE;
use super::site::BackupSite;
use crate::kubernetes::cluster::Cluster;
use crate::kubernetes::scenarios::common::{beside, edit};
use crate::kubernetes::scenarios::replicas::{await_value, ctl};

const STANDBY: &str = "consistentclusters/standby";
const DELAY: Duration = Duration::from_secs(20);

/// The replica applies a write no earlier than its delay allows, and takes over after the primary has stopped.
pub async fn archive_followed(suite: &Cluster) -> Result<String> {
    let site = BackupSite::start(suite, "follow").await?;
    let [mut primary, schedule] = site.example("backups/gitops.yaml")?;
    primary["spec"]["replicas"] = json!(1);
    site.apply(&[&primary, &schedule]).await?;
    site.connect("orders").await?;
    site.reason(SCHEDULE, "Ready", "Verified").await?;
    site.archived(SCHEDULE, &["put", "owner", "first"]).await?;

    let cluster = &site.cluster;
    let mut standby = beside("standby", 1, json!({"size": "256Mi"}));
    let source =
        json!({"repository": schedule["spec"]["repository"], "path": format!("{}/orders", cluster.args.namespace)});
    standby["spec"]["replica"] = json!({"role": "Replica", "source": source, "delay": format!("{}s", DELAY.as_secs())});
    site.apply(&[&standby]).await?;
    site.reason(STANDBY, "Ready", "Following").await?;
    await_value(cluster, "standby", "first").await?;

    let sent = Instant::now();
    site.etcdctl("orders", &["put", "owner", "second"]).await?;
    await_value(cluster, "standby", "second").await?;
    let lag = sent.elapsed();
    ensure!(lag >= DELAY, "the replica applied a write after {lag:?}, although its delay is {DELAY:?}");

    site.archived(SCHEDULE, &["put", "owner", "third"]).await?;
    cluster.stop_writer("orders-writer").await?;
    edit(cluster, "orders", json!({"replicas": 0})).await?;
    edit(cluster, "standby", json!({"replica": {"delay": null}})).await?;
    await_value(cluster, "standby", "third").await?;
    cluster.plugin(&["failover", "standby", "--yes"]).await?;
    ctl(cluster, "standby", "put owner fourth").await?;
    site.reason(STANDBY, "Writable", "True").await?;
    site.delete_namespace().await?;
    Ok(format!("a write arrived after {} s, with a delay of {} s", lag.as_secs(), DELAY.as_secs()))
}
