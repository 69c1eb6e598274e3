//! The time that the apply thread has spent for each tenant. `quorate_state::request::apply_time` decides the resulting
//! delays.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::types::Time;
use quorate_state::quota::tenant_name;
use quorate_state::request::apply_time::ApplyTimeLedger;
use quorate_state::{Caller, Command};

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

    /// Records a command that is being applied, if a user sent it.
    pub(super) fn note_write(&self, command: &Command) {
        if let Command::KeepWrite(pending) = command.without_caller() {
            self.note_write(&pending.write);
        } else if let Caller::Token { user, .. } | Caller::Certificate { user } = command.caller() {
            let (tenant, bulk) = (tenant_name(user), command.bulk_cost());
            self.ledger().note_write(clock::now().0, &tenant, bulk);
        }
    }

    pub(crate) fn paces_bulk(&self, tenant: &[u8]) -> bool {
        self.ledger().paces_bulk(clock::now().0, tenant)
    }

    pub(crate) fn delay(&self, tenant: &[u8]) -> Duration {
        Duration::from_micros(self.ledger().delay_us(clock::now().0, tenant))
    }
}
