//! Changes the members and the leader of real clusters.

use quorate_testbed::{MemberPorts, Testbed, TestbedMember, free_port, program, wait_for};

use super::{check, shell};

fn succeeds_eventually(cluster: &Testbed, script: &str) {
    wait_for(script, || (shell(cluster, script).0 == 0).then_some(()));
}

#[test]
fn a_member_joins_with_the_printed_flags_and_is_managed_by_name() {
    let cluster = Testbed::start(1, &[]);
    let mut new = TestbedMember::new(&program("quorate-node"), cluster.dir(), "new", "127.0.0.1", MemberPorts::free());
    let add =
        format!("quoratectl member add new --learner --peer-urls {} --client-urls {}", new.peer_url, new.client_url);
    let (status, flags) = shell(&cluster, &add);
    assert_eq!(status, 0, "{flags}");
    check(
        &cluster,
        &[
            (&add, 1, "another member has this URL"),
            ("quoratectl member remove ''", 1, "member not found"),
            ("quoratectl member remove new", 1, "(unstarted, at http"),
            ("quoratectl member add a=b --peer-urls http://127.0.0.1:1", 2, "use a name"),
            ("quoratectl member update m0 --peer-urls 127.0.0.1:1", 2, "http://HOST:PORT"),
        ],
    );
    new.flags = flags.split_whitespace().map(str::to_owned).collect();
    new.start();
    succeeds_eventually(&cluster, &format!("quoratectl member list | grep 'new learner .* {}'", new.client_url));
    let update = format!("quoratectl member update new --peer-urls {}", new.peer_url);
    check(&cluster, &[(&update, 0, "new learner"), ("quoratectl move-leader new", 1, "is a learner")]);
    succeeds_eventually(&cluster, "quoratectl member promote new");
    check(&cluster, &[("quoratectl member remove new | cut -d' ' -f2", 0, "m0\n")]);
}

#[test]
fn a_member_moves_to_another_address_and_takes_the_leadership_through_any_endpoint() {
    let mut cluster = Testbed::start(3, &[]);
    let url = format!("http://127.0.0.1:{}", free_port());
    let moved = &mut cluster.members[2];
    moved.kill();
    moved.flags.extend([format!("--listen-peer-urls={url}"), format!("--initial-advertise-peer-urls={url}")]);
    moved.start();
    let [first, _, third] = [0, 1, 2].map(|at| format!("quoratectl --endpoints {}", cluster.members[at].client_url));
    succeeds_eventually(&cluster, &format!("{first} member update m2 --peer-urls {url} | grep 'm2 voter {url}'"));
    succeeds_eventually(&cluster, &format!("{first} move-leader m2 && {third} status | grep ' leader '"));
    let id = "$(quoratectl member list | awk '/ m0 / { print $1 }')";
    succeeds_eventually(
        &cluster,
        &format!("{first} move-leader m1 && {third} move-leader {id} && {first} status | grep ' leader '"),
    );
}
