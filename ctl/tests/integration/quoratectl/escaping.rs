//! Tests that text which a user chose cannot forge a line of output or control a terminal.

use quorate_testbed::Testbed;

use super::{check, shell};

const TEXT: &str = "\x1b[2J\nFORGED";

#[track_caller]
fn assert_escaped(cluster: &Testbed, script: &str) {
    let (_, output) = shell(cluster, &format!("export T='{TEXT}'; {script}"));
    let is_raw = output.contains('\x1b') || output.contains("\nFORGED");
    assert!(output.contains(r"\nFORGED") && !is_raw, "`{script}` printed {output:?}");
}

#[test]
fn reports_and_errors_escape_users_text() {
    let cluster = Testbed::start(1, &[]);
    let setup = [
        "quoratectl settings set participant/a=$ETCDCTL_ENDPOINTS".to_owned(),
        format!("quoratectl put '{TEXT}' '{TEXT}'"),
        format!("quoratectl role add '{TEXT}'"),
        format!("quoratectl quota set q --prefix '{TEXT}' --bytes 1MiB"),
    ];
    check(&cluster, &[(&setup.join(" && "), 0, "OK")]);
    for command in [
        r#"tx execute a: get "$T""#,
        r#"tx execute a: if "$T=other" put k=v"#,
        "tx list --all",
        r#"history "$T""#,
        r#"undo "$T" --revision 2 --dry-run"#,
        "du",
        "role list",
        "quota list",
    ] {
        assert_escaped(&cluster, &format!("quoratectl {command}"));
    }
}

#[test]
fn keys_and_values_are_exact_in_a_pipe_and_escaped_on_a_terminal() {
    let cluster = Testbed::start(1, &[]);
    check(&cluster, &[(&format!("quoratectl put k '{TEXT}' && quoratectl register put k '{TEXT}'"), 0, "OK\nOK\n")]);
    check(&cluster, &[("quoratectl get k --print-value-only", 0, &format!("{TEXT}\n"))]);
    for command in
        ["get k", "txn get k", "watch k --rev 1 --count 1", "put k --ignore-value --prev-kv", "register get k"]
    {
        check(&cluster, &[(&format!("quoratectl {command}"), 0, TEXT)]);
        assert_escaped(&cluster, &format!("script -qec 'quoratectl {command}' /dev/null"));
    }
}
