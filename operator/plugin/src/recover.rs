//! `kubectl quorate recover`: creates a ConsistentRecovery, shows its plan, and approves it on confirmation.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Args;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt};
use quorate_api::{
    BackupLocation, ConsistentCluster, ConsistentRecovery, ConsistentRecoverySpec, RecoveryPhase, RecoveryStatus,
    StoredIdentity,
};
use quorate_process::{note, print};
use serde_json::{Value, json};

use crate::args::duration;
use crate::connect::{Connection, explain};

const POLL: Duration = Duration::from_millis(500);

#[derive(Args, Debug, Clone)]
pub struct RecoverArgs {
    /// Name of the cluster
    pub cluster: String,
    /// Recover from a backup on this PersistentVolumeClaim [default: the most complete surviving volume]
    #[arg(long, value_name = "CLAIM")]
    pub backup_claim: Option<String>,
    /// File or directory within that volume [default: the newest backup in its root]
    #[arg(long, value_name = "PATH", requires = "backup_claim")]
    pub backup_path: Option<String>,
    /// Members that are permanently down; their pods are not waited for, and their volumes are not read
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub lost: Vec<String>,
    /// Accept the possible loss without asking
    #[arg(short, long)]
    pub yes: bool,
    /// Withdraw a recovery that is not approved yet
    #[arg(long, conflicts_with_all = ["yes", "lost", "backup_claim"])]
    pub cancel: bool,
    /// How long to wait, such as 90s or 1h
    #[arg(long, default_value = "10m", value_parser = duration)]
    pub timeout: Duration,
}

/// Starts a recovery, or continues the one in progress.
///
/// # Errors
/// The recovery is refused, blocked, not approved, or not completed in time.
pub async fn run(connection: &Connection, args: &RecoverArgs) -> Result<()> {
    let cluster = connection.cluster(&args.cluster).await?;
    let api = Api::<ConsistentRecovery>::namespaced(connection.client.clone(), &connection.namespace);
    let all = api.list(&ListParams::default()).await.map_err(|e| explain(&e, "list ConsistentRecoveries"))?;
    let open = all.into_iter().filter(|request| request.spec.cluster_name == args.cluster && !request.is_finished());
    let started_by = StoredIdentity::of(&cluster).recovery;
    let (committed, pending): (Vec<_>, Vec<_>) = open.partition(|request| request.uid() == started_by);
    if args.cancel {
        if let (true, Some(request)) = (pending.is_empty(), committed.first()) {
            let progress = request.status.as_ref().map_or("", |status| &status.message);
            bail!("the recovery of {} has begun to restore and cannot be cancelled; {progress}", args.cluster);
        }
        ensure!(!pending.is_empty(), "{} has no recovery that can be cancelled", args.cluster);
        for request in pending {
            api.delete(&request.name_any(), &DeleteParams::default())
                .await
                .map_err(|e| explain(&e, "delete the ConsistentRecovery"))?;
        }
        return Ok(print("the recovery is cancelled\n")?);
    }
    let backup = args
        .backup_claim
        .clone()
        .map(|claim_name| BackupLocation::on_claim(claim_name, args.backup_path.clone().unwrap_or_default()));
    let spec = ConsistentRecoverySpec {
        cluster_name: args.cluster.clone(),
        backup,
        lost_members: args.lost.clone(),
        ..ConsistentRecoverySpec::default()
    };
    let request = match (pending.first(), committed.first()) {
        (Some(request), _) => {
            let ConsistentRecoverySpec { backup, lost_members, .. } = merged(&request.spec, spec);
            let backup = replacement(json!(request.spec.backup), json!(backup));
            edit(&api, &request.name_any(), json!({"backup": backup, "lostMembers": lost_members})).await?
        }
        (None, Some(request)) if merged(&request.spec, spec.clone()) == request.spec => request.clone(),
        (None, _) => create(&api, &cluster, spec).await?,
    };
    follow(&api, &request.name_any(), args).await
}

/// Repeating the command adds to the request, so that `--yes` alone approves the plan that was shown.
fn merged(existing: &ConsistentRecoverySpec, given: ConsistentRecoverySpec) -> ConsistentRecoverySpec {
    let mut spec = existing.clone();
    spec.backup = given.backup.or(spec.backup);
    spec.lost_members.extend(given.lost_members.into_iter().filter(|member| !existing.lost_members.contains(member)));
    spec
}

/// The merge patch that leaves no field of `old` beside those of `new`.
fn replacement(old: Value, mut new: Value) -> Value {
    if let (Value::Object(old), Some(new)) = (old, new.as_object_mut()) {
        for (field, _) in old {
            new.entry(field).or_insert(Value::Null);
        }
    }
    new
}

async fn create(
    api: &Api<ConsistentRecovery>,
    cluster: &ConsistentCluster,
    spec: ConsistentRecoverySpec,
) -> Result<ConsistentRecovery> {
    let mut request = ConsistentRecovery::new("", spec);
    request.metadata.name = None;
    request.metadata.generate_name = Some(format!("{}-recovery-", cluster.name_any()));
    request.owner_references_mut().extend(cluster.owner_ref(&()));
    api.create(&PostParams::default(), &request).await.map_err(|e| explain(&e, "create a ConsistentRecovery"))
}

async fn edit(api: &Api<ConsistentRecovery>, name: &str, spec: Value) -> Result<ConsistentRecovery> {
    let change = Patch::Merge(json!({"spec": spec}));
    api.patch(name, &PatchParams::default(), &change).await.map_err(|e| explain(&e, "edit the ConsistentRecovery"))
}

async fn follow(api: &Api<ConsistentRecovery>, name: &str, args: &RecoverArgs) -> Result<()> {
    let mut since = Instant::now();
    let mut last = "the operator has not processed the request; see `kubectl quorate status`".to_owned();
    while since.elapsed() < args.timeout {
        tokio::time::sleep(POLL).await;
        let request = match api.get_opt(name).await {
            Ok(Some(request)) => request,
            Ok(None) => bail!("ConsistentRecovery {name} was deleted"),
            Err(error) => {
                last = explain(&error, "read the ConsistentRecovery").to_string();
                continue;
            }
        };
        let is_current = |status: &&RecoveryStatus| {
            request.is_finished() || Some(status.observed_generation) == request.metadata.generation
        };
        let Some(status) = request.status.as_ref().filter(is_current) else { continue };
        match status.phase {
            RecoveryPhase::Completed => return Ok(print(&format!("{}\n", status.message))?),
            RecoveryPhase::Failed => bail!("{}", status.message),
            RecoveryPhase::Blocked => bail!("{}. The request remains; --cancel withdraws it", status.message),
            RecoveryPhase::AwaitingApproval if request.spec.approve != status.plan_hash => {
                print(&plan_text(status))?;
                ensure!(
                    args.yes || confirm()?,
                    "not approved, and members that were stopped remain so; repeat with --yes or --cancel"
                );
                edit(api, name, json!({"approve": status.plan_hash})).await?;
                since = Instant::now();
            }
            _ if status.message != last => {
                note(&status.message);
                last.clone_from(&status.message);
            }
            _ => {}
        }
    }
    bail!(
        "not done after {} s: {last}. The recovery continues; repeat the command to follow it",
        args.timeout.as_secs()
    )
}

fn plan_text(status: &RecoveryStatus) -> String {
    let copies = status.copies.iter().map(|copy| {
        format!("{:<9}{}: {}\n", if copy.usable { "found" } else { "unusable" }, copy.claim_name, copy.summary)
    });
    let source = status.source.iter().map(|source| format!("source   {}/{}\n", source.name(), source.path));
    copies.chain(source).chain(status.possible_loss.iter().map(|loss| format!("loss     {loss}\n"))).collect()
}

fn confirm() -> Result<bool> {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        note("Rebuild the cluster from this source? Old volumes are kept. [y/N]");
        std::io::stdin().read_line(&mut answer)?;
    }
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
