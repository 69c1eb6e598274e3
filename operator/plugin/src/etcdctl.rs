//! Runs etcdctl against all members, through port-forwards and with a client certificate.
//!
//! The certificate is stored in a private temporary directory that is deleted when the command exits.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use quorate_api::names;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::connect::{Connection, OwnedObjects};
use crate::forward::{ForwardFailure, forward};
use crate::logs::chosen;
use crate::port::MemberPort;

/// The data keys of the certificate Secret, each with the environment variable that passes the corresponding file to
/// etcdctl.
const FILES: [(&str, &str); 3] =
    [("ca.crt", "ETCDCTL_CACERT"), ("tls.crt", "ETCDCTL_CERT"), ("tls.key", "ETCDCTL_KEY")];

/// Grace period for etcdctl to exit after an interrupt.
const TIME_ALLOWED: Duration = Duration::from_secs(1);

/// Runs etcdctl with `args` and returns its exit code. If `args` is empty, keeps the port-forwards open for other
/// programs until interrupted.
///
/// # Errors
/// Fails if no member has a pod, the certificate cannot be read, or the program does not exist.
pub async fn run(connection: &Connection, cluster: &str, program: &Path, args: &[String]) -> Result<i32> {
    let (found, members) = running_members(connection, cluster).await?;
    let port = if has_own_credentials(args) { MemberPort::client(&found) } else { MemberPort::privileged(&found) };
    let directory = if port.uses_tls { certificate(connection, &port).await? } else { None };
    let scheme = if port.uses_tls { "https" } else { "http" };
    let pods: Api<Pod> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let failed = ForwardFailure::default();
    let mut endpoints = Vec::new();
    for member in &members {
        let local = forward(pods.clone(), names::pod(member), port.number, failed.clone()).await?;
        endpoints.push(format!("{scheme}://{local}"));
    }
    if wants_one_member(args) {
        endpoints.truncate(1);
    }
    let variables = variables(&endpoints, directory.as_ref().map(TempDir::path));
    let outcome = if args.is_empty() { keep_open(&variables).await } else { etcdctl(program, args, &variables).await };
    if let Some(reason) = failed.take() {
        quorate_process::note(&reason);
    }
    outcome
}

/// Returns a cluster with its running pods, and the names of their members.
///
/// # Errors
/// Fails if the cluster does not exist, or none of its pods is running.
pub async fn running_members(connection: &Connection, cluster: &str) -> Result<(OwnedObjects, Vec<String>)> {
    let mut found = connection.found(cluster).await?;
    found.pods.retain(|pod| pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running"));
    let members = chosen(&found, &[])?;
    if members.is_empty() {
        bail!("{cluster} has no running pod; `kubectl quorate status {cluster}` says why");
    }
    Ok((found, members))
}

/// Returns whether the arguments or the environment supply credentials. A caller with credentials expects that user's
/// permissions to apply, but the admin port would ignore them.
fn has_own_credentials(args: &[String]) -> bool {
    let variables = ["ETCDCTL_USER", "ETCDCTL_CERT", "ETCDCTL_AUTH_JWT_TOKEN"];
    variables.iter().any(|name| std::env::var_os(name).is_some() || is_given(name, args))
}

/// Writes the client certificate to a temporary directory. Returns `None` if the user supplies a certificate.
async fn certificate(connection: &Connection, port: &MemberPort) -> Result<Option<TempDir>> {
    if std::env::var_os("ETCDCTL_CERT").is_some() {
        return Ok(None);
    }
    let data = port.certificate(connection).await?;
    let directory = tempfile::tempdir().context("cannot create a directory for the certificate")?;
    for (entry, _) in FILES {
        let bytes = data.get(entry).with_context(|| format!("the clients' Secret has no {entry}"))?;
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(directory.path().join(entry))?;
        file.write_all(&bytes.0)?;
    }
    Ok(Some(directory))
}

fn variables(endpoints: &[String], certificate: Option<&Path>) -> Vec<(&'static str, String)> {
    let mut variables = vec![("ETCDCTL_ENDPOINTS", endpoints.join(","))];
    let files = certificate.iter().flat_map(|dir| FILES.map(|(entry, name)| (name, dir.join(entry))));
    variables.extend(files.map(|(name, path): (_, PathBuf)| (name, path.display().to_string())));
    variables
}

async fn keep_open(variables: &[(&str, String)]) -> Result<i32> {
    for (name, value) in variables {
        quorate_process::print(&format!("export {name}={value}\n"))?;
    }
    quorate_process::note(
        "The port-forwards stay open until you interrupt this command. Paste the lines above into another terminal.",
    );
    interrupted().await?;
    Ok(0)
}

async fn etcdctl(program: &Path, args: &[String], variables: &[(&str, String)]) -> Result<i32> {
    let mut command = Command::new(program);
    command.args(args);
    for (name, value) in variables.iter().filter(|(name, _)| !is_given(name, args)) {
        command.env(name, value);
    }
    command.stdin(Stdio::inherit()).kill_on_drop(true);
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot start {}; install etcdctl, or name it with --program", program.display()))?;
    let status = tokio::select! {
        status = child.wait() => status?,
        // Ctrl-C is delivered to both etcdctl and this process. Catch the signal, so that this process can still delete
        // the temporary certificate.
        interrupt = interrupted() => {
            interrupt?;
            if tokio::time::timeout(TIME_ALLOWED, child.wait()).await.is_err() {
                child.start_kill()?;
            }
            child.wait().await?
        }
    };
    Ok(status.code().unwrap_or(1))
}

/// Whether the command is `snapshot save`, which etcdctl accepts only with a single endpoint.
fn wants_one_member(args: &[String]) -> bool {
    args.windows(2).any(|words| words == ["snapshot", "save"])
}

/// Returns whether `args` contains the flag that corresponds to this environment variable. etcdctl rejects a setting
/// that is given both as a flag and as a variable.
fn is_given(variable: &str, args: &[String]) -> bool {
    let flag = format!("--{}", variable.trim_start_matches("ETCDCTL_").to_ascii_lowercase().replace('_', "-"));
    args.iter().any(|arg| arg.split('=').next() == Some(&flag))
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
async fn interrupted() -> Result<()> {
    let [mut int, mut term, mut hup] =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
        _ = hup.recv() => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_sets_endpoints_and_certificates_unless_flags_are_given() {
        let endpoints = ["https://127.0.0.1:1".to_owned(), "https://127.0.0.1:2".to_owned()];
        let environment = variables(&endpoints, Some(Path::new("/tmp/x")));
        assert_eq!(environment[0], ("ETCDCTL_ENDPOINTS", "https://127.0.0.1:1,https://127.0.0.1:2".to_owned()));
        assert!(environment.contains(&("ETCDCTL_KEY", "/tmp/x/tls.key".to_owned())), "{environment:?}");
        assert_eq!(variables(&endpoints, None).len(), 1, "plaintext needs no certificate");
        let args = ["--endpoints=https://127.0.0.1:2", "get", "--cert"].map(str::to_owned);
        let given = environment.iter().map(|(name, _)| *name).filter(|name| is_given(name, &args));
        assert_eq!(given.collect::<Vec<_>>(), ["ETCDCTL_ENDPOINTS", "ETCDCTL_CERT"]);
        let wants_one = |args: &str| wants_one_member(&args.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert!(wants_one("--debug snapshot save a.db") && !wants_one("get snapshot"));
    }
}
