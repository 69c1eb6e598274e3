//! `kubectl quorate history` and `undo`, and the access to a cluster's log archive that they need.
//!
//! The archive may be on a volume, behind a Service, or readable only with a pod's workload identity. The plugin
//! therefore reads it by running `quoratectl` in the archiver's pod, and never sees the repository's credentials or
//! encryption keys.

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Parser, ValueEnum};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::api::{AttachParams, ListParams};
use kube::{Api, ResourceExt};
use quorate_api::backup::LABEL_SCHEDULE_UID;
use quorate_ctl::{ConnectionArgs, KeyHistoryArgs, OutputFormat, Quoratectl, UndoArgs};
use quorate_undo::{ArchiveCommand, RemoteArchive};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::sync::mpsc::Sender;

use crate::connect::{Connection, explain};

/// The size of the buffer for each output stream of the command that runs in the pod.
const STREAM_BUFFER_BYTES: usize = 1 << 20;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate history orders shop/ --prefix                 writes under a prefix, and its largest deletion
  kubectl quorate history orders shop/ --prefix --since 1h      only the last hour
  kubectl quorate history orders shop/42                        the values of one key

Compacted revisions are read from the log archive of the cluster's scheduled backup. For that you need the permissions get and create on
pods/exec.")]
pub struct HistoryCommand {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    caller: CallerArgs,
    #[command(flatten)]
    args: KeyHistoryArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  kubectl quorate undo orders shop/ --prefix --revision 4711                   undo one write, after a preview
  kubectl quorate undo orders shop/ --prefix --to-time 2027-01-31T12:00:00Z    bring back the keys deleted since
  kubectl quorate undo orders a/ b/ --prefix --to-time 1h --by-user deploy     undo one user's writes under two prefixes

Keys that changed after the mistake are kept. The writes of several users are undone only with --by-user or --all-users.
If the command is interrupted, run it again with the flags that it has printed.")]
pub struct UndoCommand {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    caller: CallerArgs,
    #[command(flatten)]
    args: UndoArgs,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum ChangesOutput {
    Text,
    Json,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct CallerArgs {
    /// Act as this user of the cluster, with that user's permissions [default: ETCDCTL_USER, or full access]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Output format. JSON has one object per line, with keys and values in Base64
    #[arg(short, long, value_enum, default_value = "text")]
    output: ChangesOutput,
}

// The connection settings that `quoratectl` would take from the environment.
#[derive(Parser)]
struct ConnectionEnvironment {
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl CallerArgs {
    pub(crate) fn settings(self) -> Result<(ConnectionArgs, OutputFormat)> {
        let mut connection = ConnectionEnvironment::try_parse_from(["kubectl-quorate"])?.connection;
        connection.user = self.user.or(connection.user);
        let format = match self.output {
            ChangesOutput::Text => OutputFormat::Simple,
            ChangesOutput::Json => OutputFormat::Json,
        };
        Ok((connection, format))
    }
}

impl HistoryCommand {
    pub fn command(&self) -> Result<Quoratectl> {
        let (connection, format) = self.caller.clone().settings()?;
        Ok(Quoratectl::history(self.args.clone(), connection, format))
    }
}

impl UndoCommand {
    pub fn command(&self) -> Result<Quoratectl> {
        let (connection, format) = self.caller.clone().settings()?;
        Ok(Quoratectl::undo(self.args.clone(), connection, format))
    }
}

/// The archiver of a cluster. Its pod is looked up only when a command needs the archive.
#[derive(Debug)]
pub(crate) struct ClusterArchiver {
    pub connection: Connection,
    pub cluster: String,
}

fn archiver_container(pod: &Pod) -> Option<&Container> {
    let is_archiver =
        |container: &&Container| container.args.iter().flatten().next().is_some_and(|verb| verb == "archive");
    pod.spec.as_ref()?.containers.iter().find(is_archiver)
}

impl ClusterArchiver {
    async fn exec(&self, command: &ArchiveCommand, lines: Sender<String>) -> Result<bool> {
        let pods: Api<Pod> = Api::namespaced(self.connection.client.clone(), &self.connection.namespace);
        let selector = format!("backup.quorate.dev/{}=true,{LABEL_SCHEDULE_UID}", self.cluster);
        let found =
            pods.list(&ListParams::default().labels(&selector)).await.map_err(|e| explain(&e, "list pods"))?.items;
        let archivers: Vec<_> = found.iter().filter_map(|pod| Some((pod, archiver_container(pod)?))).collect();
        let Some((first, _)) = archivers.first() else { return Ok(false) };
        let is_running =
            |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
        let (pod, container) = archivers
            .iter()
            .find(|(pod, _)| is_running(pod) && pod.metadata.deletion_timestamp.is_none())
            .with_context(|| {
                format!(
                    "the archiver's pod {} is not running: try again, or name the archive with --repository",
                    first.name_any()
                )
            })?;
        let name = pod.name_any();
        let params = AttachParams::default()
            .container(&container.name)
            .max_stdout_buf_size(STREAM_BUFFER_BYTES)
            .max_stderr_buf_size(STREAM_BUFFER_BYTES);
        let words = command.words(container.args.as_deref().unwrap_or_default());
        let mut process = pods.exec(&name, words, &params).await.with_context(|| {
            format!("cannot start quoratectl in pod {name}; you need the `get` and `create` permissions on pods/exec")
        })?;
        let (Some(stdout), Some(mut stderr), Some(status)) =
            (process.stdout(), process.stderr(), process.take_status())
        else {
            bail!("cannot attach to the output of quoratectl in pod {name}");
        };
        let forwarding = async {
            let mut stdout = BufReader::new(stdout).lines();
            while let Some(line) = stdout.next_line().await? {
                lines.send(line).await?;
            }
            anyhow::Ok(())
        };
        // If the connection is lost, the output stream never ends, but the future for the exit status completes without
        // a value. Await that future concurrently to detect a lost connection.
        let ending = async { status.await.with_context(|| format!("the connection to pod {name} was lost")) };
        let ((), status) = tokio::try_join!(forwarding, ending)?;
        let mut errors = String::new();
        stderr.read_to_string(&mut errors).await?;
        let cause = if errors.trim().is_empty() { status.message.unwrap_or_default() } else { errors };
        ensure!(status.status.as_deref() == Some("Success"), "in pod {name}: {}", cause.trim());
        Ok(true)
    }
}

impl RemoteArchive for ClusterArchiver {
    fn run<'a>(&'a self, command: &'a ArchiveCommand, lines: Sender<String>) -> LocalBoxFuture<'a, Result<bool>> {
        self.exec(command, lines).boxed_local()
    }
}
