//! Simulates an administrator who enables authentication and changes permissions while clients run. Also defines a
//! model of what each caller is permitted to do.
//!
//! The model is derived from the committed log. The decision to permit or deny a call must match the model at some log
//! index between the call's invocation and its return. A write may be executed only if the model permits it at the
//! write's own log index.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_member::Proposal;
use quorate_raft::types::Index;
use quorate_state::auth::{AuthStore, KeyPermission, PasswordHash, ROOT};
use quorate_state::{
    Applied, AuthCommand, Caller, Command, KeyAccess, KeyRange, TransactionAnswer, TransactionCommand, View,
};

use super::{ACCOUNT_PREFIX, CLUSTERS, place};
use crate::oracle::{SimViolation, hold};
use crate::rng::Rng;

const USER: &str = "ann";
pub(super) const ROLE: &str = "teller";
/// After a linearizable read, a member whose state contains no users assumes for this long that the state is up to
/// date.
pub(super) const RECENT_US: u64 = 2_000_000;

/// Returns the role that a participant cluster assigns to callers from the given coordinator cluster.
fn delegated_role(coordinator: usize) -> Bytes {
    format!("{ROLE}@{coordinator}").into()
}

fn roles() -> impl Iterator<Item = Bytes> {
    (0..CLUSTERS).map(delegated_role).chain([ROLE.into()])
}

/// The key range that clients may access: the accounts, and the lock keys that fencing tokens refer to.
fn permitted_keys() -> KeyRange {
    KeyRange::new(ACCOUNT_PREFIX, "m")
}

fn grant_permission(role: Bytes) -> AuthCommand {
    let permission = KeyPermission { access: KeyAccess::ReadWrite, range: permitted_keys() };
    AuthCommand::GrantPermission { role, permission }
}

#[derive(Clone, Debug)]
pub(super) struct Login {
    pub caller: Caller,
    /// If the caller uses a token, the log index of the state in which the token was issued.
    issued_at: Option<Index>,
}

impl Default for Login {
    fn default() -> Login {
        Login { caller: Caller::Certificate { user: USER.into() }, issued_at: None }
    }
}

/// The result that a client received, together with the length of the committed log when the call was invoked and when
/// it returned.
#[derive(Debug)]
struct AccessResult {
    login: Login,
    needs_root: bool,
    is_permitted: bool,
    indexes: (Index, Index),
}

#[derive(Clone, Default, Debug)]
struct PermissionModel {
    is_enabled: bool,
    user_roles: BTreeSet<Bytes>,
    roles_with_permission: BTreeSet<Bytes>,
    password_set_at: Index,
}

impl PermissionModel {
    fn apply(&mut self, index: Index, command: &AuthCommand) {
        match command {
            AuthCommand::Enable => self.is_enabled = true,
            AuthCommand::SetPassword { .. } => self.password_set_at = index,
            AuthCommand::GrantRole { user, role } if user == USER => drop(self.user_roles.insert(role.clone())),
            AuthCommand::RevokeRole { role, .. } => drop(self.user_roles.remove(role)),
            AuthCommand::GrantPermission { role, .. } => drop(self.roles_with_permission.insert(role.clone())),
            AuthCommand::RevokePermission { role, .. } => drop(self.roles_with_permission.remove(role)),
            _ => {}
        }
    }

    fn permits(&self, login: &Login, needs_root: bool) -> bool {
        let is_logged_in = login.issued_at.is_none_or(|issued_at| issued_at >= self.password_set_at);
        let has_keys = !self.user_roles.is_disjoint(&self.roles_with_permission);
        !self.is_enabled || (is_logged_in && (self.user_roles.contains(ROOT) || (has_keys && !needs_root)))
    }
}

/// The users of one cluster.
#[derive(Debug)]
pub(super) struct SimUsers {
    token: Option<Login>,
    in_use_since: Option<u64>,
    results: Vec<AccessResult>,
    /// The credentials with which each write was sent, keyed by call number.
    writers: BTreeMap<u64, Login>,
    /// The permission models, each valid from its log index onward. The list is filled when the log is replayed.
    models: Vec<(Index, PermissionModel)>,
}

impl SimUsers {
    pub(super) fn new() -> SimUsers {
        let models = vec![(0, PermissionModel::default())];
        SimUsers { token: None, in_use_since: None, results: Vec::new(), writers: BTreeMap::new(), models }
    }

    /// Returns the administrator's next commands, which may be lost or reordered.
    pub(super) fn administer(&mut self, view: &View, now: u64, rng: &mut Rng) -> Vec<AuthCommand> {
        let store = view.catalog().auth();
        if store.is_enabled() {
            return change_permissions(store, rng);
        }
        let missing = missing_setup(store);
        if missing.is_empty() && now > *self.in_use_since.get_or_insert(now) + RECENT_US {
            return vec![AuthCommand::Enable];
        }
        missing
    }

    /// Returns the credentials for a client's call, which are either a certificate or a token. Occasionally the client
    /// first obtains a new token from the member with the highest applied index.
    pub(super) fn login(&mut self, newest: &View, rng: &mut Rng) -> Login {
        let store = newest.catalog().auth();
        if store.is_enabled() && rng.chance(200) {
            let caller = Caller::Token { user: USER.into(), revision: store.revision() };
            self.token = Some(Login { caller, issued_at: Some(newest.applied_index()) });
        }
        self.token.clone().filter(|_| rng.chance(700)).unwrap_or_default()
    }

    pub(super) fn record_result(
        &mut self,
        login: Login,
        needs_root: bool,
        is_permitted: bool,
        indexes: (Index, Index),
    ) {
        self.results.push(AccessResult { login, needs_root, is_permitted, indexes });
    }

    pub(super) fn record_writer(&mut self, call: u64, login: Login) {
        self.writers.insert(call, login);
    }

    /// Checks a command against the permission model. Call this in log order. `call` is the client call that proposed
    /// the command.
    pub(super) fn check_entry(
        &mut self,
        proposal: &Proposal,
        applied: &Applied,
        call: Option<u64>,
    ) -> Result<(), SimViolation> {
        let (Ok(response), Some((_, model))) = (&applied.outcome, self.models.last()) else { return Ok(()) };
        let is_permitted = match (proposal.command.without_caller(), response) {
            (Command::Auth(command), _) => {
                let mut next = model.clone();
                next.apply(applied.index, command);
                self.models.push((applied.index, next));
                true
            }
            (
                Command::Transaction(TransactionCommand::Prepare { message, .. }),
                quorate_state::Response::Transaction { answer: TransactionAnswer::Voted(Ok(_)), .. },
            ) => {
                !model.is_enabled
                    || model.roles_with_permission.contains(&delegated_role(place(message.id.coordinator)))
            }
            _ => call.and_then(|call| self.writers.get(&call)).is_none_or(|login| model.permits(login, false)),
        };
        hold!(is_permitted, "I21 entry {} was executed without permission: {:?}", applied.index, proposal.command);
        Ok(())
    }

    /// Checks the clients' results against the permission models. Call this after the log has been replayed.
    pub(super) fn check_results(&self) -> Result<(), SimViolation> {
        let model_at = |index| self.models.partition_point(|(from, _)| *from <= index) - 1;
        for result in &self.results {
            let models = &self.models[model_at(result.indexes.0)..=model_at(result.indexes.1)];
            let agrees = |(_, model): &(Index, PermissionModel)| {
                model.permits(&result.login, result.needs_root) == result.is_permitted
            };
            hold!(models.iter().any(agrees), "I21 {result:?} contradicts the permissions during the call: {models:?}");
        }
        Ok(())
    }
}

fn missing_setup(store: &AuthStore) -> Vec<AuthCommand> {
    let mut commands = Vec::new();
    for role in roles() {
        if store.role(&role).is_none() {
            commands.push(AuthCommand::AddRole { role: role.clone() });
        }
        if store.role(&role).is_none_or(<[_]>::is_empty) {
            commands.push(grant_permission(role));
        }
    }
    for (user, role) in [(ROOT, ROOT), (USER.as_bytes(), ROLE.as_bytes())] {
        if store.user(user).is_none() {
            commands.push(AuthCommand::AddUser { user: user.into(), password: None });
        }
        if store.user(user).is_none_or(|record| record.roles.is_empty()) {
            commands.push(AuthCommand::GrantRole { user: user.into(), role: role.into() });
        }
    }
    commands
}

/// Reverts the last permission change, or makes a new change if there is none to revert. Because changes are reverted,
/// most calls stay permitted.
fn change_permissions(store: &AuthStore, rng: &mut Rng) -> Vec<AuthCommand> {
    let user = Bytes::from(USER);
    let mut repairs = missing_setup(store);
    if store.user(&user).is_some_and(|record| record.roles.contains(ROOT)) {
        repairs.push(AuthCommand::RevokeRole { user: user.clone(), role: ROOT.into() });
    }
    if !repairs.is_empty() {
        return repairs;
    }
    let revoke_permission = |role| AuthCommand::RevokePermission { role, range: permitted_keys() };
    vec![match rng.below(6) {
        0 => revoke_permission(ROLE.into()),
        1 => revoke_permission(delegated_role(usize::try_from(rng.below(CLUSTERS as u64)).expect("a few"))),
        2 => AuthCommand::RevokeRole { user, role: ROLE.into() },
        3 => AuthCommand::GrantRole { user, role: ROOT.into() },
        _ => AuthCommand::SetPassword { user, password: PasswordHash(Bytes::new()) },
    }]
}
