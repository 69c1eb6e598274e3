//! Builds the planner's input as the operator does, from Kubernetes objects and from member reports fetched through
//! port-forwards. Read-only.

use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use quorate_api::names;
use quorate_operator::kubernetes::certificates::admin_access;
use quorate_operator::kubernetes::observe::{NodeCache, observe};
use quorate_operator::kubernetes::render::objects::ADMIN_PORT;
use quorate_operator::members::MemberClients;
use quorate_operator::platform::ObservedCluster;
use quorate_plan::{ClusterIdentity, Intent};

use crate::connect::Connection;
use crate::forward::{ForwardFailure, forward};

/// Returns an observation with the reports of all reachable members. Also returns the reason why the other members were
/// unreachable, if it is known.
///
/// # Errors
/// Fails if no local port can be bound.
pub async fn observed(connection: &Connection, intent: &Intent) -> Result<(ObservedCluster, Option<String>)> {
    let mut seen = observe(&connection.client, &NodeCache::default(), intent, None).await;
    let pods: Api<Pod> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let failed = ForwardFailure::default();
    let port = u16::try_from(ADMIN_PORT).expect("a port fits 16 bits");
    for (record, url) in &mut seen.admin_urls {
        let local = forward(pods.clone(), names::pod(record), port, failed.clone()).await?;
        let scheme = url.split("://").next().unwrap_or("http");
        *url = format!("{scheme}://{local}");
    }
    let refusal = show_certificate(connection, intent.identity(), &mut seen).await;
    MemberClients::default().ask(&mut seen).await;
    Ok((seen, refusal.or(failed.take())))
}

/// Loads the operator's client certificate if the members require TLS. Returns an error message if its Secret cannot be
/// read.
async fn show_certificate(
    connection: &Connection,
    identity: &ClusterIdentity,
    seen: &mut ObservedCluster,
) -> Option<String> {
    if !seen.admin_urls.values().any(|url| url.starts_with("https://")) {
        return None;
    }
    match admin_access(&connection.client, identity).await {
        Ok(access) => {
            seen.set_admin_credentials(identity, &Arc::new(access));
            None
        }
        Err(refusal) => Some(format!("members require TLS, and the operator's certificate cannot be read: {refusal}")),
    }
}

/// Members whose pods are running but that returned no report.
pub fn silent(seen: &ObservedCluster) -> Vec<String> {
    let has_report = |record: &str| seen.observation.reports.iter().any(|w| w.record == record);
    let asked = seen.admin_urls.keys().filter(|record| !has_report(record));
    asked.cloned().collect()
}
