//! Follows a ConsistentRecovery: prints its progress and its plan, and asks for the approval.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use kube::Api;
use quorate_api::{ConsistentRecovery, RecoveryPhase, RecoveryStatus, printable_copy};
use quorate_process::{note, print};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_units::counted;
use serde_json::json;

use super::{RecoverArgs, edit};
use crate::connect::{Connection, causes, explain};
use crate::transactions::reach;

const POLL: Duration = Duration::from_millis(500);
/// The timeout for reading a summary of the cluster's current data. If it expires, the recovery plan is shown without
/// the summary.
const CONTENTS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn follow(
    connection: &Connection,
    api: &Api<ConsistentRecovery>,
    name: &str,
    args: &RecoverArgs,
) -> Result<()> {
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
        let status = &printable_copy(status);
        match status.phase {
            RecoveryPhase::Completed => return Ok(print(&format!("{}\n", status.message))?),
            RecoveryPhase::Failed => bail!("{}", status.message),
            RecoveryPhase::Blocked => {
                bail!(
                    "{}. The request remains until a new request replaces it, or --cancel withdraws it",
                    status.message
                )
            }
            RecoveryPhase::AwaitingApproval if request.spec.approve != status.plan_hash => {
                review(connection, request.spec.replace_data, status, args).await?;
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
        "the recovery is not done after {} s: {last}. The recovery continues; repeat the command to watch its progress",
        args.timeout.as_secs()
    )
}

/// Prints the plan, and fails unless the user approves it.
async fn review(connection: &Connection, is_serving: bool, status: &RecoveryStatus, args: &RecoverArgs) -> Result<()> {
    // Read the summary of the cluster's current data here. The operator cannot include it in the recovery plan, because
    // every write would then change the plan and invalidate the approval.
    let current = if is_serving { Some(current_contents(connection, &args.cluster).await) } else { None };
    print(&plan_text(status, (&connection.namespace, &args.cluster), current))?;
    let (question, meanwhile) = if is_serving {
        ("Stop the cluster and replace all of its data? Old volumes are kept. [y/N]", "the cluster is unchanged")
    } else {
        ("Rebuild the cluster from this source? Old volumes are kept. [y/N]", "the members remain stopped")
    };
    if args.yes || confirm(question)? {
        Ok(())
    } else {
        bail!("not approved, and {meanwhile}; repeat with --yes or --cancel")
    }
}

async fn current_contents(connection: &Connection, cluster: &str) -> String {
    let read = async {
        let all = RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let mut client = KvClient::new(reach(connection, cluster, None).await?);
        anyhow::Ok(client.range(all).await.map_err(|status| anyhow::anyhow!("{}", status.message()))?.into_inner())
    };
    match tokio::time::timeout(CONTENTS_TIMEOUT, Box::pin(read)).await {
        Ok(Ok(found)) => {
            format!("{} at revision {}", counted(found.count, "key"), found.header.unwrap_or_default().revision)
        }
        Ok(Err(error)) => format!("unknown: {}", causes(error.as_ref())),
        Err(_) => format!("unknown: no answer within {} s", CONTENTS_TIMEOUT.as_secs()),
    }
}

fn plan_text(status: &RecoveryStatus, (namespace, cluster): (&str, &str), current: Option<String>) -> String {
    let copies = status
        .copies
        .iter()
        .map(|copy| (if copy.usable { "found" } else { "unusable" }, format!("{}: {}", copy.claim_name, copy.summary)));
    let source = status.source.as_ref().map(|source| {
        let backup = source.backup_name.as_ref().map(|name| format!(", backup {name}")).unwrap_or_default();
        ("source", format!("{}{backup}", source.address(namespace, cluster)))
    });
    let current = current.map(|contents| ("current", contents));
    let loss = status.possible_loss.clone().map(|loss| ("loss", loss));
    copies.chain(source).chain(current).chain(loss).map(|(label, text)| format!("{label:<9}{text}\n")).collect()
}

pub(crate) fn confirm(question: &str) -> Result<bool> {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        note(question);
        std::io::stdin().read_line(&mut answer)?;
    }
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_plan_shows_the_source_the_current_contents_and_the_possible_loss() {
        let status = json!({
            "observedGeneration": 1, "phase": "AwaitingApproval", "message": "", "possibleLoss": "later writes are lost",
            "copies": [{"claimName": "s3://backups", "usable": true, "summary": "backup of 2 keys at revision 7"}],
            "source": {"repository": {"url": "s3://backups"}, "backupName": "nightly"},
        });
        let current = Some("9 keys at revision 30".to_owned());
        let text = plan_text(&serde_json::from_value(status).unwrap(), ("shop", "orders"), current);
        let expected = [
            "found    s3://backups: backup of 2 keys at revision 7",
            "source   s3://backups/shop/orders, backup nightly",
            "current  9 keys at revision 30",
            "loss     later writes are lost",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
