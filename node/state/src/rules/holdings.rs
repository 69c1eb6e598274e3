//! Records which user holds each entry of the shared tables, and rejects entries that exceed a quota or the user's share.
//!
//! An entry has no holder if it was created without authentication, before cluster version 0.4, or by a restore. Such entries count
//! toward the table's capacity, but not toward any user's limits.

use bytes::Bytes;

use crate::model::auth::Caller;
use crate::model::cluster_version::Feature;
use crate::model::error::StateError;
use crate::model::quota::{QuotaRefusal, Resource, is_within_share, tenant_name};
use crate::model::transaction::{TRANSACTION_BYTES_MAX, TRANSACTIONS_MAX};
use crate::storage::catalog::Table;
use crate::storage::catalog::tenants::{HoldingKind, TableAmount, Tenant, holding_value};
use crate::storage::catalog::transaction::Usage;
use crate::storage::state::State;
use crate::storage::store::Store;

/// The contents and the capacity of a shared table.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableFill {
    pub used: TableAmount,
    pub capacity: TableAmount,
}

impl TableFill {
    /// A table that limits only the number of its entries.
    pub fn of_count(used: u64, capacity: u64) -> TableFill {
        TableFill {
            used: TableAmount { count: used, bytes: 0 },
            capacity: TableAmount { count: capacity, bytes: u64::MAX },
        }
    }
}

/// Converts the usage of a table of open or prepared transactions.
impl From<Usage> for TableFill {
    fn from(Usage { count, bytes }: Usage) -> TableFill {
        let capacity = TableAmount { count: TRANSACTIONS_MAX, bytes: TRANSACTION_BYTES_MAX };
        TableFill { used: TableAmount { count, bytes }, capacity }
    }
}

impl<S> State<S> {
    pub(crate) fn tenant(&self, caller: &Caller) -> Option<Tenant> {
        self.require(Feature::Quotas).ok().and_then(|()| self.catalog.tenant(caller))
    }

    pub(super) fn has_share_left(&self, tenant: &Tenant, kind: HoldingKind, fill: TableFill) -> bool {
        let (held, TableFill { used, capacity }) = (self.catalog.held(kind, &tenant.name), fill);
        tenant.is_root
            || is_within_share(held.count, capacity.count.saturating_sub(used.count))
                && is_within_share(held.bytes, capacity.bytes.saturating_sub(used.bytes))
    }

    /// Checks that the tenant's share permits one more entry of `resource`.
    pub(super) fn check_table_share(
        &self,
        tenant: &Tenant,
        resource: Resource,
        fill: TableFill,
    ) -> Result<(), StateError> {
        let Some(kind) = HoldingKind::of(resource).filter(|kind| !self.has_share_left(tenant, *kind, fill)) else {
            return Ok(());
        };
        let used = self.catalog.held(kind, &tenant.name).count;
        Err(StateError::Quota(QuotaRefusal { quota: None, resource, limit: fill.capacity.count, used }))
    }

    /// Checks that the tenant's quotas and its share permit one more entry of `resource`.
    pub(super) fn check_holding(&self, tenant: &Tenant, resource: Resource, fill: TableFill) -> Result<(), StateError> {
        match self.count_breaches(tenant, resource, false).next() {
            Some(refusal) => Err(StateError::Quota(refusal)),
            None => self.check_table_share(tenant, resource, fill),
        }
    }

    /// The limits that one more entry of `resource` would exceed, among the tenant's enforced or report-only quotas.
    pub(crate) fn count_breaches(
        &self,
        tenant: &Tenant,
        resource: Resource,
        is_report_only: bool,
    ) -> impl Iterator<Item = QuotaRefusal> {
        let quotas = self.catalog.quotas().of_user(&tenant.name).iter();
        quotas
            .filter(move |quota| quota.is_report_only == is_report_only && quota.limit(resource).is_some())
            .filter_map(move |quota| {
                quota.breach(resource, self.catalog.held_under(HoldingKind::of(resource)?, quota), 1)
            })
    }
}

impl<S: Store> State<S> {
    pub(super) fn hold(&mut self, kind: HoldingKind, id: &[u8], holder: &[u8], bytes: u64) {
        self.set_entry(Table::Holdings, &kind.key(id), Some(holding_value(holder, bytes)));
    }

    /// Removes the ownership records of this kind whose ID begins with `id`.
    pub(super) fn release(&mut self, kind: HoldingKind, id: &[u8]) {
        if self.catalog.has_holders(kind) {
            let keys: Vec<_> = self.catalog.holdings(kind, id).map(|(id, _)| kind.key(id)).collect();
            keys.iter().for_each(|key| self.set_entry(Table::Holdings, key, None));
        }
    }

    /// Removes the ownership records of sessions and transactions, because a restore replaces those tables.
    pub(crate) fn release_replaced_tables(&mut self) {
        use HoldingKind::{Prepared, Reservation, Session, Transaction, Waiting};
        [Session, Transaction, Prepared, Waiting, Reservation].into_iter().for_each(|kind| self.release(kind, b""));
    }

    /// Frees the sessions and leases of a deleted user, unless another user belongs to the same tenant.
    ///
    /// A lease with keys is kept until it expires or is revoked, because ending it would delete the keys, and detaching them would make
    /// locks permanent. A lease with another user's session is also kept. In both cases the lease no longer has a holder.
    pub(super) fn release_user(&mut self, user: &Bytes) {
        let tenant = tenant_name(user);
        if self.catalog.has_tenant(&tenant) {
            return;
        }
        for lease in self.lease_ids(HoldingKind::Session, &tenant) {
            self.close_session(lease);
            // Mark the session as closed. Otherwise a retry with the same request ID would open a new session and be executed a second
            // time.
            self.hold(HoldingKind::ClosedSession, &lease.to_be_bytes(), b"", 0);
        }
        for lease in self.lease_ids(HoldingKind::Lease, &tenant) {
            if self.catalog.has_session(lease) || self.leases.keys(lease).next().is_some() {
                self.release(HoldingKind::Lease, &lease.to_be_bytes());
            } else if self.leases.get(lease).is_some() {
                self.forget_lease(lease);
            }
        }
    }

    /// The IDs of a tenant's leases or sessions.
    fn lease_ids(&self, kind: HoldingKind, tenant: &[u8]) -> Vec<i64> {
        let count = usize::try_from(self.catalog.held(kind, tenant).count).unwrap_or(usize::MAX);
        let held = self.catalog.holdings(kind, b"").filter(|(_, holder)| *holder == tenant).take(count);
        held.filter_map(|(id, _)| id.try_into().ok().map(i64::from_be_bytes)).collect()
    }
}
