//! Checks that a user from another namespace never gets more than the grant of its namespace.

#![allow(clippy::unwrap_used, reason = "a broken fixture is a failed test")]

use quorate_api::ConsistentCluster;
use quorate_api::user::{ConsistentUser, DeclaredAccess};
use quorate_plan::users::{
    CatalogChange, ClusterUsers, QuotaLimits, RoleGrants, UserCatalog, UserProblem, ValidatedUser, exceeds_grant,
    login_name,
};
use quorate_plan::{Intent, ValidatedCluster};
use serde_json::{Value, from_value, json};

const KEYS: [&str; 7] = ["a", "a/", "a/b", "a/b/c", "a0", "ab", "b/"];

fn cluster_with(spec: &Value, last_valid: Option<&ValidatedCluster>) -> ValidatedCluster {
    let mut cluster = ConsistentCluster::new("orders", from_value(spec.clone()).unwrap());
    cluster.status.get_or_insert_default().last_valid_spec = last_valid.map(|last| last.json.clone());
    let Intent::Run(cluster) = Intent::of(&cluster) else { panic!("{spec} is refused") };
    cluster
}

fn granting(grant: &Value) -> ValidatedCluster {
    cluster_with(&json!({"authentication": {"enabled": true, "grants": [grant]}}), None)
}

fn user(namespace: &str, name: &str, mut spec: Value) -> ConsistentUser {
    (spec["clusterName"], spec["clusterNamespace"]) = (json!("orders"), json!("data"));
    let mut user = ConsistentUser::new(name, from_value(spec).unwrap());
    user.metadata.namespace = Some(namespace.to_owned());
    user
}

fn only(cluster: &ValidatedCluster, user: ConsistentUser) -> Result<ValidatedUser, UserProblem> {
    ClusterUsers::of(cluster, vec![user]).users.remove(0).2
}

fn permissions(random: &mut fastrand::Rng) -> Value {
    let one = |_| {
        let (access, key) = (random.choice(["Read", "Write", "ReadWrite"]), random.choice(KEYS));
        match random.u8(..8) {
            0 => json!({"prefix": "", "access": access}),
            1..3 => json!({"key": key, "access": access}),
            _ => json!({"prefix": key, "access": access}),
        }
    };
    (0..3).map(one).collect()
}

fn declares(permissions: &Value, key: &str, denied_by: &str) -> bool {
    let covers =
        |one: &Value| one["key"] == key || one["prefix"].as_str().is_some_and(|prefix| key.starts_with(prefix));
    permissions.as_array().unwrap().iter().any(|one| covers(one) && one["access"] != denied_by)
}

fn permits(role: &RoleGrants, key: &str, denied_by: DeclaredAccess) -> bool {
    let key = key.as_bytes();
    role.iter().any(|((start, end), access)| {
        let is_inside =
            if end.is_empty() { key == start } else { key >= &start[..] && (end == &[0] || key < &end[..]) };
        is_inside && *access != denied_by
    })
}

#[test]
fn a_user_gets_exactly_what_both_its_spec_and_the_grant_allow() {
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let [asked, granted, narrowed] = [(); 3].map(|()| permissions(&mut random));
        let cluster = granting(&json!({"namespace": "shop", "permissions": granted}));
        let valid =
            only(&cluster, user("shop", "app", json!({"permissions": asked, "superuser": seed % 2 == 0}))).unwrap();
        assert!(!valid.superuser && (seed % 2 == 1 || valid.excess.is_some()));
        // The grant changes while the user's spec cannot be applied.
        let mut catalog = UserCatalog {
            roles: [("k8s_shop..app".to_owned(), valid.grants.clone())].into(),
            ..UserCatalog::default()
        };
        let later = granting(&json!({"namespace": "shop", "permissions": narrowed}));
        catalog.confine(later.grants());
        assert_eq!(catalog.clone().confine(later.grants()), [], "seed {seed}");
        for key in KEYS.into_iter().chain(["a/bb", "z"]) {
            for (name, access) in [("Read", DeclaredAccess::Read), ("Write", DeclaredAccess::Write)] {
                let expected = declares(&asked, key, name) && declares(&granted, key, name);
                assert_eq!(permits(&valid.grants, key, access), expected, "seed {seed}, {key}");
                let after = permits(&catalog.roles["k8s_shop..app"], key, access);
                assert_eq!(after, expected && declares(&narrowed, key, name), "seed {seed}, {key}");
            }
        }
    }
}

#[test]
fn users_of_a_namespace_share_its_quota_and_cannot_limit_other_prefixes() {
    let own = json!([{"prefix": "shop/", "access": "ReadWrite"}]);
    let cluster = granting(&json!({"namespace": "shop", "permissions": own, "quota": {"bytes": "1Mi"}, "maxUsers": 2}));
    let greedy = json!({"permissions": own, "quota": {"prefixes": ["stock/"], "bytes": "1"}});
    let users = vec![
        user("shop", "a", greedy),
        user("shop", "b", json!({})),
        user("shop", "c", json!({})),
        user("stock", "a", json!({})),
    ];
    let listed = ClusterUsers::of(&cluster, users);
    assert_eq!(Vec::from_iter(&listed.declared), ["shop..a", "shop..b"]);
    let first = listed.users[0].2.as_ref().unwrap();
    assert_eq!((&first.quota, first.excess.as_deref()), (&None, Some("spec.quota")));
    let shared = listed.shared_quotas["k8s_shop.."].as_ref().unwrap();
    assert_eq!(
        (shared.users.len(), &shared.prefixes[..], shared.limits["bytes"]),
        (2, &[b"shop/".to_vec()][..], 1 << 20)
    );
    let is_unused = |name| listed.is_unused_shared_quota(name, &UserCatalog::default(), cluster.grants());
    assert!(is_unused("k8s_stock..") && !is_unused("k8s_shop..a"));
    let limiting = |prefix: &str| QuotaLimits {
        users: vec!["k8s_shop..a".into()],
        prefixes: vec![prefix.into()],
        ..shared.clone()
    };
    assert!(exceeds_grant("k8s_shop..a", &limiting("stock/"), cluster.grants()));
    assert!(!exceeds_grant("k8s_shop..a", &limiting("shop/a/"), cluster.grants()));
    assert!(!exceeds_grant("k8s_shop..", shared, &[]));
}

#[test]
fn restored_logins_keep_the_quota_of_their_grant_and_end_with_it() {
    let own = json!([{"prefix": "shop/", "access": "ReadWrite"}]);
    let cluster = granting(&json!({"namespace": "shop", "permissions": own, "quota": {"bytes": "1Mi"}}));
    let login = (login_name("shop..app", 1), ["k8s_namespace_other".to_owned()].into());
    let mut catalog = UserCatalog { logins: [login].into(), ..UserCatalog::default() };
    assert_eq!(catalog.confine(cluster.grants()), []);
    assert!(!ClusterUsers::default().is_unused_shared_quota("k8s_shop..", &catalog, cluster.grants()));
    assert_eq!(catalog.confine(&[]), [CatalogChange::DeleteLogin(login_name("shop..app", 1))]);
}

#[test]
fn write_access_ends_although_the_quota_then_has_no_prefix() {
    let grant = |access| json!({"namespace": "shop", "permissions": [{"prefix": "a/", "access": access}], "quota": {"bytes": "1Mi"}});
    let edit = json!({"authentication": {"enabled": true, "grants": [grant("Read")]}});
    let after = cluster_with(&edit, Some(&granting(&grant("ReadWrite"))));
    assert_eq!(after.grants()[0].permissions[0].access, DeclaredAccess::Read);
}

#[test]
fn a_grant_is_withdrawn_even_by_an_invalid_edit() {
    let before = granting(&json!({"namespace": "shop", "permissions": []}));
    let mut edit = json!({"progressDeadline": "soon", "authentication": {"enabled": true}});
    let after = cluster_with(&edit, Some(&before));
    assert!(matches!(only(&after, user("shop", "app", json!({}))), Err(UserProblem::NotGranted(_))));
    // A mistake in the grant itself does not end the access.
    edit["authentication"]["grants"] = json!([{"namespace": "shop", "permissions": [{"access": "Read"}]}]);
    assert_eq!(cluster_with(&edit, Some(&before)).grants(), before.grants());

    let catalog = UserCatalog { logins: [(login_name("shop..app", 1), [].into())].into(), ..UserCatalog::default() };
    let mut listed = ClusterUsers::default();
    assert_eq!(catalog.prune(&listed.declared).0.len(), 1);
    listed.keep_unlisted("shop", &catalog);
    assert_eq!(catalog.prune(&listed.declared).0, []);
    assert!(listed.has_unlisted());
}
