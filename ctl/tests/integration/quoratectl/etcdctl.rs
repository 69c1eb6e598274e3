//! Compares `quoratectl` with the real etcdctl: each of etcdctl's forms has the same effect, or is refused with advice.

use std::process::Command;

use quorate_testbed::{Testbed, tool};

use super::{PROGRAM, check, shell};

/// Returns whether the program succeeded, and its output.
fn run(program: impl AsRef<std::ffi::OsStr>, line: &str) -> (bool, String) {
    let output = Command::new(program).args(line.split_whitespace()).env_clear().output().expect("the program runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns the flags in a help text of etcdctl, in all their spellings.
fn flags(help: &str) -> Vec<String> {
    let words = help
        .lines()
        .filter(|line| line.starts_with("  "))
        .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    words.map(|word| word.trim_end_matches(',').to_owned()).filter(|flag| flag != "-h" && flag != "--help").collect()
}

/// Returns the command, each of its subcommands, and each of those with each of its flags.
fn forms(command: &str) -> Vec<String> {
    let help = run(tool("etcdctl"), &format!("{command} --help")).1;
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let lists = sections.filter(|(title, _)| title.to_lowercase().trim_end_matches(':').ends_with(" commands"));
    let children = lists.flat_map(|(_, list)| list.lines().filter_map(|line| line.split_whitespace().next()));
    let nested = children.filter(|child| *child != "help").flat_map(|child| forms(&format!("{command} {child}")));
    let own_flags = flags(help.split_once("\nFlags:").unwrap_or_default().1);
    nested.chain(own_flags.iter().map(|flag| format!("{command} {flag}"))).chain([command.to_owned()]).collect()
}

#[test]
#[ignore = "needs etcdctl: `cargo xtask test tools`"]
fn every_command_and_flag_of_etcdctl_is_accepted_or_has_an_equivalent() {
    let global = flags(&run(tool("etcdctl"), "options").1).into_iter().map(|flag| format!("get {flag}"));
    let all: Vec<String> = forms("").into_iter().chain(global).collect();
    assert!(all.len() > 120, "found only {all:?}");
    let lacks_advice = |form: &&String| {
        let (is_accepted, output) = run(PROGRAM, &format!("{form} --help"));
        let has_advice = output.contains("tip: ") && !output.contains("tip: to pass") && !output.contains("similar");
        !(is_accepted || has_advice || output.contains("a value is required"))
    };
    assert_eq!(all.iter().filter(lacks_advice).collect::<Vec<_>>(), [""; 0]);
}

/// Commands that must succeed in both programs and leave the same state. `$LEASE` is a lease of the cluster.
const CHANGES: &[&str] = &[
    "put a 3",
    "put b 2 --prev-kv=true",
    "put b/1 1 --lease=$LEASE",
    "put b/1 0 --ignore-lease",
    "put b/1 --ignore-value --ignore-lease < /dev/null",
    "put c < <(printf 'two\\nlines\\n')",
    "put -- -d -4",
    "put e ''",
    "put $'\\xff' x",
    "put f 5 --lease 0",
    "del f ''",
    "del e f --range",
    "del $'\\xff' --prefix",
    "role add r",
    "role grant-permission r READ a",
    "role grant-permission r write b c",
    "role grant-permission --prefix=true r readwrite p/",
    "role grant-permission r read x --from-key",
    "role grant-permission r read '' --prefix",
    "role revoke-permission r b c",
    "role revoke-permission r '' --from-key",
    "user add system:node --no-password",
    "user grant-role system:node r",
    "user revoke-role system:node r",
    "lease keep-alive --once $LEASE",
    "lock l --ttl 5 -- sh -c 'test -n \"$ETCD_LOCK_KEY\" -a \"$ETCD_LOCK_REV\" -gt 0'",
    "alarm disarm",
];

/// Commands that must print the same words in both programs.
const READS: &[&str] = &[
    "get a",
    "get a c",
    "get c a",
    "get a ''",
    "get b --prefix",
    "get b --prefix=false",
    "get b --from-key --limit 2",
    "get '' --from-key --keys-only",
    "get '' --prefix --print-value-only --consistency s",
    "get '' --prefix --rev 3",
    "get '' --prefix --order descend",
    "get '' --prefix --sort-by VALUE",
    "get '' --prefix --sort-by modify --order DESCEND --limit 2",
    "get '' --prefix --sort-by version --order ascend",
    "get '' --prefix --sort-by create --min-create-rev 3 --max-create-rev 7",
    "get '' --prefix --min-mod-rev 4 --max-mod-rev 7",
    "user list",
    "role list",
];

#[test]
#[ignore = "needs etcdctl: `cargo xtask test tools`"]
fn the_forms_that_both_programs_accept_have_the_same_effect() {
    let etcdctl = tool("etcdctl").display().to_string();
    let clusters = [etcdctl.as_str(), "quoratectl"].map(|program| (program, Testbed::start(1, &["--bcrypt-cost=4"])));
    let succeed = |cluster: &Testbed, script: &str| {
        let (status, output) =
            shell(cluster, &format!("export ETCDCTL_COMMAND_TIMEOUT=30s LEASE=$(cat lease); {script}"));
        assert_eq!(status, 0, "{script}: {output}");
        output.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let state = format!(
        "{etcdctl} get '' --prefix -w fields | grep -v 'ID\\|Term' | sed 's/\"Lease\" : [1-9].*/leased/'; {etcdctl} role get r 2>/dev/null; \
         {etcdctl} user get system:node 2>/dev/null; true"
    );
    for (_, cluster) in &clusters {
        check(cluster, &[("quoratectl lease grant 600 > lease", 0, "")]);
    }
    let compare = |form: &str, then: &str| {
        let [theirs, ours] =
            clusters.each_ref().map(|(program, cluster)| succeed(cluster, &format!("{program} {form} {then}")));
        assert_eq!(ours, theirs, "{form}");
    };
    let change = |form: &str| compare(form, &format!("&> /dev/null && {{ {state}; }}"));
    CHANGES.iter().copied().for_each(change);
    READS.iter().for_each(|form| compare(form, ""));
    ["lease revoke $LEASE", "del b --from-key", "compaction 5 --physical", "user delete system:node", "role delete r"]
        .into_iter()
        .for_each(change);
    for (program, cluster) in &clusters {
        succeed(
            cluster,
            &format!("! {program} get a --rev 4 && echo pw | quoratectl user add root && {program} auth enable"),
        );
    }
    compare("--user root:pw role list", &format!("&& {etcdctl} --user root --password pw user get root"));
}

#[test]
fn a_password_in_the_name_of_a_new_user_is_refused_without_being_printed() {
    let steps = [
        ("echo other | quoratectl user add app:hunter2 2>&1 | tee out", 2, "--literal-name"),
        ("grep -c hunter2 out; quoratectl user list", 0, "0\n"),
        ("echo pw | quoratectl user add team:app --literal-name && quoratectl user list", 0, "OK\nteam:app\n"),
        ("ETCDCTL_AUTH_JWT_TOKEN=x quoratectl put k v", 2, "ETCDCTL_AUTH_JWT_TOKEN is set"),
    ];
    check(&Testbed::start(1, &["--bcrypt-cost=4"]), &steps);
}
