//! Checks that a user from another namespace never gets more than the grant of its namespace.

#![allow(clippy::unwrap_used, reason = "a broken fixture is a failed test")]

use quorate_api::ConsistentCluster;
use quorate_api::user::{ANNOTATION_REVOKED, ConsistentUser, DeclaredAccess};
use quorate_plan::users::{
    CatalogChange, ClusterUsers, ObservedQuota, QuotaLimits, RoleGrants, UserCatalog, UserProblem, ValidatedUser,
    cluster_of, exceeds_grant, is_foreign, login_name, user_status,
};
use quorate_plan::{AuthenticationReport, Defaults, Intent, Observation, ValidatedCluster, plan};
use serde_json::{Value, from_value, json};

const KEYS: [&str; 7] = ["a", "a/", "a/b", "a/b/c", "a0", "ab", "b/"];

fn cluster_with(spec: &Value, last_valid: Option<&ValidatedCluster>) -> ValidatedCluster {
    let mut cluster = ConsistentCluster::new("orders", from_value(spec.clone()).unwrap());
    cluster.status.get_or_insert_default().last_valid_spec = last_valid.map(|last| last.json.to_string());
    let Intent::Run(cluster) = Intent::of(&cluster) else { panic!("{spec} is refused") };
    cluster
}

pub(crate) fn granting(grant: &Value) -> ValidatedCluster {
    cluster_with(&json!({"authentication": {"enabled": true, "grants": [grant]}}), None)
}

pub(crate) fn user(namespace: &str, name: &str, mut spec: Value) -> ConsistentUser {
    (spec["clusterName"], spec["clusterNamespace"]) = (json!("orders"), json!("data"));
    let mut user = ConsistentUser::new(name, from_value(spec).unwrap());
    user.metadata.namespace = Some(namespace.to_owned());
    user
}

pub(crate) fn only(cluster: &ValidatedCluster, user: ConsistentUser) -> Result<ValidatedUser, UserProblem> {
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
fn removing_the_authentication_field_ends_its_grants() {
    let before = granting(&json!({"namespace": "shop", "permissions": []}));
    let after = cluster_with(&json!({}), Some(&before));
    assert!(matches!(only(&after, user("shop", "app", json!({}))), Err(UserProblem::NotGranted(_))));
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

fn writing(prefixes: &[&str]) -> Value {
    prefixes.iter().map(|prefix| json!({"prefix": prefix, "access": "ReadWrite"})).collect()
}

fn created_with(defaults: Defaults) -> Observation {
    let mut observed = Observation::default();
    observed.objects.defaults = Some(defaults);
    observed
}

fn notes(cluster: &ValidatedCluster, observed: &Observation) -> String {
    plan(&Intent::Run(cluster.clone()), observed, 0, 0).report.notes.join("\n")
}

#[test]
fn a_users_quota_leaves_out_the_prefixes_that_other_tenants_may_write() {
    let own = writing(&["common/", "shop/"]);
    let shop = json!({"namespace": "shop", "permissions": own});
    let app = user("shop", "app", json!({"permissions": own, "quota": {"bytes": 1, "leases": 5}}));
    let declared = only(&granting(&shop), app.clone()).unwrap().quota.unwrap();
    for (theirs, kept) in [
        (writing(&["common/"]), 1),
        (writing(&["common/stock/"]), 1),
        (json!([{"key": "common/a", "access": "Write"}]), 1),
        (writing(&[""]), 0),
        (json!([{"prefix": "", "access": "Read"}, {"key": "common", "access": "Write"}]), 2),
    ] {
        for (mut authentication, neighbor) in [
            (json!({"grants": [shop, {"namespace": "stock", "permissions": theirs}]}), None),
            (json!({"grants": [shop], "participants": [{"name": "payer", "permissions": theirs}]}), None),
            (json!({"grants": [shop]}), Some(user("data", "batch", json!({"permissions": theirs})))),
        ] {
            authentication["enabled"] = json!(true);
            let cluster = cluster_with(&json!({"authentication": authentication}), None);
            let listed = ClusterUsers::of(&cluster, [app.clone()].into_iter().chain(neighbor).collect());
            let applied = listed.users[0].2.clone().unwrap().quota.unwrap();
            assert_eq!(applied.prefixes, declared.prefixes[2 - kept..], "{authentication}");
            assert_eq!((applied.limits.contains_key("bytes"), applied.limits["leases"]), (kept > 0, 5));
            assert_eq!(listed.limits_others("k8s_shop..app", &declared), kept < 2);
            assert!(!listed.limits_others("k8s_shop..app", &applied));
        }
    }
}

#[test]
fn the_owner_is_warned_of_a_grants_quota_on_a_shared_prefix() {
    for (prefixes, is_shared) in [(Value::Null, true), (json!(["shop/"]), false)] {
        let grants = json!([
            {"namespace": "shop", "permissions": writing(&["common/", "shop/"]), "quota": {"bytes": 9, "prefixes": prefixes}},
            {"namespace": "stock", "permissions": writing(&["common/"])},
        ]);
        let cluster = cluster_with(&json!({"authentication": {"enabled": true, "grants": grants}}), None);
        assert_eq!(notes(&cluster, &Observation::default()).contains("the quota of shop"), is_shared);
    }
}

#[test]
fn a_limit_on_bytes_also_limits_history_in_a_new_cluster_and_causes_a_warning_in_an_older_one() {
    for (defaults, quota, history, reason) in [
        (Defaults::V6, json!({"bytes": "10Mi"}), Some(10 << 20), "Reached"),
        (Defaults::V6, json!({"bytes": "2Ki"}), Some(1 << 20), "Reached"),
        (Defaults::V6, json!({"bytes": "10Mi", "historyBytes": "1Gi"}), Some(1 << 30), "Available"),
        (Defaults::V5, json!({"bytes": "10Mi"}), None, "HistoryUnlimited"),
    ] {
        let (own, observed) = (writing(&["shop/"]), created_with(defaults));
        let cluster =
            granting(&json!({"namespace": "shop", "permissions": own, "quota": quota})).with_defaults(&observed);
        let app = user("shop", "app", json!({"permissions": own, "quota": quota}));
        let listed = ClusterUsers::of(&cluster, vec![app.clone()]);
        let limits = listed.shared_quotas["k8s_shop.."].clone().unwrap();
        assert_eq!(limits.limits.get("history-bytes").copied(), history);
        assert_eq!(listed.users[0].2.clone().unwrap().quota.unwrap().limits, limits.limits);
        assert_eq!(notes(&cluster, &observed).contains("quota.historyBytes"), history.is_none());
        let quota = Ok(Some(ObservedQuota { limits, used: [("history-bytes".to_owned(), 115 << 20)].into() }));
        let status = user_status(&app, &Err(UserProblem::ClusterUnavailable), Some(&quota), true, 0);
        assert_eq!(status.conditions[1].reason, reason);
    }
}

#[test]
fn long_permissions_cannot_fill_the_space_for_roles() {
    let cluster = granting(&json!({"namespace": "shop", "permissions": writing(&[""])}));
    let long: Value = (0..64).map(|n| json!({"prefix": format!("{n:01024}"), "access": "Read"})).collect();
    for (defaults, is_refused) in [(Defaults::V5, false), (Defaults::V6, true)] {
        let cluster = cluster.clone().with_defaults(&created_with(defaults));
        let result = only(&cluster, user("shop", "app", json!({"permissions": long})));
        assert_eq!(matches!(result, Err(UserProblem::InvalidSpec(_))), is_refused);
    }
}

#[test]
fn the_owner_is_warned_while_the_network_policy_admits_a_label_from_any_namespace() {
    for (defaults, network, is_open) in [
        (Defaults::V5, json!({}), true),
        (Defaults::V5, json!({"monitoringFrom": [{"podSelector": {}}]}), false),
        (Defaults::V1, json!({}), false),
        (Defaults::V6, json!({}), false),
    ] {
        let cluster = cluster_with(&json!({"network": network}), None);
        assert_eq!(notes(&cluster, &created_with(defaults)).contains("spec.network.monitoringFrom"), is_open);
    }
}

#[test]
fn the_owner_is_warned_while_revocations_have_no_effect() {
    let mut resource = ConsistentCluster::new("orders", from_value(json!({})).unwrap());
    resource.metadata.annotations = Some([(ANNOTATION_REVOKED.to_owned(), login_name("app", 1))].into());
    let Intent::Run(cluster) = Intent::of(&resource) else { panic!("the spec is valid") };
    for enabled in [false, true] {
        let authentication = Some(AuthenticationReport { enabled, revision: 1 });
        let notes = notes(&cluster, &Observation { authentication, ..Observation::default() });
        assert_eq!(notes.contains("revoking a user may have no effect"), !enabled);
    }
}

#[test]
fn only_a_user_outside_the_namespace_of_its_cluster_needs_a_grant() {
    let cluster = granting(&json!({"namespace": "shop", "permissions": []}));
    for (own, named, needs_grant) in
        [("data", None, false), ("data", Some("data"), false), ("stock", Some("data"), true)]
    {
        let mut app = user(own, "app", json!({}));
        app.spec.cluster_namespace = named.map(str::to_owned);
        let key = cluster_of(&app);
        assert_eq!((&*key.namespace, &*key.name, is_foreign(&app)), ("data", "orders", needs_grant));
        assert_eq!(only(&cluster, app).is_err(), needs_grant);
    }
}

#[test]
fn a_name_and_permissions_may_reach_their_limits_but_not_exceed_them() {
    let cluster = granting(&json!({"namespace": "shop", "permissions": writing(&[""])}))
        .with_defaults(&created_with(Defaults::V6));
    for excess in 0..3 {
        let mut long: Vec<_> = (0..16).map(|n| json!({"prefix": format!("{n:01024}"), "access": "Read"})).collect();
        long.extend((0..excess).map(|n| json!({"key": n.to_string(), "access": "Read"})));
        for app in [user("shop", &"a".repeat(44 + excess), json!({})), user("shop", "a", json!({"permissions": long}))]
        {
            assert_eq!(only(&cluster, app).is_ok(), excess == 0, "{excess} bytes over the limit");
        }
    }
}

#[test]
fn each_namespace_has_its_own_number_of_users_and_its_own_quota() {
    let grants = json!([
        {"namespace": "shop", "permissions": writing(&["shop/"]), "maxUsers": 1, "quota": {"bytes": "1Mi"}},
        {"namespace": "stock", "permissions": [], "maxUsers": 1},
    ]);
    let cluster = cluster_with(&json!({"authentication": {"enabled": true, "grants": grants}}), None);
    let invalid = user("stock", "c", json!({"secretName": "_"}));
    let mut listed =
        ClusterUsers::of(&cluster, vec![user("shop", "a", json!({})), user("shop", "b", json!({})), invalid]);
    let refused = listed.take_refused().into_iter().map(|(resource, _)| resource.metadata.name.unwrap());
    assert_eq!(Vec::from_iter(refused), ["b"]);
    assert_eq!(Vec::from_iter(listed.users.iter().map(|(_, name, _)| name)), ["shop..a", "stock..c"]);
    let quotas = ["shop..a", "stock..c", "a"].map(|name| listed.shared_quota_of(name));
    assert_eq!(quotas, [Some("k8s_shop..".to_owned()), None, None]);
    assert!(!listed.has_unlisted());
    assert!(!listed.is_unused_shared_quota("k8s_shop..", &UserCatalog::default(), cluster.grants()));
}

#[test]
fn a_shared_quota_without_users_is_kept_only_for_logins_whose_grant_has_a_quota() {
    for (namespace, quota, login, is_unused) in [
        ("shop", json!({"leases": 5}), "shop..app", false),
        ("shop", json!({"leases": 5}), "stock..app", true),
        ("shop", Value::Null, "shop..app", true),
        ("stock", json!({"leases": 5}), "shop..app", true),
    ] {
        let cluster = granting(&json!({"namespace": namespace, "permissions": writing(&["a/"]), "quota": quota}));
        let catalog = UserCatalog { logins: [(login_name(login, 1), [].into())].into(), ..UserCatalog::default() };
        let found = ClusterUsers::default().is_unused_shared_quota("k8s_shop..", &catalog, cluster.grants());
        assert_eq!(found, is_unused, "{namespace} {quota} {login}");
    }
}

#[test]
fn grants_confine_neither_the_users_of_the_clusters_namespace_nor_participants() {
    let all = ValidatedUser::of(&user("data", "app", json!({"permissions": writing(&[""])}))).unwrap().grants;
    let mut catalog = UserCatalog {
        roles: ["k8s_app", "k8s_shop..app@payer", "shop..app"].map(|role| (role.to_owned(), all.clone())).into(),
        logins: [(login_name("app", 1), ["k8s_namespace_other".to_owned()].into())].into(),
        ..UserCatalog::default()
    };
    assert_eq!(catalog.confine(&[]), []);
}
