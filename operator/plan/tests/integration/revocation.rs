//! Checks that a revoked login stays revoked, by running the decisions of the users' controller on a model.

#![allow(clippy::unwrap_used, reason = "a broken fixture is a failed test")]

use std::collections::BTreeSet;

use quorate_api::user::{ANNOTATION_ROTATE, ConsistentUser, LoginMethod};
use quorate_plan::users::RevocationEffect::{self, AuthenticationDisabled, Enforced, NotApplied, OnReplica};
use quorate_plan::users::{
    CredentialFacts, CredentialRecord, RevokedLogins, UserCatalog, UserProblem, login_name, published_login,
    user_status,
};
use serde_json::json;

use crate::grants::{granting, only, user};
use crate::users::applied;

/// One user of a granted namespace, and everything that is stored about it.
#[derive(Clone)]
struct Model {
    resource: ConsistentUser,
    secret: Option<CredentialRecord>,
    is_secret_writable: bool,
    catalog: UserCatalog,
    revoked: RevokedLogins,
    seconds: u32,
}

impl Model {
    fn new(grace: &str) -> Model {
        let resource = user("shop", "app", json!({"rotation": {"gracePeriod": grace}}));
        let (catalog, revoked) = Default::default();
        let mut model = Model { resource, secret: None, is_secret_writable: true, catalog, revoked, seconds: 0 };
        model.serve();
        model
    }

    fn logins(&self) -> BTreeSet<String> {
        self.catalog.logins.keys().cloned().collect()
    }

    /// A pass in which the user has a grant.
    fn serve(&mut self) {
        self.seconds += 1;
        let now_ms = u64::from(self.seconds) * 1_000;
        let user = only(&granting(&json!({"namespace": "shop", "permissions": []})), self.resource.clone()).unwrap();
        self.catalog.enforce(&self.revoked, Some(&[user.name.clone()].into()));
        self.catalog = applied(&self.catalog, &self.catalog.authorize(&user));
        let Model { resource, catalog, revoked, .. } = &*self;
        let facts = CredentialFacts { resource, catalog, revoked, has_password: true, now_ms };
        let fresh = (login_name(&user.name, self.seconds), LoginMethod::Password);
        let (record, _) = CredentialRecord::next(self.secret.clone(), &user, fresh, facts);
        self.catalog.drop_unused(&user, &record, self.secret.as_ref().map(|stored| &*stored.login));
        self.catalog = applied(&self.catalog, &self.catalog.admit(&user, &record.login));
        if self.is_secret_writable {
            self.secret = Some(record.clone());
            self.catalog = applied(&self.catalog, &self.catalog.retire(&user, &record));
            self.resource.status = Some(user_status(&self.resource, &Ok((user, record)), None, true, now_ms));
        }
    }

    fn rotate(&mut self) {
        self.resource.metadata.annotations = Some([(ANNOTATION_ROTATE.to_owned(), self.seconds.to_string())].into());
        self.serve();
    }

    /// A pass in which the user has no grant. Returns the reason of its condition Ready.
    fn withdraw(&mut self, effect: RevocationEffect) -> String {
        if let Some(login) = published_login(&self.resource) {
            self.revoked.insert(login);
        }
        if matches!(effect, Enforced | AuthenticationDisabled) {
            self.catalog.enforce(&self.revoked, Some(&BTreeSet::new()));
        }
        self.fail(effect.explain(&self.resource, UserProblem::no_grant(&self.resource)))
    }

    fn fail(&mut self, problem: UserProblem) -> String {
        let status = user_status(&self.resource, &Err(problem), None, true, 0);
        self.resource.status.insert(status).conditions[0].reason.clone()
    }
}

#[test]
fn no_earlier_login_works_after_the_grant_returns() {
    for effect in [Enforced, AuthenticationDisabled, NotApplied, OnReplica] {
        let mut model = Model::new("1h");
        model.rotate();
        let leaked = model.logins();
        model.withdraw(effect);
        model.serve();
        assert!(model.logins().len() == 1 && model.logins().is_disjoint(&leaked), "{effect:?}");
    }
}

#[test]
fn no_sequence_of_restores_and_edits_revives_a_login() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut model, mut ended) = (Model::new("0s"), BTreeSet::new());
        let mut backups = Vec::new();
        for _ in 0..10 {
            backups.push(model.clone());
            let before = model.logins();
            for _ in 0..random.usize(1..4) {
                let backup = random.choice(&backups).unwrap().clone();
                match random.u8(..6) {
                    0 => model.rotate(),
                    1 => {
                        model.withdraw(random.choice([Enforced, AuthenticationDisabled, NotApplied]).unwrap());
                        ended.extend(before.clone());
                    }
                    2 => model.catalog = backup.catalog,
                    3 => model.secret = backup.secret,
                    4 => model.secret = None,
                    _ => model.catalog = UserCatalog::default(),
                }
            }
            model.serve();
            let after = model.logins();
            assert!(after.contains(&model.secret.as_ref().unwrap().login) && after.is_disjoint(&ended), "seed {seed}");
            ended.extend(&before - &after);
            model.serve();
            assert_eq!(model.logins(), after, "seed {seed}: another pass changes nothing");
        }
    }
}

#[test]
fn valid_credentials_survive_the_loss_of_the_data_or_of_the_status() {
    let mut model = Model::new("1h");
    let before = model.logins();
    model.catalog = UserCatalog::default();
    model.fail(UserProblem::no_grant(&model.resource));
    model.serve();
    assert_eq!(model.logins(), before, "the cluster was re-created");
    (model.resource.status, model.catalog.namespace_uid) = (None, "rebuilt".to_owned());
    model.serve();
    assert_eq!(model.logins(), before, "the namespace was restored");
}

#[test]
fn a_deleted_login_is_not_created_again_even_without_the_clusters_list() {
    let recreate_user = |model: &mut Model| model.resource.status = None;
    let revoke_on_primary = |model: &mut Model| drop(model.fail(UserProblem::OnReplica(String::new())));
    let recreate_cluster = |model: &mut Model| {
        model.withdraw(NotApplied);
        model.fail(UserProblem::no_grant(&model.resource));
    };
    for change in [recreate_user, revoke_on_primary, recreate_cluster] {
        let mut model = Model::new("1h");
        let leaked = model.logins();
        change(&mut model);
        (model.catalog, model.revoked) = Default::default();
        model.serve();
        assert!(model.logins().is_disjoint(&leaked));
    }
}

#[test]
fn a_backup_from_another_namespace_does_not_bring_back_a_removed_user() {
    let mut model = Model::new("1h");
    let backup = UserCatalog { namespace_uid: "rebuilt".to_owned(), ..model.catalog.clone() };
    model.rotate();
    model.withdraw(Enforced);
    assert_eq!(backup.clone().enforce(&model.revoked, Some(&BTreeSet::new())).len(), 1);
    (model.catalog, model.secret, model.resource.status) = (backup, None, None);
    model.serve();
    assert_eq!(model.logins().len(), 1, "a new user of that name gives the restored login no grace period");
}

#[test]
fn the_status_says_that_a_revocation_is_pending_until_it_has_an_effect() {
    let mut model = Model::new("1h");
    for (effect, reason) in [
        (NotApplied, "RevocationPending"),
        (OnReplica, "RevocationPending"),
        (AuthenticationDisabled, "RevocationPending"),
        (Enforced, "NotGranted"),
        (NotApplied, "NotGranted"),
        (AuthenticationDisabled, "RevocationPending"),
        (NotApplied, "RevocationPending"),
    ] {
        assert_eq!(model.withdraw(effect), reason, "{effect:?}");
    }
    model.resource.status = None;
    assert_eq!(model.withdraw(AuthenticationDisabled), "NotGranted", "this user never had credentials");
    let reasons = [true, false].map(|enabled| RevocationEffect::of_deletion(enabled).event("login", "cause").0);
    assert_eq!(reasons, ["UserRevoked", "RevocationPending"]);
}

#[test]
fn endless_rotations_do_not_accumulate_logins() {
    for (is_secret_writable, most) in [(true, 5), (false, 2)] {
        let mut model = Model { is_secret_writable, ..Model::new("9999h") };
        (0..30).for_each(|_| model.rotate());
        assert_eq!(model.logins().len(), most);
    }
}

#[test]
fn a_grace_period_ends_although_the_spec_is_invalid() {
    let mut model = Model::new("1m");
    model.rotate();
    model.fail(UserProblem::InvalidSpec(String::new()));
    assert_eq!(model.catalog.retire_by_status(&model.resource, 61_000), []);
    model.catalog = applied(&model.catalog, &model.catalog.retire_by_status(&model.resource, 62_000));
    assert_eq!(model.logins(), [model.secret.unwrap().login].into());
}

#[test]
fn a_tenant_can_neither_displace_nor_forge_the_revocations_of_others() {
    let other = login_name("stock..app", 1);
    let mut revoked = RevokedLogins::parse(&format!("{other},root,"));
    for nonce in 0..400 {
        revoked.insert(&login_name(&format!("shop..{nonce:044}"), nonce));
    }
    assert!(revoked.contains(&other) && !revoked.contains("root") && revoked.to_string().len() < 16 << 10);
    assert_eq!(RevokedLogins::parse(&revoked.to_string()), revoked);
    let mut resource = Model::new("1h").resource;
    resource.status.as_mut().unwrap().username = Some(other);
    assert_eq!(published_login(&resource), None);
}

#[test]
fn a_condition_escapes_the_text_of_a_user() {
    let mut model = Model::new("1h");
    model.fail(UserProblem::Failed("é\x1b[2J\n\u{9b}\u{202e}\\n".to_owned()));
    assert_eq!(model.resource.status.unwrap().conditions[0].message, r"é\u{1b}[2J\n\u{9b}\u{202e}\n");
}
