//! The plain HTTP endpoints: health probes, version and metrics.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};

use axum::Json;
use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on, options};
use quorate_proto::etcdserverpb::AlarmType;
use serde_json::{Value, json};

use super::MonitoringApi;
use crate::api::etcd::alarms;
use crate::api::middleware::{gate, gateway};
use crate::api::monitoring::page::Page;
use crate::api::monitoring::{health, metrics};
use crate::api::request::Call;
use crate::api::{ETCD_CLUSTER_VERSION, ETCD_VERSION, VERSION};
use crate::system::clock;

/// Query parameters. A name may be repeated.
type Parameters = Query<Vec<(String, String)>>;

/// The HTTP methods that the health endpoints accept. HAProxy uses OPTIONS by default, and marks a member as down if it
/// rejects that method. etcd accepts OPTIONS on every path.
const PROBED_BY: MethodFilter = MethodFilter::GET.or(MethodFilter::OPTIONS);

pub(crate) fn router(api: Call<MonitoringApi>) -> Router {
    Router::new()
        // HAProxy's default health check is `OPTIONS /`.
        .route("/", options(readyz).fallback(unknown_path))
        .route("/livez", on(PROBED_BY, livez))
        .route("/livez/{check}", on(PROBED_BY, one_of_livez))
        .route("/readyz", on(PROBED_BY, readyz))
        .route("/readyz/{check}", on(PROBED_BY, one_of_readyz))
        .route("/health", on(PROBED_BY, health))
        .route("/version", on(PROBED_BY, version))
        .route("/metrics", get(metrics))
        .with_state(api)
}

/// The name of a check, and the reason if it fails.
type Check = (&'static str, Option<String>);

/// The number of successes and failures, by endpoint and check.
#[derive(Debug, Default)]
pub(super) struct ProbeCounts(Mutex<BTreeMap<(&'static str, &'static str), [u64; 2]>>);

impl ProbeCounts {
    fn add(&self, endpoint: &'static str, (name, reason): &Check) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.entry((endpoint, name)).or_default()[usize::from(reason.is_some())] += 1;
    }
}

/// Adds etcd's health metrics. Unlike in etcd, the gauges show the state at the time of the scrape, so they do not
/// depend on earlier health probes.
pub(super) fn add_health_metrics(page: &mut Page, api: &Call<MonitoringApi>) {
    let counts = api.readiness.probes.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let count = |endpoint, name| counts.get(&(endpoint, name)).copied().unwrap_or_default();
    let [successes, failures] = count("health", "");
    page.counter(&["etcd_server_health_success"], "Requests to /health that succeeded.", successes);
    page.counter(&["etcd_server_health_failures"], "Requests to /health that failed.", failures);
    let endpoints = [("livez", livez_checks(api)), ("readyz", all_readyz_checks(api))];
    let family = page.gauges("etcd_server_healthcheck", "Whether a check of /livez or /readyz passes.");
    for (endpoint, checks) in &endpoints {
        for (name, reason) in checks {
            family.add(&[("name", name), ("type", endpoint)], u8::from(reason.is_none()));
        }
    }
    let family =
        page.counters("etcd_server_healthchecks_total", "Results of the checks in requests to /livez and /readyz.");
    for (endpoint, checks) in &endpoints {
        for (name, _) in checks {
            for (status, count) in ["success", "error"].into_iter().zip(count(*endpoint, *name)) {
                family.add(&[("name", name), ("status", status), ("type", endpoint)], count);
            }
        }
    }
}

/// Returns an error for an unknown path. Otherwise a probe with a mistyped path would always report a healthy member.
pub(crate) async fn unknown_path(uri: Uri, headers: HeaderMap) -> Response {
    if gate::is_grpc(&headers) {
        return tonic::Status::unimplemented("").into_http();
    }
    let why = match uri.path().split('/').nth(1) {
        Some("v3" | "v3beta" | "v3alpha") => return gateway::no_such_call(&uri).into_response(),
        Some("v2") => "the v2 API is not supported: use the v3 API",
        _ => "this port serves /health, /livez, /readyz, /metrics and /version",
    };
    (StatusCode::NOT_FOUND, format!("404: {} not found; {why}\n", uri.path())).into_response()
}

fn has(parameters: &Parameters, name: &str, value: &str) -> bool {
    parameters.iter().any(|(given, to)| given == name && to == value)
}

fn answer(api: &Call<MonitoringApi>, what: &'static str, parameters: &Parameters, checks: &[Check]) -> Response {
    let checks: Vec<&Check> = checks.iter().filter(|(name, _)| !has(parameters, "exclude", name)).collect();
    checks.iter().for_each(|check| api.readiness.probes.add(what, check));
    let failed = checks.iter().any(|(_, reason)| reason.is_some());
    let code = if failed { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    if !failed && !parameters.iter().any(|(name, _)| name == "verbose") {
        return (code, "ok\n").into_response();
    }
    let mut body = String::new();
    for (name, reason) in checks {
        // Writing to a string cannot fail.
        let _ = match reason {
            None => writeln!(body, "[+]{name} ok"),
            Some(reason) => writeln!(body, "[-]{name} failed: {reason}"),
        };
    }
    body.push_str(if failed { what } else { "ok" });
    body.push_str(if failed { " check failed\n" } else { "\n" });
    (code, body).into_response()
}

fn driver(api: &Call<MonitoringApi>) -> Option<String> {
    health::why_not_live(&api.handle().status(), clock::now().0)
}

/// Returns the liveness checks, which never contact other members. `serializable_read` is etcd's name for the
/// equivalent check.
fn livez_checks(api: &Call<MonitoringApi>) -> Vec<Check> {
    vec![("driver", driver(api)), ("serializable_read", driver(api))]
}

/// Returns the readiness checks. They use the result of the last background probe, so a request causes no cluster
/// traffic.
fn readyz_checks(api: &Call<MonitoringApi>) -> Vec<Check> {
    let status = api.handle().status();
    let reason = api.readiness.reason().map(|reason| reason.to_string());
    let voter = health::voter_checks(&status).map(|(name, reason)| (name, reason.map(str::to_owned)));
    [&livez_checks(api)[..], &voter, &[("linearizable_read", reason), ("not_slow", health::why_avoided(&status))]]
        .concat()
}

async fn livez(State(api): State<Call<MonitoringApi>>, parameters: Parameters) -> Response {
    answer(&api, "livez", &parameters, &livez_checks(&api))
}

async fn readyz(State(api): State<Call<MonitoringApi>>, parameters: Parameters) -> Response {
    let mut checks = readyz_checks(&api);
    checks.retain(|(name, _)| *name != "not_slow" || !api.options().is_named_etcd);
    answer(&api, "readyz", &parameters, &checks)
}

async fn one_of_livez(
    State(api): State<Call<MonitoringApi>>,
    Path(name): Path<String>,
    parameters: Parameters,
) -> Response {
    one_of(&api, "livez", &name, livez_checks(&api), &parameters)
}

async fn one_of_readyz(
    State(api): State<Call<MonitoringApi>>,
    Path(name): Path<String>,
    parameters: Parameters,
) -> Response {
    one_of(&api, "readyz", &name, all_readyz_checks(&api), &parameters)
}

/// Returns the readiness checks and the `data_corruption` check. The latter runs only if it is requested by name. It is
/// not part of `/readyz`, because damage that peers can repair should not make a member unready.
fn all_readyz_checks(api: &Call<MonitoringApi>) -> Vec<Check> {
    let damaged = api.handle().disk().rot_open();
    let reason = (damaged > 0).then(|| format!("{damaged} files of the Raft log are damaged and not repaired yet"));
    let reason = reason.or_else(|| alarms::is_corrupt(api.handle()).then(|| "alarm activated: CORRUPT".to_owned()));
    [readyz_checks(api), vec![("data_corruption", reason)]].concat()
}

fn one_of(
    api: &Call<MonitoringApi>,
    what: &'static str,
    name: &str,
    mut checks: Vec<Check>,
    parameters: &Parameters,
) -> Response {
    let names: Vec<&str> = checks.iter().map(|(name, _)| *name).collect();
    let names = names.join(", ");
    checks.retain(|(check, _)| *check == name);
    if checks.is_empty() {
        return (StatusCode::NOT_FOUND, format!("404: {what} has no check {name:?}; its checks are {names}\n"))
            .into_response();
    }
    answer(api, what, parameters, &checks)
}

/// Serves etcd's `/health` endpoint. The member is healthy if no alarm is active and a linearizable read succeeds. With
/// `serializable=true`, that read is not required.
async fn health(State(api): State<Call<MonitoringApi>>, parameters: Parameters) -> Response {
    let reason = if alarms::is_corrupt(api.handle()) && !has(&parameters, "exclude", "CORRUPT") {
        Some("ALARM CORRUPT".to_owned())
    } else if !alarms::active(api.handle(), AlarmType::Nospace).is_empty() && !has(&parameters, "exclude", "NOSPACE") {
        Some("ALARM NOSPACE".to_owned())
    } else if has(&parameters, "serializable", "true") {
        driver(&api)
    } else if api.handle().status().raft.leader.is_none() {
        Some("RAFT NO LEADER".to_owned())
    } else if let Some(why) = api.handle().status().cut_off {
        Some(why.to_owned())
    } else {
        api.handle().linearizable_overview().await.err().map(|error| format!("RANGE ERROR:{error}"))
    };
    api.readiness.probes.add("health", &("", reason.clone()));
    let code = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let health = if reason.is_none() { "true" } else { "false" };
    (code, Json(json!({ "health": health, "reason": reason.unwrap_or_default() }))).into_response()
}

async fn version(State(api): State<Call<MonitoringApi>>) -> Json<Value> {
    Json(json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_CLUSTER_VERSION,
        "storage": ETCD_CLUSTER_VERSION,
        "quorate": VERSION,
        "quorateCluster": api.handle().overview().cluster_version().to_string(),
    }))
}

async fn metrics(State(api): State<Call<MonitoringApi>>) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics::text(&api)).into_response()
}
