//! `kubectl quorate tx`: lists, shows and resolves cross-cluster transactions. It finds the cluster, and
//! `quoratectl tx` shows or resolves the transaction.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use quorate_api::{ConsistentCluster, names};
use quorate_client::{ClientConfig, Connection as MemberConnection, Pem};
use quorate_ctl::{ForcedDecision, Quoratectl, TxCommand};
use quorate_process::{note, print, printable_line};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use quorate_units::counted;
use serde_json::{Value, json};

use crate::args::{ConnectArgs, TransactionsCommand};
use crate::connect::{Connection, causes};
use crate::ctl;
use crate::etcdctl::running_members;
use crate::forward::{ForwardFailure, forward};
use crate::port::MemberPort;
use crate::screen::{ago, table};

/// The timeout of a call to a member. It is long enough for the member to wait for a leader to be elected.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The connection timeout, which includes opening the port-forward.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The keep-alive timeout. It is long because a ping can queue behind a backup in a slow port-forward.
const PING_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of locked keys shown for an in-doubt transaction.
const KEYS_SHOWN: usize = 3;

/// # Errors
/// Fails if no member is reachable, or the member rejects the request.
pub async fn run(connect: &ConnectArgs, command: &TransactionsCommand) -> Result<ExitCode> {
    let connection = &Connection::open(connect).await?;
    let (name, command) = match command.clone() {
        TransactionsCommand::List { cluster, over, json } => {
            return list(connection, cluster.as_deref(), over, json).await.map(|()| ExitCode::SUCCESS);
        }
        TransactionsCommand::Get { id, cluster } => {
            (coordinator(connection, &id, cluster).await?, TxCommand::Show { id })
        }
        TransactionsCommand::Resolve { id, cluster, decision, coordinator_is_gone, gone, dry_run } => {
            let name = coordinator(connection, &id, cluster).await?;
            let cluster = connection.cluster(&name).await?;
            let in_doubt = transactions(connection, &name, false).await?.in_doubt;
            note(&intended(&cluster, &id, in_doubt.iter().find(|one| one.id == id), decision));
            if dry_run {
                return Ok(ExitCode::SUCCESS);
            }
            (name, TxCommand::Resolve { id, decision, coordinator_is_gone, gone })
        }
    };
    ctl::run_command(connect, &name, Quoratectl::tx(command)).await
}

async fn transactions(connection: &Connection, cluster: &str, over: bool) -> Result<pb::ListTransactionsResponse> {
    let mut client = TransactionsClient::new(reach(connection, cluster, None).await?);
    let listed = tokio::time::timeout(CALL_TIMEOUT, client.list(pb::ListTransactionsRequest { over, limit: 0 })).await;
    Ok(listed.context("the member does not respond")?.map_err(|status| anyhow!("{}", status.message()))?.into_inner())
}

async fn list(connection: &Connection, cluster: Option<&str>, over: bool, as_json: bool) -> Result<()> {
    let clusters = match cluster {
        Some(name) => vec![connection.cluster(name).await?],
        None => connection.list().await?,
    };
    let mut listed = Vec::new();
    for found in clusters {
        let name = found.metadata.name.unwrap_or_default();
        match transactions(connection, &name, over).await {
            Ok(answer) => listed.push((name, answer)),
            Err(error) if cluster.is_some() => return Err(error),
            Err(error) => note(&format!("{name} is left out: {}", causes(error.as_ref()))),
        }
    }
    Ok(print(&if as_json { format!("{}\n", as_value(&listed)) } else { rows(&listed) })?)
}

/// Finds the cluster that coordinates a transaction. A transaction ID starts with the coordinator's cluster ID.
async fn coordinator(connection: &Connection, id: &str, cluster: Option<String>) -> Result<String> {
    if let Some(name) = cluster {
        return Ok(name);
    }
    let clusters = connection.list().await?;
    coordinator_among(&clusters, id).with_context(|| {
        format!(
            "no ConsistentCluster in namespace {} coordinates {id:?}; use --cluster to name a cluster that participates in the transaction",
            connection.namespace
        )
    })
}

fn coordinator_among(clusters: &[ConsistentCluster], id: &str) -> Option<String> {
    let coordinator = id.split('.').next().filter(|id| !id.is_empty())?;
    let is_it = |cluster: &&ConsistentCluster| {
        cluster.status.as_ref().and_then(|status| status.cluster_id.as_deref()) == Some(coordinator)
    };
    clusters.iter().find(is_it)?.metadata.name.clone()
}

/// Describes what a request to resolve a transaction would do. The coordinator case is checked first, because the
/// coordinating cluster can also be a participant that has prepared the transaction.
fn intended(
    cluster: &ConsistentCluster,
    id: &str,
    in_doubt: Option<&pb::InDoubt>,
    decision: Option<ForcedDecision>,
) -> String {
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    let word = decision.map(|decision| format!("{decision:?}").to_lowercase());
    if coordinator_among(std::slice::from_ref(cluster), id).is_some() {
        let word = word.as_deref().unwrap_or("abort");
        return format!(
            "{name} coordinates {id} and would be asked to {word} it; the request is refused unless the transaction can still be aborted"
        );
    }
    let Some(one) = in_doubt else {
        return format!(
            "{name} does not coordinate {id}, and would resolve the transaction only if it is in doubt on that cluster"
        );
    };
    let (age, keys) = (age(one.age_ms), keys(&one.keys));
    match word {
        None => format!(
            "{name} prepared {id} {age} ago and locks {keys}; {name} would ask the coordinator and apply the coordinator's decision"
        ),
        Some(word) => format!(
            "{name} prepared {id} {age} ago and locks {keys}; it would be asked to {word} it, and refuses if other clusters can determine the outcome"
        ),
    }
}

/// Connects through a port-forward to the named member, or to any running member. The member forwards requests to its
/// leader. The caller must set timeouts on its calls.
///
/// # Errors
/// Fails if no member's pod is reachable, or the client certificate cannot be read.
pub async fn reach(connection: &Connection, cluster: &str, named: Option<&str>) -> Result<MemberConnection> {
    let (found, members) = running_members(connection, cluster).await?;
    let port = MemberPort::privileged(&found);
    let member = members.iter().find(|member| named.is_none_or(|named| *member == named));
    let member = member.with_context(|| match named {
        Some(named) => {
            format!("{named} is not a running member of {cluster}; the running members are {}", members.join(", "))
        }
        None => format!("{cluster} has no running pod"),
    })?;
    let pods: Api<Pod> = Api::namespaced(connection.client.clone(), &connection.namespace);
    let failed = ForwardFailure::default();
    let local = forward(pods, names::pod(member), port.number, failed.clone()).await?;
    let scheme = if port.uses_tls { "https" } else { "http" };
    let mut config = ClientConfig {
        dial_timeout: CONNECT_TIMEOUT,
        keepalive_timeout: PING_TIMEOUT,
        ..ClientConfig::new([format!("{scheme}://{local}")])
    };
    if port.uses_tls {
        let secret = port.certificate(connection).await?;
        config.cert = Some(pem(&secret, "tls.crt")?);
        config.key = Some(pem(&secret, "tls.key")?);
        config.ca = Some(pem(&secret, "ca.crt")?);
    }
    match Box::pin(MemberConnection::open(config)).await {
        Ok(opened) => Ok(opened),
        Err(error) => match failed.take() {
            Some(reason) => bail!("{reason}"),
            None => Err(anyhow::Error::new(error).context(format!("{member} cannot be reached"))),
        },
    }
}

fn pem(secret: &BTreeMap<String, ByteString>, name: &str) -> Result<Pem> {
    let bytes = secret.get(name).with_context(|| format!("the Secret has no {name}"))?;
    Ok(Pem::Bytes(bytes.0.clone()))
}

fn age(ms: u64) -> String {
    ago(i64::try_from(ms).unwrap_or(i64::MAX))
}

fn keys(keys: &[impl AsRef<[u8]>]) -> String {
    let named: Vec<_> = keys.iter().take(KEYS_SHOWN).map(printable_line).collect();
    match keys.len().saturating_sub(KEYS_SHOWN) {
        0 => named.join(", "),
        more => format!("{} and {}", named.join(", "), counted(more, "more key")),
    }
}

/// Formats the transactions of all clusters, one per line.
pub fn rows(listed: &[(String, pb::ListTransactionsResponse)]) -> String {
    let mut rows = Vec::new();
    for (cluster, answer) in listed {
        rows.extend(answer.in_doubt.iter().map(|one| {
            [
                cluster.clone(),
                one.id.clone(),
                "IN DOUBT".to_owned(),
                age(one.age_ms),
                format!("locks {}", keys(&one.keys)),
            ]
        }));
        rows.extend(answer.coordinated.iter().map(|one| {
            let names: Vec<_> = one.participants.iter().map(|participant| participant.participant.as_str()).collect();
            let why = if one.message.is_empty() { String::new() } else { format!(": {}", one.message) };
            [
                cluster.clone(),
                one.id.clone(),
                one.state().as_str_name().to_owned(),
                age(one.age_ms),
                printable_line(format!("{}{why}", names.join(", "))),
            ]
        }));
    }
    if rows.is_empty() {
        return "no transaction with another cluster is under way\n".to_owned();
    }
    table(&["CLUSTER", "TRANSACTION", "STATE", "AGE", "PARTICIPANTS"], &rows, 5)
}

fn as_value(listed: &[(String, pb::ListTransactionsResponse)]) -> Value {
    let participant = |one: &pb::ParticipantResult| json!({"name": one.participant, "revision": one.revision});
    let coordinated = |one: &pb::Transaction| {
        json!({
            "id": one.id, "state": one.state().as_str_name(), "message": one.message, "ageMs": one.age_ms,
            "participants": one.participants.iter().map(participant).collect::<Vec<_>>(),
        })
    };
    let in_doubt = |one: &pb::InDoubt| {
        let keys: Vec<_> = one.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
        json!({"id": one.id, "ageMs": one.age_ms, "keys": keys})
    };
    let clusters = listed.iter().map(|(cluster, answer)| {
        json!({
            "cluster": cluster,
            "coordinated": answer.coordinated.iter().map(coordinated).collect::<Vec<_>>(),
            "inDoubt": answer.in_doubt.iter().map(in_doubt).collect::<Vec<_>>(),
        })
    });
    clusters.collect()
}

#[cfg(test)]
mod tests {
    use quorate_api::{ConsistentClusterSpec, ConsistentClusterStatus};

    use super::*;

    fn transaction(state: pb::TransactionState, revisions: [i64; 2]) -> pb::Transaction {
        let result = |(name, revision): (&str, i64)| pb::ParticipantResult {
            participant: name.to_owned(),
            revision,
            ..Default::default()
        };
        pb::Transaction {
            id: "1f.1.812".to_owned(),
            state: state.into(),
            age_ms: 3_000,
            participants: ["orders", "stock"].into_iter().zip(revisions).map(result).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn in_doubt_transactions_show_their_locked_keys() {
        let keys = ["a", "b", "c", "d", "e"].map(|key| key.into()).to_vec();
        let in_doubt = vec![pb::InDoubt { id: "2e.1.7".to_owned(), age_ms: 200_000, keys }];
        let coordinated = vec![transaction(pb::TransactionState::Preparing, [0, 0])];
        let listed = [("orders".to_owned(), pb::ListTransactionsResponse { coordinated, in_doubt })];
        let text = rows(&listed);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "orders   2e.1.7       IN DOUBT   3 min  locks a, b, c and 2 more keys");
        assert_eq!(lines[2], "orders   1f.1.812     PREPARING  3 s    orders, stock");
        assert!(rows(&[]).contains("no transaction"));
    }

    #[test]
    fn keys_and_abort_messages_cannot_forge_a_row() {
        let in_doubt = vec![pb::InDoubt { keys: vec!["\x1b[2J\nrow".into()], ..Default::default() }];
        let coordinated = vec![pb::Transaction { message: "\x1b[2J\nrow".to_owned(), ..Default::default() }];
        let text = rows(&[("orders".to_owned(), pb::ListTransactionsResponse { coordinated, in_doubt })]);
        assert_eq!((text.lines().count(), text.matches(r"\x1b[2J\nrow").count()), (3, 2), "{text}");
    }

    #[test]
    fn coordinator_is_found_from_the_transaction_id() {
        let mut cluster = ConsistentCluster::new("orders", ConsistentClusterSpec::default());
        cluster.status =
            Some(ConsistentClusterStatus { cluster_id: Some("1f".to_owned()), ..ConsistentClusterStatus::default() });
        let in_doubt = pb::InDoubt { id: "1f.1.812".to_owned(), age_ms: 3_000, keys: vec!["a".into()] };
        let own = intended(&cluster, "1f.1.812", Some(&in_doubt), None);
        assert!(own.starts_with("orders coordinates 1f.1.812 and would be asked to abort it"), "{own}");
        let other = intended(&cluster, "2e.1.7", Some(&in_doubt), None);
        assert!(other.contains("would ask the coordinator"), "{other}");
        let unknown = intended(&cluster, "2e.1.7", None, None);
        assert!(unknown.starts_with("orders does not coordinate 2e.1.7"), "{unknown}");
        let clusters = [cluster];
        assert_eq!(coordinator_among(&clusters, "1f.1.812").as_deref(), Some("orders"));
        assert_eq!(coordinator_among(&clusters, "1.1.812"), None);
        assert_eq!(coordinator_among(&clusters, ""), None);
    }
}
