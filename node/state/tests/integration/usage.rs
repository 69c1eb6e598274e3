//! Compares usage sums and reports with a scan of all versions.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_state::auth::KeyPermission;
use quorate_state::store::KeyUsage;
use quorate_state::version::VERSION_OVERHEAD_BYTES;
use quorate_state::view::usage::{REPORT_ENTRIES_MAX, UsageGrouping, UsageOrder, UsageQuery, UsageReport};
use quorate_state::{
    AuthCommand, AuthError, Caller, ClusterVersion, Command, DeleteRange, KeyAccess, KeyRange, Machine, Put,
    RestorePlan, View,
};

use crate::common::rng::Rng;

fn apply(machine: &mut Machine, command: impl Into<Command>) {
    machine.apply(machine.applied_index() + 1, 1, Some(&command.into())).outcome.unwrap();
}

fn put(machine: &mut Machine, key: impl Into<Bytes>, value_bytes: u64) {
    let value = vec![b'v'; usize::try_from(value_bytes).unwrap()].into();
    apply(machine, Put { key: key.into(), value, ..Put::default() });
}

fn new_machine() -> Machine {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::SUPPORTED));
    machine
}

/// The usage of each key that has a retained version.
fn scan(view: &View) -> BTreeMap<Bytes, KeyUsage> {
    let mut keys = BTreeMap::<Bytes, KeyUsage>::new();
    for version in view.versions() {
        let bytes = (version.key().len() + version.value().len()) as u64 + VERSION_OVERHEAD_BYTES;
        let usage = keys.entry(version.copy_key()).or_default();
        if view.get(version.key()).is_some_and(|current| current.at() == version.at()) {
            (usage.keys, usage.live_bytes) = (1, bytes);
        } else {
            usage.history_bytes += bytes;
        }
    }
    keys
}

fn query(prefix: &'static str, grouping: UsageGrouping) -> UsageQuery {
    UsageQuery {
        prefix: prefix.into(),
        grouping,
        order: UsageOrder::TotalBytes,
        limit: 20,
        depth: 1,
        start: Bytes::new(),
    }
}

fn by_slash(prefix: &'static str) -> UsageQuery {
    query(prefix, UsageGrouping::Separator("/".into()))
}

fn report(view: &View, query: &UsageQuery) -> UsageReport {
    view.usage_report(view.rights(&Caller::System).unwrap(), query).unwrap()
}

/// Formats each report entry as `NAME=KEYS`.
fn listing(report: &UsageReport) -> Vec<String> {
    report.entries.iter().map(|entry| format!("{}={}", entry.name.escape_ascii(), entry.usage.keys)).collect()
}

/// Keys of up to seven bytes from a small alphabet, so that they share prefixes and have repeated separators.
fn random_key(rng: &mut Rng) -> Bytes {
    (0..=rng.below(7)).map(|_| *rng.pick(b"abc/\xff\0")).collect()
}

fn random_range(rng: &mut Rng) -> KeyRange {
    match rng.below(4) {
        0 => KeyRange::one(random_key(rng)),
        1 => KeyRange::prefix(random_key(rng)),
        2 => KeyRange::new(random_key(rng), "\0"),
        _ => KeyRange::new(random_key(rng), random_key(rng)),
    }
}

fn assert_sums_match_a_scan(rng: &mut Rng, view: &View) {
    let keys = scan(view);
    let sum = |range: &KeyRange| -> KeyUsage {
        keys.iter().filter(|(key, _)| range.contains(key)).map(|(_, usage)| *usage).sum()
    };
    for range in (0..10).map(|_| random_range(rng)).chain([KeyRange::all()]) {
        assert_eq!(view.usage(&range), sum(&range), "{range:?}");
    }
    let tables: u64 = view.table_usage().iter().map(|table| table.bytes).sum();
    assert_eq!(view.usage(&KeyRange::all()).total_bytes() + tables, view.size_bytes(), "the parts add up to the store");

    let order = *rng.pick(&[UsageOrder::TotalBytes, UsageOrder::HistoryBytes, UsageOrder::Keys, UsageOrder::Name]);
    let grouping = rng.pick(&[UsageGrouping::CommonPrefix, UsageGrouping::Separator("/".into())]).clone();
    let found = report(view, &UsageQuery { order, limit: 4, depth: 2, ..query("", grouping) });
    for entry in &found.entries {
        let name = entry.name.clone();
        let range = if entry.is_prefix { KeyRange::prefix(name) } else { KeyRange::one(name) };
        assert_eq!(entry.usage, sum(&range), "{entry:?}");
    }
    let listed: KeyUsage = found.entries.iter().filter(|entry| entry.depth == 1).map(|entry| entry.usage).sum();
    assert_eq!(listed + found.unlisted, sum(&KeyRange::all()), "no key is counted twice");
}

#[test]
fn usage_sums_match_a_full_scan_after_deletes_compactions_and_restores() {
    for seed in 0..2 {
        let (mut rng, mut machine) = (Rng::new(seed), new_machine());
        apply(&mut machine, Command::LeaseGrant { id: 1, ttl: 60 });
        for round in 0..12 {
            // The first round adds enough keys for a tree of three levels.
            for _ in 0..if round == 0 { 7_000 } else { 300 } {
                put(&mut machine, random_key(&mut rng), rng.below(40));
            }
            let earlier = machine.view();
            let range = if round == 9 { KeyRange::all() } else { KeyRange::prefix(random_key(&mut rng).slice(..1)) };
            apply(&mut machine, DeleteRange { range, prev_kv: false });
            if round % 3 == 0 {
                let revision = machine.revision() - rng.below(2).cast_signed();
                apply(&mut machine, Command::Compact { revision });
            }
            match round {
                4 | 10 => machine = Machine::restore(machine.view().snapshot_chunks(b"")).unwrap().machine,
                7 => {
                    let plan = RestorePlan { source: machine.view().image_source(), ..RestorePlan::default() };
                    machine = Machine::restored(machine.view().image(1), &plan, 1).unwrap();
                }
                _ => {}
            }
            assert_sums_match_a_scan(&mut rng, &machine.view());
            assert_eq!(
                earlier.usage(&KeyRange::all()),
                scan(&earlier).into_values().sum::<KeyUsage>(),
                "a view never changes"
            );
        }
    }
}

#[test]
fn a_usage_report_finds_large_children_among_very_many_small_children() {
    let mut machine = new_machine();
    (0..5_000).for_each(|number| put(&mut machine, format!("flat/{number:04}"), 0));
    put(&mut machine, "flat/3141", 9_000);
    (0..40).for_each(|_| put(&mut machine, "flat/2718/hot", 0));
    let view = machine.view();
    let found = report(&view, &by_slash("flat/"));
    assert_eq!(listing(&found)[..2], ["flat/2718/=1", "flat/3141=1"]);
    assert!((1..=found.total.total_bytes() / 1_024).contains(&found.resolution), "{}", found.resolution);
    assert_eq!(report(&view, &UsageQuery { limit: 2, ..by_slash("flat/") }).resolution, 0, "the first two are certain");

    let shared =
        report(&view, &UsageQuery { order: UsageOrder::Keys, limit: 2, ..query("", UsageGrouping::CommonPrefix) });
    assert_eq!(listing(&shared), ["flat/2=1001", "flat/3=1000"]);
    let deep = report(&view, &UsageQuery { depth: 8, ..query("", UsageGrouping::CommonPrefix) });
    assert!(deep.entries.len() <= REPORT_ENTRIES_MAX, "{}", deep.entries.len());
}

#[test]
fn a_usage_report_paged_in_name_order_lists_each_child_once() {
    let mut machine = new_machine();
    ["/a", "/a/", "/a//b", "/a/1", "/a/2/x", "/a/2/y", "/a/3", "/b/1"]
        .iter()
        .for_each(|key| put(&mut machine, *key, 1));
    let (view, mut pages) = (machine.view(), Vec::new());
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let page = report(&view, &UsageQuery { order: UsageOrder::Name, limit: 2, start, ..by_slash("/a/") });
        pages.push(listing(&page).join(" "));
        next = page.next_start;
    }
    assert_eq!(pages, ["/a/=1 /a//b=1", "/a/1=1 /a/2/=2", "/a/3=1"]);
    assert_eq!(listing(&report(&view, &by_slash(""))), ["/a/=6", "/b/=1", "/a=1"]);
}

#[test]
fn kubernetes_keys_are_grouped_by_resource_and_by_namespace() {
    let mut machine = new_machine();
    let paths = ["pods/ci/a", "pods/ci/b", "pods/web/a", "a.io/certs/ci/a", "services/specs/web/a", "minions/n"];
    paths.iter().for_each(|path| put(&mut machine, format!("/r/{path}"), 0));
    let resources = report(&machine.view(), &query("/r/", UsageGrouping::KubernetesResource));
    assert_eq!(listing(&resources), ["/r/pods/=3", "/r/services/specs/=1", "/r/a.io/certs/=1", "/r/minions/=1"]);
    let by_namespace = UsageQuery { depth: 2, limit: 2, ..query("/r/", UsageGrouping::KubernetesNamespace) };
    let namespaces = report(&machine.view(), &by_namespace);
    let expected =
        ["ci=3", "/r/pods/ci/=2", "/r/a.io/certs/ci/=1", "web=2", "/r/services/specs/web/=1", "/r/pods/web/=1"];
    assert_eq!((listing(&namespaces), namespaces.unlisted.keys), (expected.map(String::from).to_vec(), 1));

    (0..6_000).for_each(|number| put(&mut machine, format!("/r/events/n{number}/a"), 0));
    put(&mut machine, "/r/secrets/web/large", 100_000);
    assert_eq!(
        listing(&report(&machine.view(), &by_namespace))[0],
        "web=3",
        "small parts of a large namespace count too"
    );
}

#[test]
fn a_usage_report_is_unaffected_by_unreadable_keys() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let (mut whole, mut visible) = (new_machine(), new_machine());
        let readable: Vec<KeyRange> =
            (0..4).map(|_| random_range(&mut rng)).filter(|range| !range.is_empty()).collect();
        for _ in 0..300 {
            let (key, value_bytes) = (random_key(&mut rng), rng.below(40));
            if readable.iter().any(|range| range.contains(&key)) {
                put(&mut visible, key.clone(), value_bytes);
            }
            put(&mut whole, key, value_bytes);
        }
        let grant = |access, range| AuthCommand::GrantPermission {
            role: "r".into(),
            permission: KeyPermission { access, range },
        };
        let users = ["root", "ann", "bob"].map(|user| AuthCommand::AddUser { user: user.into(), password: None });
        let roles = [("root", "root"), ("ann", "r")]
            .map(|(user, role)| AuthCommand::GrantRole { user: user.into(), role: role.into() });
        let commands = users.into_iter().chain([AuthCommand::AddRole { role: "r".into() }]).chain(roles);
        let commands = commands.chain([grant(KeyAccess::Write, KeyRange::all())]);
        let commands = commands.chain(readable.iter().map(|range| grant(KeyAccess::Read, range.clone())));
        for command in commands.chain([AuthCommand::Enable]) {
            apply(&mut whole, Command::Auth(command).on_behalf_of(Caller::System));
        }
        let view = whole.view();
        let report_for = |user: &'static str, query: &UsageQuery| {
            view.usage_report(view.rights(&Caller::Certificate { user: user.into() }).unwrap(), query)
        };
        for (order, grouping) in [
            (UsageOrder::Name, UsageGrouping::Separator("/".into())),
            (UsageOrder::LiveBytes, UsageGrouping::CommonPrefix),
        ] {
            let query = UsageQuery { order, limit: 3, depth: 3, ..query("", grouping) };
            assert_eq!(report_for("ann", &query), Ok(report(&visible.view(), &query)), "seed {seed}");
            assert_eq!(report_for("bob", &query), Err(AuthError::PermissionDenied));
        }
    }
}
