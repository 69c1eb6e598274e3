//! What to use in place of the commands and flags that only etcdctl has.

const UNNEEDED_LIMIT: &str = "omit it, because quoratectl does not limit the size of requests or responses";
const NO_DISCOVERY: &str = "list the members in --endpoints, because quoratectl does not read SRV records";
const PASSWORD_ON_STDIN: &str = "omit it, and type the password or pass it as one line of standard input";
const ONE_WATCH: &str = "run `quoratectl watch KEY` once for each key or range";
pub(super) const TXN_ARGUMENTS: &str = "quoratectl does not read a transaction from standard input: pass it as arguments, as in \
                                        `quoratectl txn if stock=5 put stock=4 else get stock`";

/// The leading words of a command, and the advice. The first match applies.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["endpoint", "hashkv"], "members compare their data automatically; `quoratectl status` reports a difference"),
    (&["endpoint"], "use `quoratectl status`, which prints one line for each endpoint and fails if one is unhealthy"),
    (&["snapshot", "restore"], "use `quoratectl backup restore FILE`, or start `quorate-node --restore-from FILE`"),
    (&["snapshot", "status"], "use `quoratectl backup check FILE`"),
    (&["snapshot"], "use `quoratectl backup save FILE`"),
    (&["defrag"], "members need no defragmentation; `quoratectl compact REVISION` frees the space of old versions"),
    (
        &["downgrade"],
        "to be able to roll back, start the members of a new release as `quorate-node --max-cluster-version VERSION`",
    ),
    (
        &["check"],
        "quoratectl generates no load; `quoratectl status` and `quoratectl top` show the latency and the load",
    ),
    (&["make-mirror"], "use `quoratectl replica follow`"),
    (&["options"], "use `quoratectl --help`"),
    (&["version"], "use `quoratectl --version`"),
];

/// The command, or nothing for a global flag; the flag; and the advice.
const FLAGS: &[(&str, &str, &str)] = &[
    ("", "--auth-jwt-token", "log in with --user, or with --cert and --key"),
    ("", "--debug", "omit it; `quoratectl status` shows the state of each connection"),
    ("", "--discovery-srv", NO_DISCOVERY),
    ("", "-d", NO_DISCOVERY),
    ("", "--discovery-srv-name", NO_DISCOVERY),
    ("", "--insecure-discovery", NO_DISCOVERY),
    ("", "--hex", "use --write-out json, which prints keys and values in Base64"),
    ("", "--max-recv-bytes", UNNEEDED_LIMIT),
    ("", "--max-request-bytes", UNNEEDED_LIMIT),
    ("get", "--stream", "omit it, or read a large range in parts with --limit"),
    ("txn", "--interactive", TXN_ARGUMENTS),
    ("txn", "-i", TXN_ARGUMENTS),
    ("watch", "--interactive", ONE_WATCH),
    ("watch", "-i", ONE_WATCH),
    (
        "watch",
        "--progress-notify",
        "omit it, because quoratectl prints only changes and detects a lost member by itself",
    ),
    ("user", "--detail", "omit it, and run `quoratectl role get ROLE` for each role"),
    ("user", "--interactive", PASSWORD_ON_STDIN),
    ("user", "--new-user-password", PASSWORD_ON_STDIN),
];

/// `words` begins with the unknown command.
pub(super) fn for_command(words: &[String]) -> Option<&'static str> {
    let matches = |known: &[&str]| {
        words.first().is_some_and(|first| first == known[0])
            && known.iter().all(|one| words.iter().any(|word| word == one))
    };
    COMMANDS.iter().find(|(known, _)| matches(known)).map(|(_, advice)| *advice)
}

pub(super) fn for_flag(command: &str, flag: &str) -> Option<&'static str> {
    FLAGS.iter().find(|(scope, name, _)| *name == flag && ["", command].contains(scope)).map(|(_, _, advice)| *advice)
}
