//! The time of everything that reads or writes a repository.
//!
//! A test can replace the clock of its thread, so that the shipped code runs through months of retention in a moment.

use std::cell::RefCell;
use std::ops::Add;
use std::rc::Rc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;

pub trait VirtualClock {
    fn now(&self) -> Timestamp;
    fn instant(&self) -> std::time::Instant;
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

thread_local! {
    static VIRTUAL: RefCell<Option<Rc<dyn VirtualClock>>> = const { RefCell::new(None) };
}

/// Replaces the clock of this thread. [`crate::blocking`] then runs its work on this thread too.
pub fn replace(clock: Rc<dyn VirtualClock>) {
    VIRTUAL.set(Some(clock));
}

fn ask<T>(question: impl FnOnce(&dyn VirtualClock) -> T) -> Option<T> {
    VIRTUAL.with_borrow(|clock| clock.as_deref().map(question))
}

pub(crate) fn is_virtual() -> bool {
    ask(|_| ()).is_some()
}

pub fn now() -> Timestamp {
    ask(|clock| clock.now()).unwrap_or_else(Timestamp::now)
}

pub async fn sleep(duration: Duration) {
    match ask(|clock| clock.sleep(duration)) {
        Some(sleeping) => sleeping.await,
        None => tokio::time::sleep(duration).await,
    }
}

/// Returns `None` if `work` has not finished within `limit`.
pub async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = sleep(limit) => None,
    }
}

/// A reading of the monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Instant(std::time::Instant);

impl Instant {
    pub fn now() -> Instant {
        Instant(ask(|clock| clock.instant()).unwrap_or_else(std::time::Instant::now))
    }

    pub fn elapsed(&self) -> Duration {
        Instant::now().0.saturating_duration_since(self.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + duration)
    }
}
