//! A virtual clock, which advances to the next timer whenever all tasks are waiting. Times are Unix microseconds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use quorate_repository::clock::{self, VirtualClock};

pub const SECOND: u64 = 1_000_000;
pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;
pub const DAY: u64 = 24 * HOUR;
/// 2027-01-15.
const START: u64 = 1_800_000_000 * SECOND;

thread_local! {
    static NOW: Cell<u64> = const { Cell::new(START) };
    static TIMERS_CREATED: Cell<u64> = const { Cell::new(0) };
    static TIMERS: RefCell<BTreeMap<(u64, u64), oneshot::Sender<()>>> = RefCell::default();
}

struct ThreadClock(Instant);

impl VirtualClock for ThreadClock {
    fn now(&self) -> jiff::Timestamp {
        quorate_archive::timestamp(now())
    }

    fn instant(&self) -> Instant {
        self.0 + Duration::from_micros(now() - START)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        sleep(duration.as_micros().try_into().unwrap_or(u64::MAX)).boxed()
    }
}

pub fn now() -> u64 {
    NOW.get()
}

pub fn jump(micros: u64) {
    NOW.set(now() + micros);
}

pub async fn sleep(micros: u64) {
    let (sender, receiver) = oneshot::channel();
    let key = (now().saturating_add(micros), TIMERS_CREATED.replace(TIMERS_CREATED.get() + 1));
    TIMERS.with_borrow_mut(|timers| timers.insert(key, sender));
    receiver.await.expect("a timer is kept until it fires");
}

/// Fires one timer. Each gets a time of its own, so that times order all events.
fn advance() {
    loop {
        let ((due, _), timer) = TIMERS.with_borrow_mut(BTreeMap::pop_first).expect("a task waits for a timer");
        if timer.send(()).is_ok() {
            return NOW.set(due.max(now() + 1));
        }
    }
}

pub fn run(work: impl Future<Output = ()>) {
    clock::replace(Rc::new(ThreadClock(Instant::now())));
    let runtime = tokio::runtime::Builder::new_current_thread().on_thread_park(advance).build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime without drivers starts"), work);
}
