//! Creates the situation that each example of the manual describes, and checks its sample output.

use quorate_testbed::{LOOPBACK, TempCa, Testbed, free_port, wait_for};

use super::runner::{NO_MACHINE_FINDINGS, example};
use super::{check, shell};

const AS_ROOT: &str = "export ETCDCTL_USER=root:pw";

/// Adds the user `shop`, and writes the revisions 3 to 13.
const FILL_SHOP: &str = "export ETCDCTL_USER=root:pw
    quoratectl user add shop <<< pw
    quoratectl user grant-role shop shop
    for n in 1 2 3; do ETCDCTL_USER=shop:pw quoratectl txn $(printf 'put shop/orders/%s=paid ' ${n}{100..199}); done
    for n in {1..8}; do printf %030000d 0 | quoratectl put metrics/latest; done";

/// Stops the console once it has printed its link.
const UNTIL_CONSOLE_LISTENS: &str = "&> console.log &
    until grep -qs Ctrl-C console.log || ! kill -0 $!; do sleep 0.1; done
    cat console.log; kill $!; wait $!";

/// Starts the members `m3`, `m1` and `m2`, in this order, because the manual counts from one.
fn three_members() -> Testbed {
    let mut cluster = Testbed::configure(3, "http", &[]);
    for flag in cluster.members.iter_mut().flat_map(|member| &mut member.flags) {
        *flag = flag.replace("=m0", "=m3");
    }
    cluster.launch()
}

#[test]
fn the_status_of_a_healthy_and_a_degraded_cluster_is_as_shown() {
    let mut cluster = three_members();
    example(&cluster, "operate/standalone-production.md", "status --cluster")
        .with("export QUORATE_SECRET_DIR=/root/pki/root\nuntil ", "")
        .with("; do sleep 2; done", "")
        .with("--cluster", NO_MACHINE_FINDINGS)
        .check_eventually(&["3 of 3"]);
    cluster.members[0].kill();
    example(&cluster, "operate/status.md", "quoratectl status")
        .with("--cluster", NO_MACHINE_FINDINGS)
        .failing()
        .check_eventually(&["degraded", "Leader", "Follower", "MemberDown", "refused"]);
}

#[test]
fn a_replicated_write_and_the_flags_of_a_new_member_are_as_shown() {
    let cluster = three_members();
    example(&cluster, "develop/replication.md", "quoratectl put").check_eventually(&["acked"]);
    example(&cluster, "operate/standalone.md", "member add")
        .with("10.0.0.4:2380", &format!("{LOOPBACK}:{}", free_port()))
        .with("10.0.0.4:2379", &format!("{LOOPBACK}:{}", free_port()))
        .check_once_accepted();
}

#[test]
fn users_usage_undo_and_quotas_are_as_shown() {
    let cluster = Testbed::start(1, &["--bcrypt-cost=4"]);
    example(&cluster, "operate/authentication.md", "auth enable")
        .with("user add root", "user add root <<< pw")
        .with("user add alice", "user add alice <<< pw")
        .with("--user alice", "--user alice:pw")
        .failing()
        .check();
    let as_root = |page: &str, command: &str| {
        let plugin = format!("kubectl quorate {command} orders");
        example(&cluster, page, &plugin).with(&plugin, &format!("quoratectl {command}")).after(AS_ROOT)
    };
    as_root("operate/usage.md", "du").after(FILL_SHOP).check();
    check(&cluster, &[("for n in {1..8}; do quoratectl --user shop:pw get shop/orders/ --prefix; done", 0, "paid")]);
    as_root("operate/usage.md", "top").check_eventually(&["shop/orders/*"]);

    let mistake = [
        ("quoratectl --user root:pw del shop/orders/ --prefix", 0, "300\n"),
        ("quoratectl --user shop:pw put shop/orders/1100 refunded", 0, "OK\n"),
    ];
    check(&cluster, &mistake);
    as_root("operate/undo.md", "history").check();
    as_root("operate/undo.md", "undo").with("--revision 14", "--revision 14 --yes").check();
    example(&cluster, "operate/quotas.md", "quota set").after(AS_ROOT).check();

    let denied = example(&cluster, "operate/audit-logging.md", "blog/1").with("shop", "shop:pw").failing();
    assert!(denied.output().contains("permission denied"));
    let is_record = |line: &&str| line.contains(r#""log":"audit""#) && line.contains("blog/1") && line.ends_with('}');
    let record = wait_for("the audit record", || cluster.members[0].log().lines().find(is_record).map(str::to_owned));
    denied.example.check(&record);

    let compaction = example(&cluster, "operate/storage.md", "compact --physical").after(AS_ROOT);
    let output = compaction.output();
    assert!(output.contains(" 0 B "), "the history remains:\n{output}");
    compaction.example.check(&output);
}

#[test]
fn a_certificate_from_the_wrong_ca_is_reported_as_shown() {
    let (files, ca, peer_ca) = (Testbed::configure(1, "http", &[]), TempCa::generate(), TempCa::generate());
    let [server, peer] = ["server", "peer"].map(|name| ca.issue(name).cert);
    for (name, source) in [("ca", ca.ca()), ("peer-ca", peer_ca.ca()), ("server", server), ("peer", peer)] {
        std::fs::copy(source, files.dir().join(format!("{name}.crt"))).expect("the certificate is copied");
    }
    example(&files, "operate/tls.md", "check-certificates").failing().check();
}

#[test]
fn the_examples_for_developers_are_as_shown() {
    let (stock, billing) = (Testbed::start(1, &[]), Testbed::start(1, &[]));
    example(&stock, "develop/reads.md", "bounded=5s").check_eventually(&["paid"]);
    example(&stock, "develop/locks.md", "quoratectl locks").check();
    wait_for("registers", || (shell(&stock, "quoratectl register get r").0 == 0).then_some(()));
    example(&stock, "develop/registers.md", "register put").check();
    let page = "develop/checking-histories.md";
    let history = format!("grep '^{{' '{}' > history.jsonl", super::manual().join(page).display());
    example(&stock, page, "check-history").after(&history).check();

    let [first, second] = [&stock, &billing].map(|cluster| &cluster.members[0].client_url);
    let list = format!("quoratectl settings set participant/stock={first} participant/billing={second}");
    for cluster in [&stock, &billing] {
        check(cluster, &[(&list, 0, "OK\n")]);
    }
    example(&stock, "develop/transactions.md", "tx execute").after("quoratectl put apples 5").check();

    example(&billing, "develop/clients.md", "quoratectl put").with("http://127.0.0.1:2379", second).check();
    let retries = example(&billing, "develop/retries.md", "--request-id").failing();
    let output = retries.output();
    // The comparison with the sample ignores repeated lines.
    assert_eq!(output, "SUCCESS\nSUCCESS\nFAILURE\n");
    retries.example.check(&output);
    example(&billing, "operate/console.md", "quoratectl console")
        .with("kubectl quorate console", "")
        .with("--endpoints 10.0.1.1:2379,10.0.1.2:2379,10.0.1.3:2379", UNTIL_CONSOLE_LISTENS)
        .check();
}

#[test]
#[ignore = "needs curl: `cargo xtask test tools`"]
fn the_http_responses_are_as_shown() {
    let cluster = Testbed::start(1, &[]);
    let curl =
        |page: &str, part: &str| example(&cluster, page, part).with("localhost:2379", &cluster.members[0].client_url);
    curl("operate/monitoring.md", "/readyz").check_eventually(&["ok"]);
    wait_for("registers", || (shell(&cluster, "quoratectl register get r").0 == 0).then_some(()));
    curl("develop/http.md", "/register/write").check();
    let billing = Testbed::start(1, &[]);
    let [first, second] = [&cluster, &billing].map(|cluster| &cluster.members[0].client_url);
    let list = format!("quoratectl settings set participant/orders={first} participant/billing={second}");
    for cluster in [&cluster, &billing] {
        check(cluster, &[(&list, 0, "OK\n")]);
    }
    curl("develop/http.md", "cat > transfer.json").after("quoratectl put wallet 100").check();
    curl("develop/http.md", "# again").check();
    curl("develop/http.md", r#""success""#).check();
    // The names of the day and the month are not masked.
    example(&cluster, "develop/connecting.md", "/v3/kv/put")
        .with("http://127.0.0.1:2379", &cluster.members[0].client_url)
        .with("\n", " | grep -v ^date:")
        .check();
    curl("operate/disk-faults.md", "ACTIVATE").failing().check();
}

#[test]
fn the_first_example_of_the_readme_is_as_shown() {
    let cluster = three_members();
    example(&cluster, "../README.md", "put greeting")
        .with("cargo xtask env", &format!("echo export ETCDCTL_ENDPOINTS={}", cluster.members[0].client_url))
        .check_eventually(&["hello"]);
}
