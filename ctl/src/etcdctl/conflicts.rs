//! Command lines and environment variables that both programs would accept, but with different meanings.

use crate::ConnectionArgs;

/// The commands that both programs have.
const SHARED_COMMANDS: [&str; 15] = [
    "get",
    "put",
    "del",
    "txn",
    "watch",
    "lease",
    "lock",
    "elect",
    "member",
    "move-leader",
    "alarm",
    "compact",
    "user",
    "role",
    "auth",
];

/// In etcdctl, `--` after the key of `watch` begins a command that runs for each event. It must not be read as the end
/// of the range.
pub(super) fn watch_runs_command(words: &[String], has_range_end: bool) -> bool {
    let after = words.iter().position(|word| word == "--").map(|at| &words[at + 1..]);
    // A word that begins with a dash is not a program, and needs the separator in order to be a key.
    has_range_end && matches!(after, Some([only]) if !only.starts_with('-'))
}

/// Returns a flag among the arguments of the command that `lock` runs which etcdctl would have applied to the lock
/// itself.
pub(super) fn flag_after_lock_command<'a>(
    words: &[String],
    command: &'a [String],
    own_flags: &[&str],
) -> Option<&'a str> {
    let is_separated = words[..words.len().saturating_sub(command.len())].iter().any(|word| word == "--");
    let arguments = command.iter().take_while(|word| *word != "--" && !is_separated);
    let mut flags = arguments.filter_map(|word| word.split('=').next());
    flags.find(|flag| flag.strip_prefix("--").is_some_and(|name| own_flags.contains(&name)))
}

/// Describes a variable that selects the cluster or the user in etcdctl, if ignoring it would select another.
pub(super) fn in_environment(
    command: &str,
    connection: &ConnectionArgs,
    is_set: impl Fn(&str) -> bool,
) -> Option<&'static str> {
    let is_given = |value: &Option<String>| value.as_ref().is_some_and(|value| !value.is_empty());
    let has_endpoints = connection.endpoints.iter().any(|url| !url.is_empty()) || is_set("QUORATE_ENDPOINTS");
    if !SHARED_COMMANDS.contains(&command) || is_given(&connection.secret_dir) {
        None
    } else if is_set("ETCDCTL_DISCOVERY_SRV") && !has_endpoints {
        Some("ETCDCTL_DISCOVERY_SRV is set, but quoratectl does not read SRV records: list the members in --endpoints")
    } else if is_set("ETCDCTL_AUTH_JWT_TOKEN") && !is_given(&connection.user) {
        Some(
            "ETCDCTL_AUTH_JWT_TOKEN is set, but quoratectl cannot use a token: log in with --user, or unset the variable",
        )
    } else {
        None
    }
}
