//! `kubectl quorate recover`: creates a ConsistentRecovery, shows its plan, and approves it on confirmation.

mod follow;
mod source;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Resource, ResourceExt};
use quorate_api::{ConsistentCluster, ConsistentRecovery, ConsistentRecoverySpec, StoredIdentity};
use quorate_process::print;
use serde_json::{Value, json};

use self::source::SourceArgs;
use crate::args::duration;
use crate::connect::{Connection, explain};
pub(crate) use follow::confirm;

#[derive(Args, Debug, Clone)]
pub struct RecoverArgs {
    /// Name of the cluster
    pub cluster: String,
    #[command(flatten)]
    source: SourceArgs,
    /// Replace all data with the selected backup, even though the cluster still serves clients. The cluster stops once
    /// the recovery is approved
    #[arg(long)]
    pub replace_data: bool,
    /// Allow recovery from a backup of another cluster. Pass the cluster ID that the error message reports
    #[arg(long, value_name = "ID")]
    pub from_cluster: Option<String>,
    /// If a volume's log is damaged, recover the writes that precede the damage. The plan states what is lost
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Members that are permanently down. The recovery does not wait for their pods or read their volumes
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub lost: Vec<String>,
    /// Accept the possible loss without asking
    #[arg(short, long)]
    pub yes: bool,
    /// Withdraw a recovery that is not approved yet
    #[arg(long, conflicts_with_all = ["yes", "lost", "replace_data", "from_cluster", "accept_data_loss", "SourceArgs"])]
    pub cancel: bool,
    /// How long to wait, such as 90s or 1h
    #[arg(long, default_value = "10m", value_parser = duration)]
    pub timeout: Duration,
}

/// Starts a recovery, or continues the one in progress.
///
/// # Errors
/// Fails if the recovery is rejected, blocked, not approved, or not completed in time.
pub async fn run(connection: &Connection, args: &RecoverArgs) -> Result<()> {
    let cluster = connection.cluster(&args.cluster).await?;
    let api = Api::<ConsistentRecovery>::namespaced(connection.client.clone(), &connection.namespace);
    let all = api.list(&ListParams::default()).await.map_err(|e| explain(&e, "list ConsistentRecoveries"))?;
    let open = all.into_iter().filter(|request| request.spec.cluster_name == args.cluster && !request.is_finished());
    let started_by = StoredIdentity::of(&cluster).recovery;
    let (committed, mut pending): (Vec<_>, Vec<_>) = open.partition(|request| request.uid() == started_by);
    if args.cancel {
        return cancel(&api, &args.cluster, &pending, committed.first()).await;
    }
    // The operator acts on the oldest request that is not blocked.
    pending.sort_by_key(|request| (request.is_blocked(), request.creation_timestamp()));
    let current = pending.first().or(committed.first());
    let given = given_spec(connection, args, current.map(|request| &request.spec)).await?;
    let request = match (pending.first(), committed.first()) {
        (Some(request), _) => match merged(&request.spec, given) {
            // The request is blocked and unchanged, so replace it with a new request. The operator inspects the data
            // source once per request and caches the result, so it would not notice that the source has been repaired.
            spec if spec == request.spec && request.is_blocked() => create(&api, &cluster, spec).await?,
            spec => edit(&api, &request.name_any(), replacement(&json!(request.spec), json!(spec))).await?,
        },
        (None, Some(request)) if asks_for_nothing_new(&request.spec, &given) => request.clone(),
        (None, _) => create(&api, &cluster, given).await?,
    };
    follow::follow(connection, &api, &request.name_any(), args).await
}

/// Builds the recovery spec that the flags describe, and fills in the repository that holds the cluster's backups.
async fn given_spec(
    connection: &Connection,
    args: &RecoverArgs,
    current: Option<&ConsistentRecoverySpec>,
) -> Result<ConsistentRecoverySpec> {
    let existing = current.and_then(|spec| spec.backup.as_ref());
    let backup = args.source.backup(connection, &args.cluster, existing).await?;
    let is_named = backup.is_some() || existing.is_some();
    ensure!(
        is_named || !args.replace_data,
        "--replace-data needs a source: add --to-time, --to-revision, --from-backup or --backup-claim"
    );
    Ok(ConsistentRecoverySpec {
        cluster_name: args.cluster.clone(),
        fallback_backup: if is_named { None } else { source::fallback(connection, &args.cluster).await },
        backup,
        replace_data: args.replace_data,
        from_cluster: args.from_cluster.clone(),
        accept_data_loss: args.accept_data_loss,
        lost_members: args.lost.clone(),
        approve: None,
    })
}

async fn cancel(
    api: &Api<ConsistentRecovery>,
    cluster: &str,
    pending: &[ConsistentRecovery],
    committed: Option<&ConsistentRecovery>,
) -> Result<()> {
    if let (true, Some(request)) = (pending.is_empty(), committed) {
        let progress = request.status.as_ref().map_or("", |status| &status.message);
        bail!("the recovery of {cluster} has started restoring data and cannot be cancelled; {progress}");
    }
    ensure!(!pending.is_empty(), "{cluster} has no recovery that can be cancelled");
    for request in pending {
        api.delete(&request.name_any(), &DeleteParams::default())
            .await
            .map_err(|e| explain(&e, "delete the ConsistentRecovery"))?;
    }
    Ok(print("the recovery is cancelled\n")?)
}

/// Merges the given flags into the existing request. Repeating the command with only `--yes` therefore keeps the
/// request unchanged, and approves the plan that was shown.
fn merged(existing: &ConsistentRecoverySpec, given: ConsistentRecoverySpec) -> ConsistentRecoverySpec {
    let mut spec = existing.clone();
    spec.backup = given.backup.or(spec.backup);
    spec.fallback_backup = spec.fallback_backup.or(given.fallback_backup);
    spec.from_cluster = given.from_cluster.or(spec.from_cluster);
    spec.replace_data |= given.replace_data;
    spec.accept_data_loss |= given.accept_data_loss;
    spec.lost_members.extend(given.lost_members.into_iter().filter(|member| !existing.lost_members.contains(member)));
    spec
}

/// Whether the given request adds nothing to the existing one. The fallback backup is ignored, because the plugin adds
/// it automatically.
fn asks_for_nothing_new(existing: &ConsistentRecoverySpec, given: &ConsistentRecoverySpec) -> bool {
    merged(existing, ConsistentRecoverySpec { fallback_backup: None, ..given.clone() }) == *existing
}

/// The JSON merge patch that turns `old` into `new`.
fn replacement(old: &Value, mut new: Value) -> Value {
    if let (Some(old), Some(new)) = (old.as_object(), new.as_object_mut()) {
        for (field, before) in old {
            let after = new.entry(field).or_insert(Value::Null);
            *after = replacement(before, after.take());
        }
    }
    new
}

async fn create(
    api: &Api<ConsistentRecovery>,
    cluster: &ConsistentCluster,
    spec: ConsistentRecoverySpec,
) -> Result<ConsistentRecovery> {
    let mut request = ConsistentRecovery::new("", ConsistentRecoverySpec { approve: None, ..spec });
    request.metadata.name = None;
    request.metadata.generate_name = Some(format!("{}-recovery-", cluster.name_any()));
    request.owner_references_mut().extend(cluster.owner_ref(&()));
    api.create(&PostParams::default(), &request).await.map_err(|e| explain(&e, "create a ConsistentRecovery"))
}

async fn edit(api: &Api<ConsistentRecovery>, name: &str, spec: Value) -> Result<ConsistentRecovery> {
    let change = Patch::Merge(json!({"spec": spec}));
    api.patch(name, &PatchParams::default(), &change).await.map_err(|e| explain(&e, "edit the ConsistentRecovery"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn selecting_a_new_backup_clears_all_fields_of_the_previous_selection() {
        let old =
            json!({"backup": {"toRevision": 7, "repository": {"url": "s3://a", "region": "north"}}, "approve": "1"});
        let new = json!({"backup": {"repository": {"claimName": "b"}}, "approve": "1"});
        let repository = json!({"url": null, "region": null, "claimName": "b"});
        assert_eq!(
            replacement(&old, new),
            json!({"backup": {"toRevision": null, "repository": repository}, "approve": "1"})
        );
    }

    #[test]
    fn contradictory_and_malformed_flags_are_refused() {
        let parses = |flags: &str| Cli::try_parse_from(format!("quorate recover orders {flags}").split(' ')).is_ok();
        for flags in ["--cancel", "--to-time 2026-03-01T14:05:00Z --schedule nightly --yes", "--from-backup --lost a,b"]
        {
            assert!(parses(flags), "{flags}");
        }
        for flags in [
            "--to-time 14:05",
            "--to-revision 0",
            "--to-revision 7 --to-time 2026-03-01T14:05:00Z",
            "--to-revision 7 --backup-claim backups",
            "--cancel --to-revision 7",
        ] {
            assert!(!parses(flags), "{flags}");
        }
    }
}
