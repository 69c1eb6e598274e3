//! Memory budgets for the work that a member does for clients. `docs/reference/limits.md` documents the policy.
//!
//! The memory use of each connection is tracked separately. The last quarter of every budget is available only to connections that use
//! little of that budget, so a client that reaches a limit does not lock out other clients. Calls are also charged to their user. The
//! part of a budget that one user may take does not depend on the user's number of connections.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use quorate_state::quota::is_within_share;

/// Budgets assume at least this much memory, so that the largest request always fits.
const MEMORY_BYTES_MIN: usize = 128 << 20;
const KINDS: usize = BudgetKind::ALL.len();

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BudgetKind {
    Connections,
    Requests,
    Responses,
    Streams,
    Watchers,
}

impl BudgetKind {
    const ALL: [BudgetKind; 5] = [Self::Connections, Self::Requests, Self::Responses, Self::Streams, Self::Watchers];

    fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Streams => "streams",
            Self::Watchers => "watchers",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Connections => "close unused connections",
            Self::Requests => "send fewer or smaller requests at a time",
            Self::Responses => "read fewer keys at a time",
            Self::Streams => "close unused streams",
            Self::Watchers => "cancel unused watches",
        }
    }
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "etcdserver: the memory budget for {} is exhausted ({wanted} bytes requested, {used} in use): {}, or give the member more memory",
    kind.name(),
    kind.remedy()
)]
pub(crate) struct BudgetExhausted {
    kind: BudgetKind,
    wanted: usize,
    used: usize,
}

/// The bytes that would be in use if a reservation were granted: by the connection, in the requested budget, and in all budgets
/// together.
#[derive(Clone, Copy, Debug)]
struct BudgetDemand {
    connection: usize,
    budget: usize,
    all_budgets: usize,
}

fn permits(memory: usize, kind: BudgetKind, demand: BudgetDemand) -> bool {
    let is_light = demand.connection <= memory / 256;
    // The limits for one budget and for all budgets together, in sixteenths of the memory. Small requests may use a reserve that is not
    // available to idle streams and connections.
    let (budget, all_budgets) = match kind {
        _ if !is_light => (3, 6),
        BudgetKind::Requests => (4, 9),
        _ => (4, 8),
    };
    demand.budget <= memory / 16 * budget && demand.all_budgets <= memory / 16 * all_budgets
}

/// Whether enough memory remains for other users if one user holds `held` bytes of one budget and `held_in_all` bytes of all budgets.
fn permits_user(memory: usize, held: usize, held_in_all: usize, demand: BudgetDemand) -> bool {
    let is_within = |held: usize, used: usize, sixteenths: usize| {
        held <= memory / 256 || is_within_share(held as u64, (memory / 16 * sixteenths).saturating_sub(used) as u64)
    };
    is_within(held, demand.budget, 4) && is_within(held_in_all, demand.all_budgets, 8)
}

fn total(used: &[AtomicUsize; KINDS]) -> usize {
    used.iter().map(|used| used.load(Relaxed)).sum()
}

/// The bytes of each budget that one user holds over all its connections.
#[derive(Debug, Default)]
pub(crate) struct UserBudget([AtomicUsize; KINDS]);

/// The budgets of one member.
#[derive(Debug, Default)]
pub struct ClientBudgets {
    memory_bytes: AtomicUsize,
    used: [AtomicUsize; KINDS],
    refused: [AtomicU64; KINDS],
}

impl ClientBudgets {
    pub(super) fn resize(&self, memory_bytes: u64) {
        self.memory_bytes.store(usize::try_from(memory_bytes).unwrap_or(usize::MAX), Relaxed);
    }

    /// The amount of memory from which the budgets are derived.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Relaxed).max(MEMORY_BYTES_MIN)
    }

    /// The size of each budget.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.memory_bytes() / 4
    }

    /// The name, bytes in use and number of refusals of each budget.
    pub fn usage(&self) -> [(&'static str, u64, u64); KINDS] {
        BudgetKind::ALL.map(|kind| {
            (kind.name(), self.used[kind as usize].load(Relaxed) as u64, self.refused[kind as usize].load(Relaxed))
        })
    }
}

/// The bytes of each budget that one connection holds.
#[derive(Debug, Default)]
pub(crate) struct ClientAccount {
    pub budgets: Arc<ClientBudgets>,
    used: Arc<[AtomicUsize; KINDS]>,
    user: Option<Arc<UserBudget>>,
}

impl ClientAccount {
    pub(crate) fn new(budgets: Arc<ClientBudgets>) -> Arc<ClientAccount> {
        Arc::new(ClientAccount { budgets, used: Arc::default(), user: None })
    }

    /// Returns an account for the same connection. Its reservations also count against the budget of `user`.
    pub(crate) fn for_user(&self, user: Arc<UserBudget>) -> Arc<ClientAccount> {
        Arc::new(ClientAccount { budgets: self.budgets.clone(), used: self.used.clone(), user: Some(user) })
    }

    /// An empty reservation.
    pub(crate) fn open(self: &Arc<Self>, kind: BudgetKind) -> Reservation {
        Reservation { account: self.clone(), kind, bytes: AtomicUsize::new(0) }
    }

    pub(crate) fn reserve(self: &Arc<Self>, kind: BudgetKind, bytes: usize) -> Result<Reservation, BudgetExhausted> {
        let reservation = self.open(kind);
        reservation.grow(bytes)?;
        Ok(reservation)
    }
}

/// Bytes that count against a budget until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    account: Arc<ClientAccount>,
    kind: BudgetKind,
    bytes: AtomicUsize,
}

impl Reservation {
    pub(crate) fn account(&self) -> &Arc<ClientAccount> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(crate) fn has_capacity_for(&self, bytes: usize) -> bool {
        let ClientAccount { budgets, used, user } = &*self.account;
        let after = |used: &[AtomicUsize; KINDS]| used[self.kind as usize].load(Relaxed).saturating_add(bytes);
        let all_budgets = total(&budgets.used).saturating_add(bytes);
        let demand = BudgetDemand { connection: after(used), budget: after(&budgets.used), all_budgets };
        let memory = budgets.memory_bytes();
        let is_within_user_share =
            |user: &UserBudget| permits_user(memory, after(&user.0), total(&user.0).saturating_add(bytes), demand);
        permits(memory, self.kind, demand) && user.as_deref().is_none_or(is_within_user_share)
    }

    /// Adds `bytes` to the reservation, or fails if the budget is exhausted. The check is not atomic, so concurrent threads can each
    /// exceed a budget by one reservation.
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), BudgetExhausted> {
        if bytes == 0 || self.has_capacity_for(bytes) {
            self.force(bytes);
            return Ok(());
        }
        let (budgets, kind) = (&self.account.budgets, self.kind);
        let exhausted = BudgetExhausted { kind, wanted: bytes, used: budgets.used[kind as usize].load(Relaxed) };
        let refusals = budgets.refused[kind as usize].fetch_add(1, Relaxed) + 1;
        if refusals.is_power_of_two() {
            tracing::warn!(refusals, "{exhausted}");
        }
        Err(exhausted)
    }

    /// Raises the reservation to at least `bytes`.
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), BudgetExhausted> {
        self.grow(bytes.saturating_sub(self.bytes()))
    }

    /// Accounts for memory that is already allocated, even beyond the budget.
    pub(crate) fn force(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        for counter in self.counters() {
            counter.fetch_add(bytes, Relaxed);
        }
    }

    pub(crate) fn release(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        for counter in self.counters() {
            counter.fetch_sub(bytes, Relaxed);
        }
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        let (ClientAccount { budgets, used, user }, kind) = (&*self.account, self.kind as usize);
        [&self.bytes, &used[kind], &budgets.used[kind]].into_iter().chain(user.as_ref().map(|user| &user.0[kind]))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release(self.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::BudgetKind::{Connections, Requests, Streams, Watchers};
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_user_with_many_connections_cannot_exhaust_the_budgets_for_other_users() {
        let budgets = Arc::new(ClientBudgets::default());
        budgets.resize(512 << 20);
        let (greedy, other) = (Arc::<UserBudget>::default(), Arc::<UserBudget>::default());
        let reserve = |user: &Arc<UserBudget>, kind| {
            ClientAccount::new(budgets.clone()).for_user(user.clone()).reserve(kind, MIB).ok()
        };
        let kinds = [Streams, Watchers, Requests];
        let held = kinds.map(|kind| std::iter::from_fn(|| reserve(&greedy, kind)).collect::<Vec<_>>());
        assert_eq!(held.each_ref().map(Vec::len), [95, 95, 1]);
        assert!(kinds.into_iter().all(|kind| reserve(&other, kind).is_some()));
        drop(held);
        assert_eq!(total(&greedy.0), 0);
    }

    #[test]
    fn connections_that_use_much_of_a_budget_cannot_exhaust_it_for_others() {
        let budgets = Arc::new(ClientBudgets::default());
        budgets.resize(512 << 20);
        let reserve = |kind, bytes| ClientAccount::new(budgets.clone()).reserve(kind, bytes);
        let heavy = reserve(Streams, 96 * MIB).unwrap();
        assert!(heavy.grow(1).is_err());
        assert!(reserve(Streams, 3 * MIB).is_err());
        let fill = |kind| std::iter::from_fn(|| reserve(kind, MIB).ok()).collect::<Vec<_>>();
        let light = [Streams, Connections, Watchers, Requests].map(fill);
        assert_eq!(light.each_ref().map(Vec::len), [32, 128, 0, 32]);
        drop((heavy, light));
        assert!(budgets.usage().iter().all(|(_, used, _)| *used == 0));
    }
}
