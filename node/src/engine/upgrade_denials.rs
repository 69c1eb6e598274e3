//! Counts the calls that succeed now, but will be denied once the cluster version has risen.

use std::sync::Mutex;

use quorate_process::locked;
use quorate_raft::types::Time;
use quorate_state::{Caller, Overview};

use crate::system::clock;

#[derive(Clone, Debug)]
pub(crate) struct DeniedCalls {
    pub count: u64,
    pub last_user: String,
    pub last_at: Time,
}

#[derive(Debug, Default)]
pub(crate) struct UpgradeDenials(Mutex<Option<DeniedCalls>>);

impl UpgradeDenials {
    /// Counts a call if `permits` accepts `state`, but not the same state after the upgrade.
    pub(crate) fn check(&self, caller: &Caller, state: &Overview, permits: impl Fn(&Overview) -> bool) {
        let (Caller::Token { user, .. } | Caller::Certificate { user }) = caller else { return };
        if state.after_upgrade().is_some_and(|upgraded| !permits(&upgraded) && permits(state)) {
            let (mut denied, last_user) = (locked(&self.0), String::from_utf8_lossy(user).into_owned());
            let count = denied.as_ref().map_or(0, |denied| denied.count) + 1;
            *denied = Some(DeniedCalls { count, last_user, last_at: clock::now() });
        }
    }

    pub(crate) fn calls(&self) -> Option<DeniedCalls> {
        locked(&self.0).clone()
    }
}
