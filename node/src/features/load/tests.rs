use std::net::IpAddr;

use quorate_proto::quorate::v1::top_request::Order;
use quorate_proto::quorate::v1::{Ranking, TopResponse};
use quorate_state::KeyRange;

use super::{LoadSample, LoadWindow, MemberLoad, TopQuery};

const SECOND: u64 = 1_000_000;
const ROOT: TopQuery<'_> =
    TopQuery { order: Order::Requests, limit: 10, prefix: b"", depth: 2, only_user: None, may_read: &|_| true };

fn request<'a>(user: &'a str, host: u8, key: &'a [u8]) -> LoadSample<'a> {
    let address = Some(IpAddr::from([10, 0, 0, host]));
    LoadSample { user: user.as_bytes(), address, key, range_end: b"", requests: 1, bytes: 100, keys_visited: 1 }
}

fn member(id: u64, samples: &[LoadSample<'_>]) -> MemberLoad {
    let window = LoadWindow::new(0);
    samples.iter().for_each(|sample| window.record(sample, SECOND));
    MemberLoad { id, name: format!("m{id}"), summary: Ok(window.summary(60, 2 * SECOND)) }
}

fn report_of(window: &LoadWindow, query: &TopQuery<'_>, window_seconds: u32, now_us: u64) -> TopResponse {
    query.report(&[MemberLoad { id: 1, name: String::new(), summary: Ok(window.summary(window_seconds, now_us)) }])
}

/// Formats each row as `NAME=REQUESTS`. The name of a prefix is followed by `*`.
fn rows(ranking: &Option<Ranking>) -> Vec<String> {
    let rows = ranking.as_ref().unwrap().rows.iter();
    rows.map(|row| {
        let star = if row.is_prefix { "*" } else { "" };
        format!("{}{star}={}", String::from_utf8_lossy(&row.name), row.load.unwrap().requests)
    })
    .collect()
}

#[test]
fn loads_of_members_are_merged_and_a_missing_member_is_reported() {
    let (ann, bob) = (request("ann", 1, b"/a/x/y/1"), request("bob", 1, b"b/1"));
    let missing = MemberLoad { id: 3, name: "m3".into(), summary: Err("it did not respond") };
    let members = [member(1, &[ann, bob]), member(2, &[ann, LoadSample { address: None, ..ann }]), missing];
    let report = ROOT.report(&members);
    assert_eq!(rows(&report.prefixes), ["/a/*=3", "/a/x/*=3", "b/*=1"]);
    assert_eq!(rows(&report.keys), ["/a/x/y/1=3", "b/1=1"]);
    assert_eq!(rows(&report.users), ["ann=3", "bob=1"]);
    assert_eq!(rows(&report.clients), ["10.0.0.1=3", "unix=1"]);
    assert_eq!(report.clients.unwrap().rows[0].users, ["ann", "bob"]);
    assert_eq!(report.members.iter().map(|member| &member.error).collect::<Vec<_>>(), ["", "", "it did not respond"]);
    assert_eq!(rows(&TopQuery { prefix: b"/a/", ..ROOT }.report(&members).prefixes), ["/a/x/*=3", "/a/x/y/*=3"]);
}

#[test]
fn a_range_is_counted_under_the_longest_prefix_that_contains_it() {
    let long = [b'k'; 1_000];
    let cut = format!("{}*=1", "k".repeat(128));
    for (key, range_end, expected) in [
        (&b"pods/"[..], &b"pods0"[..], "pods/*=1"),
        (b"pods/ns/a\0", b"pods0", "pods/*=1"),
        (b"pods/a", b"pods/c", "pods/*=1"),
        (b"pods/a", b"\0", "*=1"),
        (b"z", b"a", "*=1"),
        (b"abc", b"a", "a*=1"),
        (&long, b"", &cut),
        (&long, &long, &cut),
    ] {
        let report = ROOT.report(&[member(1, &[LoadSample { range_end, ..request("", 1, key) }])]);
        assert_eq!(rows(&report.keys), [expected]);
    }
}

#[test]
fn a_load_report_hides_other_users_and_keys_that_the_caller_may_not_read() {
    let samples = [request("ann", 1, b"t/a/1"), request("bob", 1, b"t/b/1"), request("bob", 2, b"t/b/1")];
    let may_read = |range: &KeyRange| range.key.starts_with(b"t/a/");
    let report = TopQuery { only_user: Some(b"ann"), may_read: &may_read, ..ROOT }.report(&[member(1, &samples)]);
    assert_eq!((rows(&report.prefixes), rows(&report.keys)), (vec!["t/a/*=1".into()], vec!["t/a/1=1".into()]));
    assert_eq!((rows(&report.users), rows(&report.clients)), (vec!["ann=1".into()], vec!["10.0.0.1=1".into()]));
    assert_eq!([report.total, report.members[0].load].map(|load| load.unwrap().requests), [1, 1]);
    assert!(!format!("{report:?}").contains("bob"), "{report:?}");

    let [own, other] = ["1", "2"].map(|end| "n".repeat(200) + end);
    let members = [member(1, &[request(&own, 1, b"k"), request(&other, 2, b"k")])];
    assert_eq!(rows(&TopQuery { only_user: Some(own.as_bytes()), ..ROOT }.report(&members).clients), ["10.0.0.1=1"]);
}

#[test]
fn old_requests_expire_from_the_load_statistics() {
    let window = LoadWindow::new(100 * SECOND);
    window.record(&request("", 1, b"old"), 101 * SECOND);
    window.record(&request("", 1, b"new"), 170 * SECOND);
    let at = |window_seconds, now| {
        let report = report_of(&window, &ROOT, window_seconds, now * SECOND);
        (rows(&report.keys).join(" "), report.window_ms)
    };
    assert_eq!(at(300, 172), ("new=1 old=1".into(), 72_000), "the window begins with the process");
    assert_eq!(at(60, 172), ("new=1".into(), 62_000));
    assert_eq!(at(300, 500), (String::new(), 300_000));
    assert_eq!(window.name_bytes(), 0);
}

#[test]
fn a_bounded_load_table_finds_the_busiest_key_for_each_measure_among_many_long_keys() {
    let (window, padding) = (LoadWindow::new(0), "x".repeat(10_000));
    for number in 0..20_000_u64 {
        let (key, now_us) = (format!("{number}/a/b/c/{padding}"), number * 500);
        window.record(&request("", 1, key.as_bytes()), now_us);
        if number >= 15_000 && number % 50 == 0 {
            window.record(&request("", 1, b"frequent"), now_us);
        }
        if number == 3_000 {
            window.record(&LoadSample { bytes: 1 << 20, ..request("", 1, b"large") }, now_us);
            window.record(&LoadSample { keys_visited: 10_000, ..request("", 1, b"scan") }, now_us);
        }
    }
    assert!(window.name_bytes() < 100_000, "{} bytes", window.name_bytes());
    for (order, expected) in [(Order::Requests, "frequent"), (Order::Bytes, "large"), (Order::KeysVisited, "scan")] {
        let report = report_of(&window, &TopQuery { order, ..ROOT }, 60, 10 * SECOND);
        let keys = report.keys.unwrap();
        assert_eq!((&keys.rows[0].name[..], keys.is_approximate), (expected.as_bytes(), true));
        assert_eq!(report.total.unwrap().requests, 20_102, "the total is always exact");
    }
}
