//! The time that the apply thread has spent for each tenant. `quorate_state::request::apply_time` decides the resulting
//! delays.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::types::Time;
use quorate_state::quota::tenant_name;
use quorate_state::request::apply_time::ApplyTimeLedger;

use crate::system::clock;

#[derive(Default, Debug)]
pub(crate) struct SharedApplyTime(Mutex<ApplyTimeLedger>);

impl SharedApplyTime {
    fn ledger(&self) -> MutexGuard<'_, ApplyTimeLedger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges the time since `began` to the tenant of `user`.
    pub(super) fn charge(&self, user: &Bytes, began: Time) {
        let now_us = clock::now().0;
        self.ledger().charge(now_us, &tenant_name(user), now_us - began.0);
    }

    pub(crate) fn delay(&self, tenant: &[u8]) -> Duration {
        Duration::from_micros(self.ledger().delay_us(clock::now().0, tenant))
    }
}
