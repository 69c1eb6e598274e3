//! Tracks each user's resource usage on this member: request rates, watchers, lock waiters, register calls, memory, and
//! scans and large writes in progress.
//!
//! [`quorate_state::request::quota`] decides whether a write is within its limits. This module holds the rate meter for
//! those decisions. It also counts the resources that a call or a stream holds until it ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_state::quota::{Quota, QuotaRefusal, Resource};
use quorate_state::request::apply_time::WEIGHT_IN_PROGRESS_MAX;
use quorate_state::request::quota::QuotaMeter;
use quorate_state::request::rate::BreachAction;
use quorate_state::{Caller, Overview};
use tokio::sync::Semaphore;

use crate::system::growing_semaphore::GrowingSemaphore;
use crate::system::memory::budget::UserBudget;
use crate::system::threads;

/// If there are more user accounts than this, the accounts that no call is using are dropped.
const IDLE_ACCOUNTS_MAX: usize = 4_096;

/// The memory and the permits that one user holds on this member.
#[derive(Debug)]
pub(crate) struct UserAccount {
    pub tenant: Bytes,
    pub memory: Arc<UserBudget>,
    /// One permit for each long scan in progress.
    pub scans: Arc<Semaphore>,
    /// One permit for each unit of weight of the large writes in progress.
    pub writes: Arc<Semaphore>,
    /// One permit for the usage report in progress.
    pub reports: Arc<Semaphore>,
    register_calls: GrowingSemaphore,
}

impl UserAccount {
    pub fn new(tenant: &[u8]) -> UserAccount {
        UserAccount {
            tenant: Bytes::copy_from_slice(tenant),
            memory: Arc::default(),
            scans: Arc::new(Semaphore::new(threads::half_of_cores())),
            writes: Arc::new(Semaphore::new(WEIGHT_IN_PROGRESS_MAX as usize)),
            reports: Arc::new(Semaphore::new(1)),
            register_calls: GrowingSemaphore::default(),
        }
    }

    /// The permits for this user's concurrent register calls. A user gets three quarters of `calls_max`, the limit for
    /// the whole member.
    pub fn register_calls(&self, calls_max: usize) -> &Semaphore {
        self.register_calls.of_at_least(calls_max / 4 * 3)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Tenants {
    meter: Mutex<QuotaMeter>,
    accounts: Mutex<BTreeMap<Bytes, Arc<UserAccount>>>,
    /// The number of watchers and lock waiters of each user. Callers that are not users are counted under the empty
    /// name.
    slots: Mutex<BTreeMap<(Bytes, Resource), u64>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn slots_under(slots: &BTreeMap<(Bytes, Resource), u64>, quota: &Quota, resource: Resource) -> u64 {
    quota.users.iter().filter_map(|user| slots.get(&(user.clone(), resource))).sum()
}

impl Tenants {
    pub fn meter(&self) -> MutexGuard<'_, QuotaMeter> {
        locked(&self.meter)
    }

    /// Returns the caller's resource account, or `None` if the caller is exempt from per-user limits.
    pub fn account(&self, state: &Overview, caller: &Caller) -> Option<Arc<UserAccount>> {
        let tenant = state.tenant(caller).filter(|tenant| !tenant.is_root)?;
        let mut accounts = locked(&self.accounts);
        if let Some(known) = accounts.get(&tenant.name) {
            return Some(known.clone());
        }
        if accounts.len() >= IDLE_ACCOUNTS_MAX {
            accounts.retain(|_, account| Arc::strong_count(account) > 1 || Arc::strong_count(&account.memory) > 1);
        }
        let account = Arc::new(UserAccount::new(&tenant.name));
        accounts.insert(account.tenant.clone(), account.clone());
        Some(account)
    }

    /// Counts one watcher or lock waiter against the caller's limits until the returned value is dropped.
    pub fn take_slot(
        self: &Arc<Self>,
        state: &Overview,
        caller: &Caller,
        resource: Resource,
    ) -> Result<TenantSlot, QuotaRefusal> {
        let tenant = state.tenant(caller).map(|tenant| tenant.name).unwrap_or_default();
        let mut slots = locked(&self.slots);
        for quota in state.catalog().quotas().of_user(&tenant) {
            let Some(breach) = quota.breach(resource, slots_under(&slots, quota, resource), 1) else { continue };
            if quota.is_report_only {
                self.meter().count(breach, BreachAction::Reported);
            } else {
                self.meter().count(breach, BreachAction::Refused);
                return Err(breach);
            }
        }
        *slots.entry((tenant.clone(), resource)).or_default() += 1;
        Ok(TenantSlot { tenants: self.clone(), key: (tenant, resource) })
    }

    pub fn slots(&self) -> BTreeMap<(Bytes, Resource), u64> {
        locked(&self.slots).clone()
    }

    /// Returns how many watchers or lock waiters count against a quota on this member. Returns `None` for any other
    /// resource.
    pub fn usage(&self, quota: &Quota, resource: Resource) -> Option<u64> {
        let is_slot = matches!(resource, Resource::Watchers | Resource::LockWaiters);
        is_slot.then(|| slots_under(&locked(&self.slots), quota, resource))
    }
}

/// Counts one watcher or lock waiter against its user's limits until it is dropped.
#[derive(Debug)]
pub(crate) struct TenantSlot {
    tenants: Arc<Tenants>,
    key: (Bytes, Resource),
}

impl Drop for TenantSlot {
    fn drop(&mut self) {
        let mut slots = locked(&self.tenants.slots);
        match slots.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(slots.remove(&self.key)),
        }
    }
}
