//! Transactions across clusters from a shell. Ends with 0 if the transaction is committed, with 1 if it was aborted, and with 2 if
//! nobody knows.

use std::error::Error as _;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Parser;
use quorate_node::dial::{self, TlsFiles};
use quorate_proto::etcdserverpb as etcd;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::resolve_request::Decision;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;

const HELP: &str = "\
COMMAND is one of
  PARTICIPANT: [if KEY=VALUE] [unless KEY] [get KEY] [put KEY=VALUE] [del KEY] … [PARTICIPANT: …]
      execute these operations atomically
  list           list coordinated and in-doubt transactions
  show ID        one transaction, with the operations of each participant while it is open
  watch [ID]     follow the state of one transaction, or of all
  resolve ID     abort an undecided transaction, or apply the coordinator's decision to one in doubt
  resolve ID commit|abort
      force an outcome if the coordinator cannot know it; compare the clusters first
  --gone NAME resolve ID [commit|abort]
      at the coordinator: stops waiting for a participant that was destroyed or restored without the transaction
Exits with 0 if the transaction is committed, 1 if it was aborted, 2 if it is undecided or the request failed.

quorate-tx --endpoint http://10.0.1.1:2379 stock: if apples=5 put apples=4  billing: unless bill/7 put bill/7=apple";

/// Changes keys in several clusters atomically.
#[derive(Parser, Debug)]
#[command(name = "quorate-tx", version, after_help = HELP)]
struct TransactionArgs {
    /// Client URL of a member of the cluster that coordinates.
    #[arg(long, env = "QUORATE_TX_ENDPOINT", default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    /// CA certificates in PEM format, for https:// endpoints
    #[arg(long, env = "QUORATE_TX_CACERT", value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate in PEM format.
    #[arg(long, env = "QUORATE_TX_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of --cert.
    #[arg(long, env = "QUORATE_TX_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Use three-phase commit, in which a majority of the participants can decide without the coordinator.
    #[arg(long)]
    three_phase: bool,
    /// Milliseconds to wait for locks of other transactions, below 10000.
    #[arg(long, default_value_t = 0)]
    lock_wait: u64,
    /// A version 7 UUID that makes retries of this transaction idempotent.
    #[arg(long, default_value = "")]
    client_id: String,
    /// Commit only while this lock of the coordinating cluster is held: the value of the lock's quorate-fence trailer.
    #[arg(long, value_name = "FENCE")]
    fence: Option<AsciiMetadataValue>,
    /// With resolve: the cluster that coordinates will never answer again. Refused if it answers.
    #[arg(long)]
    coordinator_is_gone: bool,
    /// With resolve: a participant that was destroyed for good, as the settings call it. May be given again.
    #[arg(long, value_name = "NAME")]
    gone: Vec<String>,
    #[arg(required = true, value_name = "COMMAND")]
    words: Vec<String>,
}

/// In the words of the member that refused, or of what cut the connection.
fn refused(status: tonic::Status) -> anyhow::Error {
    match std::iter::successors(status.source(), |&error| error.source()).last() {
        Some(cause) => anyhow::anyhow!("{}: {cause}", status.message()),
        None => anyhow::anyhow!("{}", status.message()),
    }
}

fn compare(key: &str, target: CompareTarget, given: TargetUnion) -> etcd::Compare {
    etcd::Compare {
        key: key.to_owned().into(),
        result: CompareResult::Equal.into(),
        target: target.into(),
        target_union: Some(given),
        ..Default::default()
    }
}

fn pair<'a>(verb: &str, word: &'a str) -> Result<(&'a str, &'a str)> {
    word.split_once('=').with_context(|| format!("{verb} {word}: write {verb} KEY=VALUE"))
}

fn shares(words: &[String]) -> Result<Vec<pb::Share>> {
    let mut shares: Vec<pb::Share> = Vec::new();
    let mut words = words.iter().map(String::as_str);
    while let Some(verb) = words.next() {
        if let Some(name) = verb.strip_suffix(':') {
            shares.push(pb::Share { participant: name.to_owned(), ..Default::default() });
            continue;
        }
        let share =
            shares.last_mut().with_context(|| format!("{verb}: name a participant first, as in stock: {verb} …"))?;
        let word = words.next().with_context(|| format!("{verb}: what comes after it is missing"))?;
        let key = || word.to_owned().into();
        let operation = match verb {
            "if" => {
                let (key, value) = pair(verb, word)?;
                share.compare.push(compare(key, CompareTarget::Value, TargetUnion::Value(value.to_owned().into())));
                continue;
            }
            "unless" => {
                share.compare.push(compare(word, CompareTarget::Version, TargetUnion::Version(0)));
                continue;
            }
            "get" => Request::RequestRange(etcd::RangeRequest { key: key(), ..Default::default() }),
            "del" => Request::RequestDeleteRange(etcd::DeleteRangeRequest { key: key(), ..Default::default() }),
            "put" => {
                let (key, value) = pair(verb, word)?;
                let (key, value) = (key.to_owned().into(), value.to_owned().into());
                Request::RequestPut(etcd::PutRequest { key, value, ..Default::default() })
            }
            other => bail!("{other}: use if, unless, get, put or del, or end the name of a participant with a colon"),
        };
        share.operations.push(etcd::RequestOp { request: Some(operation) });
    }
    Ok(shares)
}

fn describe(operation: &etcd::RequestOp) -> Option<String> {
    match operation.request.as_ref()? {
        Request::RequestRange(range) => Some(format!("get {}", range.key.escape_ascii())),
        Request::RequestPut(put) => Some(format!("put {}={}", put.key.escape_ascii(), put.value.escape_ascii())),
        Request::RequestDeleteRange(delete) => Some(format!("del {}", delete.key.escape_ascii())),
        Request::RequestTxn(_) => None,
    }
}

fn show(transaction: &pb::Transaction) {
    let why = if transaction.message.is_empty() { String::new() } else { format!(": {}", transaction.message) };
    println!("{} {} {} ms{why}", transaction.id, transaction.state().as_str_name(), transaction.age_ms);
    for one in &transaction.participants {
        // It has none before it has done its share.
        let at = if one.revision > 0 { format!(" at revision {}", one.revision) } else { String::new() };
        let abandoned = if one.abandoned { " (abandoned: it may not have applied the decision)" } else { "" };
        println!("  {}{at}{abandoned}", one.participant);
        for operation in one.share.iter().flat_map(|share| &share.operations).filter_map(describe) {
            println!("    {operation}");
        }
        for kv in &one.kvs {
            println!("    {}={}", String::from_utf8_lossy(&kv.key), String::from_utf8_lossy(&kv.value));
        }
    }
}

async fn list(client: &mut TransactionsClient<Channel>) -> Result<ExitCode> {
    let listed = client.list(pb::ListTransactionsRequest::default()).await.map_err(refused)?.into_inner();
    if listed.coordinated.is_empty() && listed.in_doubt.is_empty() {
        println!("no transaction is open here, and none is in doubt");
    }
    listed.coordinated.iter().for_each(show);
    for one in &listed.in_doubt {
        let keys: Vec<_> = one.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        println!("{} in doubt here for {} ms, keys locked: {}", one.id, one.age_ms, keys.join(" "));
    }
    Ok(ExitCode::SUCCESS)
}

async fn watch(client: &mut TransactionsClient<Channel>, id: String) -> Result<ExitCode> {
    let mut states = client.watch(pb::WatchTransactionsRequest { id }).await.map_err(refused)?.into_inner();
    let mut last = ExitCode::SUCCESS;
    while let Some(transaction) = states.message().await.map_err(refused)? {
        show(&transaction);
        last = code_of(&transaction);
    }
    Ok(last)
}

fn code_of(transaction: &pb::Transaction) -> ExitCode {
    use pb::TransactionState as State;
    match transaction.state() {
        State::PreCommitted | State::Committing | State::Committed => ExitCode::SUCCESS,
        // This state is the decision of two-phase commit, but not of three-phase commit.
        State::Prepared if transaction.message == "decided, applying" => ExitCode::SUCCESS,
        State::Aborting | State::Aborted => ExitCode::from(1),
        State::Unknown | State::Initiated | State::Preparing | State::Prepared | State::PreCommitting => {
            ExitCode::from(2)
        }
    }
}

async fn run(args: TransactionArgs) -> Result<ExitCode> {
    let files = TlsFiles::new([&args.cacert, &args.cert, &args.key]);
    let channel = dial::connect(std::slice::from_ref(&args.endpoint), files).await?;
    let mut client = TransactionsClient::new(channel);
    let words: Vec<&str> = args.words.iter().map(String::as_str).collect();
    let (coordinator_is_gone, gone) = (args.coordinator_is_gone, args.gone);
    let resolving = |id: &str, decision: Decision| pb::ResolveRequest {
        id: id.to_owned(),
        decision: decision.into(),
        coordinator_is_gone,
        gone: gone.clone(),
    };
    let transaction = match words[..] {
        ["list"] => return list(&mut client).await,
        ["watch"] => return watch(&mut client, String::new()).await,
        ["watch", id] => return watch(&mut client, id.to_owned()).await,
        ["show", id] => client.get(pb::GetTransactionRequest { id: id.to_owned() }).await.map_err(refused)?,
        ["resolve", id] => client.resolve(resolving(id, Decision::AsDecided)).await.map_err(refused)?,
        ["resolve", id, "commit"] => client.resolve(resolving(id, Decision::Commit)).await.map_err(refused)?,
        ["resolve", id, "abort"] => client.resolve(resolving(id, Decision::Abort)).await.map_err(refused)?,
        _ => {
            let protocol = if args.three_phase { pb::Protocol::ThreePhase } else { pb::Protocol::TwoPhase };
            let shares = shares(&args.words)?;
            let (client_id, lock_wait_ms) = (args.client_id, args.lock_wait);
            let mut request =
                tonic::Request::new(pb::ExecuteRequest { client_id, shares, protocol: protocol.into(), lock_wait_ms });
            if let Some(fence) = args.fence {
                request.metadata_mut().insert("quorate-fence", fence);
            }
            client.execute(request).await.map_err(refused)?
        }
    };
    let transaction = transaction.into_inner();
    show(&transaction);
    Ok(code_of(&transaction))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run(TransactionArgs::parse()).await.unwrap_or_else(|error| {
        eprintln!("quorate-tx: {error:#}");
        ExitCode::from(2)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Vec<pb::Share>> {
        shares(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn only_a_decision_to_commit_exits_with_zero() {
        use pb::TransactionState::{Aborting, Committing, PreCommitting, Prepared, Preparing};
        for (state, message, code) in [
            (Preparing, "", 2),
            (Prepared, "", 2),
            (PreCommitting, "", 2),
            (Prepared, "decided, applying", 0),
            (Committing, "", 0),
            (Aborting, "", 1),
        ] {
            let transaction = pb::Transaction { state: state.into(), message: message.into(), ..Default::default() };
            assert_eq!(code_of(&transaction), ExitCode::from(code), "{state:?}");
        }
    }

    #[test]
    fn a_refusal_is_told_in_the_words_of_the_member() {
        let told = refused(tonic::Status::failed_precondition("participant \"b\" is not known"));
        assert_eq!(format!("{told:#}"), "participant \"b\" is not known");
    }

    #[test]
    fn words_become_shares_or_are_refused_with_a_remedy() {
        let shares = parsed("stock: if apples=5 put apples=4 get pears billing: unless b put b=1 del c").unwrap();
        let sizes: Vec<_> =
            shares.iter().map(|one| (&one.participant[..], one.compare.len(), one.operations.len())).collect();
        assert_eq!(sizes, [("stock", 1, 2), ("billing", 1, 2)]);
        for (text, part) in [
            ("put a=1", "name a participant first"),
            ("a: put", "is missing"),
            ("a: put b", "put KEY=VALUE"),
            ("a: set b=1", "use if, unless"),
        ] {
            let refused = format!("{:#}", parsed(text).unwrap_err());
            assert!(refused.contains(part), "{refused}");
        }
    }
}
