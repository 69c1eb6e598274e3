//! Runs the golden scripts in `tests/scripts`, which list commands and their expected output.
//! `UPDATE=1 cargo test -p quorate-state` rewrites the expected output; review the diff before committing it.
//!
//! Each block of a script consists of comment lines (`#`), command lines, `---`, output lines and an empty line. The
//! commands for keys are `put KEY VALUE [lease=N] [prev] [ignore-value] [ignore-lease]`, `del RANGE [prev]`,
//! `get RANGE [option]`, `events RANGE from=REV [limit=N]` and `compact REV`. A RANGE is `key`, `[from,end)`, `[from,)`
//! or `prefix*`. `txn` is followed by the indented lines `if COMPARE`, `then OP` and `else OP`; a nested `txn` is
//! indented further. The commands for leases are `grant LEASE TTL`, `revoke LEASE`, `expire LEASE GRANTED-AT TERM` and
//! `leases`. The commands for the cluster are `version MAJOR MINOR`, `alarm raise|lower MEMBER`,
//! `configure NAME=VALUE …` (an empty value selects the default), `settings`, `status`, `agreed` and `hash REV`. The
//! commands for cross-cluster transactions are `tx begin PARTICIPANT …`,
//! `tx step NUMBER prepare|decide|commit|finish|abort`, `tx commit|abort NUMBER`, `tx list` and `tx prepare NUMBER`,
//! which takes the same indented lines as `txn`. The options `to=INCARNATION` (default 1) and `wait` can follow the
//! number. `guard [fence=KEY@TOKEN]... [request=SESSION.NUMBER] COMMAND` adds fences or a request ID to a write.
//! `keep COMMAND…` stores a pending write, and `pending` lists the pending writes. `execute INDEX` and `drop INDEX`
//! decide the pending write that the log entry at INDEX stored. `restore` reloads the whole state from a checkpoint.
//! `nothing N` applies N entries without a command.

use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use quorate_commit::{
    AbortKind, AbortReason, Addressed, ClusterHistory, CoordinatorStep, Enlisted, Protocol, TransactionId,
};
use quorate_state::{
    BeginTransaction, ClusterVersion, Command, Compare, CompareResult, CompareTarget, DeleteRange, EventKind, Fence,
    Guard, KeyRange, KeyValue, LeaseRemainder, LeaseRemainders, Limits, Machine, PendingWrite, Put, Range, RangeResult,
    RequestId, Response, SettingChange, SortOrder, SortTarget, StateError, TransactionAnswer, TransactionCommand, Txn,
    TxnOp, View, WriteDecision,
};

#[test]
fn golden_scripts_produce_the_expected_output() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut paths: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let script = std::fs::read_to_string(&path).unwrap();
        let said = run(&script);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &said).unwrap();
            continue;
        }
        assert_eq!(said, script, "{} (UPDATE=1 rewrites it)", path.display());
    }
}

/// Returns the script with its expected output replaced by the actual output.
fn run(script: &str) -> String {
    let mut machine = Machine::new();
    let mut blocks = Vec::new();
    for block in script.trim_end().split("\n\n") {
        let input: Vec<&str> = block.lines().take_while(|line| *line != "---").collect();
        let mut said = input.join("\n");
        let commands: Vec<&str> = input.into_iter().filter(|line| !line.starts_with('#')).collect();
        if !commands.is_empty() {
            said.push_str("\n---");
        }
        let mut at = 0;
        while at < commands.len() {
            let inside = commands[at + 1..].iter().take_while(|line| line.starts_with(' ')).count();
            let answer = step(&mut machine, &commands[at..=at + inside]);
            said.push('\n');
            said.push_str(answer.trim_end());
            at += 1 + inside;
        }
        blocks.push(said);
    }
    blocks.join("\n\n") + "\n"
}

#[allow(clippy::too_many_lines, reason = "one match, each arm of which is short")]
fn step(machine: &mut Machine, lines: &[&str]) -> String {
    let words: Vec<&str> = lines[0].split_whitespace().collect();
    let view = machine.view();
    match words[0] {
        "status" => format!(
            "revision {} compacted {} pending {} changes {}",
            view.revision(),
            view.compact_revision(),
            view.compaction_pending(),
            view.change_count()
        ),
        "agreed" => format!("version {} alarms {:?}", view.cluster_version(), view.alarms().collect::<Vec<_>>()),
        "pending" => {
            let pending = view.catalog().pending_writes(0);
            let lines: Vec<String> =
                pending.map(|(index, pending)| format!("{index}: {:?}\n", pending.write)).collect();
            format!("{}count {}", lines.concat(), lines.len())
        }
        "settings" => view.catalog().settings("").map(|(name, value)| format!("{name}={value}\n")).collect(),
        "tx" if words[1] == "list" => transactions(&view),
        "registers" => view
            .catalog()
            .register_epoch()
            .map_or("none".to_owned(), |(index, epoch)| format!("epoch {index}: {}", String::from_utf8_lossy(epoch))),
        "leases" => {
            let mut out = String::new();
            for (id, lease) in view.leases().iter() {
                let keys: Vec<_> = view.leased_keys().of(id).map(|key| String::from_utf8_lossy(key)).collect();
                let left = view.catalog().lease_remainder(id).map(|left| format!(" left {left}")).unwrap_or_default();
                let keys = if keys.is_empty() { String::new() } else { format!(" keys {}", keys.join(" ")) };
                writeln!(out, "{id}: ttl {} granted at {}{left}{keys}", lease.ttl, lease.granted_at).unwrap();
            }
            out + &format!("count {}", view.leases().len())
        }
        "hash" => match view.hash_kv(number(words[1])) {
            Ok(hash) => format!("hash at {} compacted {}", hash.hash_revision, hash.compact_revision),
            Err(error) => error.message().to_owned(),
        },
        "restore" => {
            *machine = Machine::restore(view.snapshot_chunks(b"")).unwrap().machine;
            "ok".to_owned()
        }
        "nothing" => {
            for _ in 0..number(words[1]) {
                drop(machine.apply(machine.applied_index() + 1, 1, None));
            }
            "ok".to_owned()
        }
        "get" => match view.range(&get(&words[1..])) {
            Ok(result) => show_range(&result),
            Err(error) => error.message().to_owned(),
        },
        "events" => {
            let from = number(option(&words, "from=").unwrap());
            let limit = usize::try_from(option(&words, "limit=").map_or(0, number)).unwrap();
            match view.events(&range(words[1]), from, limit) {
                Ok(events) => {
                    let mut out = String::new();
                    for event in &events.events {
                        let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
                        let prev = view.prev_kv(event).map_or(String::new(), |kv| format!(" was {}", show(&kv)));
                        writeln!(out, "{kind} {}.{}{prev}", show(&event.kv), event.kv.sub_revision()).unwrap();
                    }
                    out + &format!("next {}", events.next_revision)
                }
                Err(error) => error.message().to_owned(),
            }
        }
        _ => {
            let command = command(lines);
            let checked = command.validate(Limits::default());
            let applied = machine.apply(machine.applied_index() + 1, 1, Some(&command));
            match applied.outcome {
                Ok(response) => show_response(&response, 0),
                Err(error) => {
                    format!("{}{}", error.message(), if checked.is_err() { " (before proposing)" } else { "" })
                }
            }
        }
    }
}

#[test]
fn a_nested_transaction_shares_its_parents_operation_limit() {
    let get = |times: usize| vec![TxnOp::Range(get(&["a"])); times];
    let nested = |outer: usize, inner: usize| {
        let inside = Txn { success: get(inner), ..Txn::default() };
        let success = [get(outer - 1), vec![TxnOp::Txn(inside)]].concat();
        Txn { success, ..Txn::default() }.validate(Limits::default())
    };
    assert_eq!(Txn { failure: get(128), ..Txn::default() }.validate(Limits::default()), Ok(()));
    assert_eq!(Txn { failure: get(129), ..Txn::default() }.validate(Limits::default()), Err(StateError::TooManyOps));
    assert_eq!(nested(100, 28), Ok(()));
    assert_eq!(nested(100, 29), Err(StateError::TooManyOps));
    let compares = vec![compare(&["mod", "a", "=", "0"]); 129];
    assert_eq!(Txn { compares, ..Txn::default() }.validate(Limits::default()), Err(StateError::TooManyOps));
}

// ---- output ----

fn show(kv: &KeyValue) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if kv.is_tombstone() {
        return format!("{} @{}", text(kv.key()), kv.mod_revision());
    }
    format!(
        "{}={} @{} create {} v{}",
        text(kv.key()),
        text(kv.value()),
        kv.mod_revision(),
        kv.create_revision(),
        kv.version()
    )
}

fn show_range(result: &RangeResult) -> String {
    let mut out = String::new();
    for kv in &result.kvs {
        writeln!(out, "{}", show(kv)).unwrap();
    }
    let more = if result.more { " more" } else { "" };
    out + &format!("count {}{more} at {}", result.count, result.revision)
}

fn show_response(response: &Response, depth: usize) -> String {
    let text = match response {
        Response::Put(put) => {
            let prev = put.prev_kv.as_ref().map_or(String::new(), |kv| format!(" was {}", show(kv)));
            format!("put at {}{prev}", put.revision)
        }
        Response::DeleteRange(delete) => {
            let prev: String = delete.prev_kvs.iter().map(|kv| format!("\n  was {}", show(kv))).collect();
            format!("deleted {} at {}{prev}", delete.deleted, delete.revision)
        }
        Response::Range(range) => show_range(range),
        Response::Txn(txn) => {
            let branch = if txn.succeeded { "then" } else { "else" };
            let inner: String = txn.responses.iter().map(|r| format!("\n{}", show_response(r, 1))).collect();
            format!("{branch} at {}{inner}", txn.revision)
        }
        Response::Decided(decided) => match &decided.outcome {
            Ok(response) => format!("executed: {}", show_response(response, 0)),
            Err(error) => format!("not executed: {}", error.message()),
        },
        Response::Compact { revision } => format!("compacted at {revision}"),
        Response::Transaction { revision, answer } => format!("{} at {revision}", show_answer(answer)),
        Response::Nothing { revision } => format!("nothing at {revision}"),
        Response::Deferred(_) => panic!("a script has too few keys for a deferred read"),
        Response::NotKept { revision, .. } => format!("done at {revision}, answer not kept"),
    };
    text.lines().map(|line| format!("{}{line}\n", "  ".repeat(depth))).collect::<String>().trim_end().to_owned()
}

fn show_answer(answer: &TransactionAnswer) -> String {
    match answer {
        TransactionAnswer::Begun { number } => format!("transaction {number}"),
        TransactionAnswer::Stepped(state) => state.map_or("no record", |state| state.name()).to_owned(),
        TransactionAnswer::Voted(Err(why)) => format!("no: {why}"),
        TransactionAnswer::Voted(Ok(read)) => {
            let read: Vec<String> = read.iter().map(show).collect();
            format!("yes [{}]", read.join(", "))
        }
        TransactionAnswer::Ended(Ok(revision)) => format!("done at {revision},"),
        TransactionAnswer::TakenOver(_) | TransactionAnswer::Acceptor(_) => format!("{answer:?}"),
        TransactionAnswer::Ended(Err(why)) => format!("unresolvable: {why}"),
    }
}

fn transactions(view: &View) -> String {
    let mut out = String::new();
    let catalog = view.catalog();
    for is_over in [false, true] {
        for (number, record) in catalog.transactions(is_over, 0) {
            let names: Vec<_> =
                record.participants.iter().map(|one| format!("{}@{}", one.name, one.revision)).collect();
            writeln!(out, "{number} {} {} {}", record.state.name(), names.join(" "), record.why).unwrap();
        }
    }
    for (id, waiting) in catalog.waiting_for_locks(TransactionId::default()) {
        writeln!(out, "waiting {id} keys {:?}", waiting.keys).unwrap();
    }
    for (id, prepared) in catalog.in_doubt(TransactionId::default()) {
        writeln!(out, "in doubt {id} since {} keys {:?}", prepared.since_ms, prepared.keys).unwrap();
    }
    out.lines().map(|line| format!("{}\n", line.trim_end())).collect::<String>() + "end"
}

// ---- input ----

fn number(word: &str) -> i64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

fn option<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(name))
}

fn fence(word: &str) -> Fence {
    let (key, token) = word.rsplit_once('@').unwrap();
    Fence { lock_key: text(key), token: number(token) }
}

fn range(word: &str) -> KeyRange {
    if word == "\"\"" {
        return KeyRange::default();
    }
    if let Some(prefix) = word.strip_suffix('*') {
        return KeyRange::prefix(prefix.to_owned());
    }
    let Some((from, end)) = word.strip_prefix('[').and_then(|w| w.strip_suffix(')')).and_then(|w| w.split_once(','))
    else {
        return KeyRange::one(word.to_owned());
    };
    KeyRange::new(from.to_owned(), if end.is_empty() { "\0".to_owned() } else { end.to_owned() })
}

fn text(word: &str) -> Bytes {
    if word == "\"\"" { Bytes::new() } else { Bytes::from(word.to_owned()) }
}

fn put(words: &[&str]) -> Put {
    let has = |name| words.contains(&name);
    Put {
        key: text(words[0]),
        value: text(words[1]),
        lease: option(words, "lease=").map_or(0, number),
        prev_kv: has("prev"),
        ignore_value: has("ignore-value"),
        ignore_lease: has("ignore-lease"),
    }
}

fn delete(words: &[&str]) -> DeleteRange {
    DeleteRange { range: range(words[0]), prev_kv: words.contains(&"prev") }
}

fn get(words: &[&str]) -> Range {
    let int = |name| option(words, name).map_or(0, number);
    Range {
        range: range(words[0]),
        revision: int("rev="),
        limit: int("limit="),
        sort_order: match option(words, "order=") {
            None => SortOrder::None,
            Some("ascend") => SortOrder::Ascend,
            Some("descend") => SortOrder::Descend,
            Some(other) => panic!("unknown sort order {other}"),
        },
        sort_target: match option(words, "by=") {
            None | Some("key") => SortTarget::Key,
            Some("version") => SortTarget::Version,
            Some("create") => SortTarget::CreateRevision,
            Some("mod") => SortTarget::ModRevision,
            Some("value") => SortTarget::Value,
            Some(other) => panic!("unknown sort target {other}"),
        },
        keys_only: words.contains(&"keys-only"),
        count_only: words.contains(&"count-only"),
        min_mod_revision: int("min-mod="),
        max_mod_revision: int("max-mod="),
        min_create_revision: int("min-create="),
        max_create_revision: int("max-create="),
    }
}

fn command(lines: &[&str]) -> Command {
    let words: Vec<&str> = lines[0].split_whitespace().collect();
    match words[0] {
        "put" => put(&words[1..]).into(),
        "del" => delete(&words[1..]).into(),
        "compact" => Command::Compact { revision: number(words[1]) },
        "bump" => Command::BumpRevision { revision: number(words[1]) },
        "version" => {
            let part = |at: usize| words[at].parse().unwrap();
            Command::ClusterVersion(ClusterVersion::new(part(1), part(2)))
        }
        "alarm" => Command::Alarm { member: words[2].parse().unwrap(), is_raised: words[1] == "raise" },
        "configure" => {
            let change = |pair: &&str| {
                let (name, value) = pair.split_once('=').unwrap();
                SettingChange::new(name, Some(value).filter(|value| !value.is_empty()))
            };
            Command::Configure(words[1..].iter().map(change).collect())
        }
        "epoch" => Command::RegisterEpoch { follows: words[1].parse().unwrap(), epoch: words[2].to_owned().into() },
        "grant" => Command::LeaseGrant { id: number(words[1]), ttl: number(words[2]) },
        "revoke" => Command::LeaseRevoke { id: number(words[1]) },
        "expire" => {
            let word = |at: usize| words[at].parse().unwrap();
            Command::LeaseExpire { id: number(words[1]), granted_at: word(2), term: word(3) }
        }
        "left" => {
            let one = |text: &&str| {
                let (id, rest) = text.split_once('@').unwrap();
                let (granted_at, seconds) = rest.split_once('=').unwrap();
                LeaseRemainder {
                    id: number(id),
                    granted_at: granted_at.parse().unwrap(),
                    seconds: seconds.parse().unwrap(),
                }
            };
            let [term, number] = [1, 2].map(|at: usize| words[at].parse().unwrap());
            Command::LeaseRemainders(LeaseRemainders { term, number, remainders: words[3..].iter().map(one).collect() })
        }
        "txn" => txn(&lines[1..]).into(),
        "tx" => Command::Transaction(transaction(&words, &lines[1..])),
        "guard" => {
            let is_guard = |word: &&&str| word.starts_with("fence=") || word.starts_with("request=");
            let rest = words[1..].iter().skip_while(is_guard).copied().collect::<Vec<_>>().join(" ");
            let guard = Guard {
                fences: words.iter().filter_map(|word| word.strip_prefix("fence=")).map(fence).collect(),
                request: option(&words, "request=").map(|id| {
                    let (session, number) = id.split_once('.').unwrap();
                    RequestId { session: self::number(session), number: number.parse().unwrap() }
                }),
            };
            let write = command(&[&[&rest[..]], &lines[1..]].concat());
            Command::Guarded { guard, write: Box::new(write) }
        }
        "keep" => {
            let first = words[1..].join(" ");
            let inner: Vec<&str> = std::iter::once(&first[..]).chain(lines[1..].iter().copied()).collect();
            let (origin, token, incarnation, timeout_us) = (1, 2, 1, 3);
            let write = Box::new(command(&inner));
            Command::KeepWrite(PendingWrite { origin, token, incarnation, demand: Bytes::new(), timeout_us, write })
        }
        "execute" | "drop" => Command::DecideWrite(WriteDecision {
            index: words[1].parse().unwrap(),
            is_executed: words[0] == "execute",
            report: Bytes::new(),
        }),
        other => panic!("unknown command {other}"),
    }
}

fn transaction(words: &[&str], lines: &[&str]) -> TransactionCommand {
    let own = ClusterHistory { cluster: 0x1f, incarnation: 1 };
    let to = ClusterHistory { incarnation: option(words, "to=").map_or(1, |to| to.parse().unwrap()), ..own };
    let number = words.get(2).and_then(|word| word.parse().ok()).unwrap_or_default();
    let message = Addressed { id: TransactionId { coordinator: own, number }, to, own };
    match words[1] {
        "begin" => {
            let enlisted =
                |name: &&str| Enlisted { name: (*name).to_owned(), operations: "ops".into(), ..Enlisted::default() };
            let names = words[2..].iter().filter(|word| !word.contains('='));
            TransactionCommand::Begin(BeginTransaction {
                client_id: option(words, "client=").map(|ms| ms.parse::<u128>().unwrap() << 80),
                request_hash: option(words, "hash=").map_or(0, |hash| hash.parse().unwrap()),
                now_ms: 0,
                lock_wait_ms: 0,
                protocol: Protocol::TwoPhase,
                participants: names.map(enlisted).collect(),
            })
        }
        "step" => TransactionCommand::Step {
            number,
            step: match words[3] {
                "prepare" => CoordinatorStep::Prepare,
                "decide" => CoordinatorStep::Decide { results: vec![Bytes::new(); 2] },
                "commit" => CoordinatorStep::Commit,
                "finish" => CoordinatorStep::Finish { revisions: vec![5, 6] },
                "abort" => {
                    CoordinatorStep::Abort { why: AbortReason::new(AbortKind::Administrative, "a person said so") }
                }
                other => panic!("unknown coordinator step {other}"),
            },
        },
        "prepare" => TransactionCommand::Prepare {
            message,
            now_ms: 9,
            began_ms: number,
            waits: words.contains(&"wait"),
            share: txn(lines),
            acceptors: Vec::new(),
        },
        "commit" => TransactionCommand::Commit(message),
        "abort" => TransactionCommand::Abort(message),
        other => panic!("unknown tx subcommand {other}"),
    }
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn txn(lines: &[&str]) -> Txn {
    let mut txn = Txn::default();
    let mut at = 0;
    while at < lines.len() {
        let inside = lines[at + 1..].iter().take_while(|line| indent(line) > indent(lines[at])).count();
        let words: Vec<&str> = lines[at].split_whitespace().collect();
        let op = |words: &[&str]| match words[0] {
            "put" => TxnOp::Put(put(&words[1..])),
            "del" => TxnOp::DeleteRange(delete(&words[1..])),
            "get" => TxnOp::Range(get(&words[1..])),
            "txn" => TxnOp::Txn(self::txn(&lines[at + 1..=at + inside])),
            other => panic!("unknown operation {other}"),
        };
        match words[0] {
            "if" => txn.compares.push(compare(&words[1..])),
            "then" => txn.success.push(op(&words[1..])),
            "else" => txn.failure.push(op(&words[1..])),
            other => panic!("unknown txn clause {other}"),
        }
        at += 1 + inside;
    }
    txn
}

fn compare(words: &[&str]) -> Compare {
    let [target, keys, relation, given] = words[..] else { panic!("a compare is TARGET RANGE RELATION GIVEN") };
    Compare {
        range: range(keys),
        result: match relation {
            "=" => CompareResult::Equal,
            ">" => CompareResult::Greater,
            "<" => CompareResult::Less,
            "!=" => CompareResult::NotEqual,
            other => panic!("unknown comparison operator {other}"),
        },
        target: match target {
            "version" => CompareTarget::Version(number(given)),
            "create" => CompareTarget::CreateRevision(number(given)),
            "mod" => CompareTarget::ModRevision(number(given)),
            "lease" => CompareTarget::Lease(number(given)),
            "value" => CompareTarget::Value(text(given)),
            other => panic!("unknown compare target {other}"),
        },
    }
}
