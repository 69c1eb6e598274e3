//! Tests the diagnosis that members keep current for their metrics and logs.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::process::Command;

use quorate_testbed::faults::{LinkCut, PeerRelays, ShiftedClock};
use quorate_testbed::{ManualExample, Testbed, TestbedMember, program, wait_for};

use crate::manual::output_of;

fn await_series<'a>(members: impl IntoIterator<Item = &'a TestbedMember>, series: &str) {
    for member in members {
        wait_for(&format!("{series} on {}", member.name), || {
            member.get("/metrics").filter(|page| page.contains(series))
        });
    }
}

fn warnings(member: &TestbedMember, text: &str) -> usize {
    member.log().lines().filter(|line| line.contains("WARN") && line.contains(text)).count()
}

/// Repeats a command of `quoratectl` until it succeeds, and returns its output.
fn ctl(member: &TestbedMember, words: &str) -> String {
    wait_for(words, || {
        let mut command = Command::new(program("quoratectl"));
        let output = command.args(["--endpoints", &member.client_url]).args(words.split(' ')).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: `cargo xtask test slow`"]
async fn every_member_reports_a_broken_link_and_a_wrong_clock_once() {
    let mut cluster = Testbed::configure(3, "http", &[]);
    let (mut relays, clock) = (PeerRelays::default(), ShiftedClock::new(&cluster.dir().join("clock")));
    for at in [1, 2] {
        let direct = cluster.members[at].peer_url.clone();
        relays.insert(at, &mut cluster.members[at], std::net::Ipv4Addr::LOCALHOST).await.unwrap();
        let relayed = cluster.members[at].peer_url.clone();
        let flags = cluster.members.iter_mut().flat_map(|member| &mut member.flags);
        flags.filter(|flag| !flag.starts_with("--listen")).for_each(|flag| *flag = flag.replace(&direct, &relayed));
    }
    let variables = clock.env().into_iter().map(|(name, value)| format!("{name}={value}"));
    cluster.members[1].wrapper = ["env".to_owned()].into_iter().chain(variables).collect();
    let cluster = cluster.launch();
    ctl(&cluster.members[0], "move-leader m0");
    await_series(&cluster.members, "quorate_health 0");

    relays.set_cut(1, 2, Some(LinkCut::Reset));
    await_series(&cluster.members, r#"quorate_finding{reason="LinkDown",severity="warning",subject=""} 1"#);
    await_series([&cluster.members[1]], r#"quorate_peer_reachable{peer="m2"} 0"#);
    wait_for("the warning", || (warnings(&cluster.members[0], "LinkDown") > 0).then_some(()));
    relays.set_cut(1, 2, None);
    clock.set_offset_ms(-60_000);
    await_series(&cluster.members, r#"quorate_finding{reason="ClockSkew",severity="warning",subject="m1"} 1"#);
    wait_for("the warning", || (warnings(&cluster.members[0], "the clock of m1 is") > 0).then_some(()));
    let example = ManualExample::new("operate/clocks.md", "ClockSkew");
    // The finding is different while a member responds late.
    let is_complete = |output: &String| output.contains("most members");
    example.check(&wait_for("the finding", || Some(output_of(&example, &cluster)).filter(is_complete)));
    clock.set_offset_ms(0);
    await_series(&cluster.members, "quorate_health 0");
    assert_eq!(warnings(&cluster.members[0], "the clock of m1 is"), 1);
}

/// Erases the removed member m2, and adds a learner at its address.
fn add_again(first: &TestbedMember, third: &mut TestbedMember) {
    third.kill();
    std::fs::remove_dir_all(&third.data_dir).unwrap();
    std::fs::remove_file(&third.log).unwrap();
    ctl(first, &format!("member add m2 --learner --peer-urls {}", third.peer_url));
}

#[test]
#[ignore = "slow: `cargo xtask test slow`"]
fn a_replacement_at_the_same_address_is_a_notice_and_logs_no_warning() {
    let mut cluster = Testbed::start(4, &[]);
    let [first, second, third, outdated] = &mut cluster.members[..] else { unreachable!() };
    third.flags.push("--initial-cluster-state=existing".to_owned());
    ctl(first, "member remove m2");
    add_again(first, third);
    assert!(ctl(first, "status --cluster").contains("NOTICE MemberJoining"));
    third.start();
    ctl(third, "status --cluster");
    let has_learner = |line: &str| line.contains("learners={") && !line.contains("learners={}");
    wait_for("m3 to know the replacement", || outdated.log().lines().any(has_learner).then_some(()));

    // Only a member that has not learned of the removal keeps calling the former member.
    outdated.kill();
    ctl(first, "member remove m2");
    add_again(first, third);
    third.start();
    wait_for("the replacement to join", || third.log().contains("ready to serve client requests").then_some(()));
    first.kill();
    second.kill();
    outdated.start();
    wait_for("a call for the former member", || third.log().contains("refused a peer").then_some(()));
    assert_eq!(warnings(third, "refused a peer"), 0, "{}", third.log());
}
