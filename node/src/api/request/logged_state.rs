//! The state at the end of the log, by which a restarted member without a leader authorizes a diagnosis.
//!
//! Such a member has applied only its last checkpoint, whose users may be outdated. It therefore replays its log on a
//! copy, as it does for a backup. It does not know which entries are committed, so an entry may deny access but never
//! grant it: see [`LoggedState::confirm`]. A token that this state issues must not outlive it, so the token names a
//! user that exists in no other state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_datadir::survivor;
use quorate_member::salvage::Salvaged;
use quorate_state::{Caller, Overview, View};
use tokio::sync::Mutex;
use tonic::Status;

use super::Call;
use super::details::ErrorDetails;
use super::freshness::has_outdated_users;
use crate::engine::leader_watch::KnownLeader;
use crate::system::tasks;

/// With this header, a client prefers this member's own answer to a wait for a leader.
pub(crate) const DIAGNOSIS_HEADER: &str = "x-quorate-diagnosis";
const CATCH_UP_POLL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct LoggedState {
    pub view: Arc<View>,
    pub overview: Overview,
    /// See [`Salvaged::first_auth_revision`].
    first_auth_revision: Option<u64>,
    /// A random prefix for the user names in tokens.
    scope: String,
}

/// The result of the replay, with the period without a leader to which it applies. The log cannot change in that
/// period.
pub(crate) type ReplayCache = Arc<Mutex<Option<(KnownLeader, Result<Arc<LoggedState>, Status>)>>>;

impl LoggedState {
    fn new(Salvaged { view, first_auth_revision, .. }: Salvaged, scope: String) -> LoggedState {
        LoggedState { overview: view.to_machine().overview(), view: Arc::new(view), first_auth_revision, scope }
    }

    fn confirm_disabling(&self) -> Result<(), Status> {
        if self.first_auth_revision.is_some() && !self.overview.catalog().auth().is_enabled() {
            return Err(unknown_state("cannot confirm that authentication was disabled"));
        }
        Ok(())
    }

    /// Checks that a caller whom this state admits is also admitted by every earlier state since the checkpoint. This
    /// does not cover roles, so the caller must get nothing that depends on them.
    pub(crate) fn confirm(&self, caller: &Caller) -> Result<(), Status> {
        self.confirm_disabling()?;
        let Some(revision) = self.first_auth_revision else { return Ok(()) };
        // A token of that revision is valid only if its user has existed with the same password ever since.
        if let Caller::Token { user, .. } | Caller::Certificate { user } = caller
            && self.overview.catalog().auth().user(user).is_some()
            && self.overview.rights(&Caller::Token { user: user.clone(), revision }).is_err()
        {
            return Err(unknown_state("cannot confirm a recent change to this user"));
        }
        Ok(())
    }

    /// The name of `user` in a token that only this state accepts.
    pub(crate) fn scoped_name(&self, user: &[u8]) -> Bytes {
        [self.scope.as_bytes(), user].concat().into()
    }

    /// Reverses [`LoggedState::scoped_name`].
    pub(crate) fn unscoped(&self, caller: Caller) -> Caller {
        match caller {
            Caller::Token { user, revision } if user.starts_with(self.scope.as_bytes()) => {
                Caller::Token { user: user.slice(self.scope.len()..), revision }
            }
            other => other,
        }
    }
}

pub(crate) fn unknown_state(why: &str) -> Status {
    let message = format!(
        "etcdserver: this member has not caught up since it started, and {why}: use another member, or the admin port"
    );
    Status::unavailable(message).not_applied("NOT_SERVING")
}

fn replay(data_dir: &std::path::Path, applied: &View) -> anyhow::Result<Arc<LoggedState>> {
    let salvaged = survivor::salvage_running(data_dir, applied)?;
    Ok(Arc::new(LoggedState::new(salvaged, format!("{:016x}:", crate::random()?))))
}

impl<A> Call<A> {
    /// Returns the state at the end of the log, or `None` if the member has a leader.
    pub(crate) async fn logged_state(&self) -> Result<Option<Arc<LoggedState>>, Status> {
        let mut cache = self.options().replay.clone().lock_owned().await;
        let mut leader = self.handle().shared.leader.subscribe();
        let period = *leader.borrow_and_update();
        if period.leader.is_some() {
            return Ok(None);
        }
        if let Some((_, replayed)) = cache.as_ref().filter(|(known, _)| *known == period) {
            return replayed.clone().map(Some);
        }
        // The replay holds the entries and their results. The entries are smaller than both the log and the process.
        let (memory, log_bytes) = (self.handle().memory(), self.handle().disk().log_bytes());
        if memory.used_bytes() + 2 * log_bytes.min(memory.used_bytes()) > memory.limit_bytes() / 10 * 9 {
            return Err(unknown_state("has too little memory to replay its log"));
        }
        let expiring = self.options().replay.clone();
        tasks::spawn(async move {
            let _ = leader.changed().await;
            expiring.lock().await.take_if(|(known, _)| *known == period);
        });
        let (data_dir, applied) = (self.options().data_dir.clone(), self.handle().view());
        // The thread keeps the lock, so that callers cannot start more replays by cancelling their calls.
        let replaying = tokio::task::spawn_blocking(move || {
            let replayed = replay(&data_dir, &applied).map_err(|error| {
                tracing::info!("cannot replay the log for a diagnosis: {error:#}");
                unknown_state("cannot replay its log")
            });
            *cache = Some((period, replayed.clone()));
            replayed
        });
        replaying.await.map_err(|error| Status::internal(error.to_string()))?.map(Some)
    }

    /// Returns the state that has this member's newest users, or `None` if the applied state has them.
    pub(crate) async fn logged_users(&self) -> Result<Option<Arc<LoggedState>>, Status> {
        let deadline = tokio::time::Instant::now() + self.handle().leaderless_timeout();
        while has_outdated_users(self.handle(), &self.options().authenticator) {
            if let Some(logged) = self.logged_state().await? {
                logged.confirm_disabling()?;
                return Ok(Some(logged));
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(unknown_state("its users are outdated"));
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use quorate_member::encode_proposal;
    use quorate_member::salvage::salvage;
    use quorate_raft::types::{Entry, MemberId, Payload, Recovered, Token};
    use quorate_state::AuthCommand::{self, AddRole, AddUser, DeleteUser, Disable, Enable, GrantRole, SetPassword};
    use quorate_state::auth::PasswordHash;
    use quorate_state::{ClusterVersion, Command, Machine};

    use super::*;

    fn add(user: &'static str) -> AuthCommand {
        AddUser { user: user.into(), password: Some(PasswordHash("old".into())) }
    }

    /// Replays a log that adds the users `root` and `app`, and ends with `tail`.
    fn confirms(tail: &[AuthCommand], user: &'static str) -> bool {
        let grant = GrantRole { user: "root".into(), role: "root".into() };
        let setup = [add("root"), AddRole { role: "root".into() }, grant, add("app")];
        let changes = setup.iter().chain(tail).map(|change| Command::Auth(change.clone()).on_behalf_of(Caller::System));
        let commands = [Command::ClusterVersion(ClusterVersion::SUPPORTED)].into_iter().chain(changes);
        let entry = |(command, index): (Command, u64)| Entry {
            term: 1,
            index,
            payload: Payload::Data(encode_proposal(MemberId(1), Token(index), &command)),
        };
        let log = Recovered { entries: commands.zip(1..).map(entry).collect(), ..Recovered::default() };
        let logged = LoggedState::new(salvage(Machine::new(), &log).unwrap(), String::new());
        let revision = logged.overview.catalog().auth().revision();
        logged.confirm(&Caller::Token { user: user.into(), revision }).is_ok()
    }

    #[test]
    fn an_entry_that_may_be_uncommitted_admits_nobody() {
        assert!(confirms(&[], "app") && confirms(&[Enable], "app"));
        assert!(!confirms(&[Enable, Disable], "nobody"));
        assert!(!confirms(&[Enable, add("new")], "new"));
        assert!(!confirms(&[Enable, Disable, add("new"), Enable], "new"));
        assert!(!confirms(&[Enable, DeleteUser { user: "app".into() }, add("app")], "app"));
        let changed = [Enable, SetPassword { user: "app".into(), password: PasswordHash("new".into()) }];
        assert!(!confirms(&changed, "app") && confirms(&changed, "root"));
    }
}
