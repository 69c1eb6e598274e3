//! The `quota` commands, and how the client library reports a refusal.

use quorate_testbed::Testbed;

use super::check;

#[test]
fn quota_limits_can_be_changed_individually_and_refusals_have_typed_reasons() {
    let steps = [
        ("quoratectl quota set q --bytes 1kB", 2, "give --for-user or --prefix"),
        ("quoratectl quota set q --prefix a/ --leases 1", 1, "leases is 1: it limits users, so name a user"),
        ("quoratectl quota set q --prefix a/ --bytes 300 --report-only", 0, "OK\n"),
        ("quoratectl put a/1 v && quoratectl put a/2 v", 0, "OK\nOK\n"),
        ("quoratectl quota set q --enforce", 0, "OK\n"),
        ("quoratectl -w json put a/3 v", 1, r#""reason":"QUOTA_EXCEEDED""#),
        (
            "quoratectl quota list q | tr -s ' '",
            0,
            "q: prefix \"a/\"\n RESOURCE USED LIMIT BREACHES\n bytes 520 300 1\n",
        ),
        ("quoratectl quota set q --bytes none --write-bytes-per-second 1", 0, "OK\n"),
        ("quoratectl put a/3 $(printf %09999d 0)", 0, "OK\n"),
        ("quoratectl -w json put a/3 v", 1, r#""reason":"RATE_LIMITED""#),
        ("quoratectl del a/3", 0, "1\n"),
        ("quoratectl quota delete q && quoratectl put a/3 v && quoratectl quota list", 0, "OK\nOK\n"),
        ("quoratectl lease grant 600 >/dev/null && quoratectl quota holders", 0, "(no owner): leases="),
    ];
    check(&Testbed::start(1, &[]), &steps);
}
