//! The way into the driver: what clients ask has a queue of its own, behind everything else.
//!
//! However many requests wait, a heartbeat that has arrived is heard before the driver decides that the leader is gone,
//! and a flush that is done before it decides that the disk hangs. And it is woken only for what it would do something about: a
//! wake-up for each write was a tenth of all that a write costs.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_member::{CallError, NextLook};

use crate::mailbox::channels::{DriverInput, Haste};

/// Whoever has something to tell the driver holds one.
#[derive(Clone, Debug)]
pub struct Inbox(Arc<Mailbox>);

/// The driver's end.
#[derive(Debug)]
pub(crate) struct Inputs(Arc<Mailbox>);

#[derive(Debug, Default)]
struct Mailbox {
    queues: Mutex<Queues>,
    /// Rung when there is something that the driver waits for.
    bell: Condvar,
}

#[derive(Debug, Default)]
struct Queues {
    urgent: Vec<DriverInput>,
    urgent_arrived: Arrived,
    requests: VecDeque<DriverInput>,
    requests_arrived: Arrived,
    /// What the driver waits for, while it does.
    awaited: Option<NextLook>,
    is_over: bool,
}

/// What lies in a queue.
#[derive(Clone, Copy, Debug, Default)]
struct Arrived {
    pressing: usize,
    writes: usize,
    reads: usize,
}

impl Arrived {
    fn of(input: &DriverInput) -> Arrived {
        match input.haste() {
            Haste::AtOnce => Arrived { pressing: 1, ..Arrived::default() },
            Haste::Writes(writes) => Arrived { writes, ..Arrived::default() },
            Haste::Read => Arrived { reads: 1, ..Arrived::default() },
        }
    }

    fn add(&mut self, other: Arrived) {
        self.pressing += other.pressing;
        self.writes += other.writes;
        self.reads += other.reads;
    }

    fn remove(&mut self, other: Arrived) {
        self.pressing -= other.pressing;
        self.writes -= other.writes;
        self.reads -= other.reads;
    }
}

impl Queues {
    fn is_worth(&self, look: NextLook) -> bool {
        let (a, b) = (self.urgent_arrived, self.requests_arrived);
        a.pressing + b.pressing > 0 || a.writes + b.writes >= look.writes.max(1) || look.reads && a.reads + b.reads > 0
    }
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn channel() -> (Inbox, Inputs) {
    let shared = Arc::<Mailbox>::default();
    (Inbox(shared.clone()), Inputs(shared))
}

impl Inbox {
    /// # Errors
    /// `Stopped` when the driver has ended.
    pub(crate) fn send(&self, input: impl Into<DriverInput>) -> Result<(), CallError> {
        let input = input.into();
        let arrived = Arrived::of(&input);
        let mut queues = self.0.lock();
        if queues.is_over {
            return Err(CallError::Stopped);
        }
        if input.is_request() {
            queues.requests_arrived.add(arrived);
            queues.requests.push_back(input);
        } else {
            queues.urgent_arrived.add(arrived);
            queues.urgent.push(input);
        }
        let rings = queues.awaited.is_some_and(|look| queues.is_worth(look));
        if rings {
            queues.awaited = None;
        }
        drop(queues);
        if rings {
            self.0.bell.notify_one();
        }
        Ok(())
    }

    /// For threads that end with the driver: an input after its end has nobody to care for it.
    pub(crate) fn tell(&self, input: impl Into<DriverInput>) {
        let _ = self.send(input);
    }
}

impl Drop for Inputs {
    fn drop(&mut self) {
        let mut queues = self.0.lock();
        let left = std::mem::replace(&mut *queues, Queues { is_over: true, ..Queues::default() });
        drop(queues);
        // Outside the lock: whoever hears of it may have more to say.
        drop(left);
    }
}

impl Inputs {
    /// Waits until something has arrived that is worth a look, at most for `limit`.
    pub(crate) fn wait(&self, limit: Duration, look: NextLook) {
        let mut queues = self.0.lock();
        if queues.is_worth(look) {
            return;
        }
        queues.awaited = Some(look);
        let waited = self.0.bell.wait_timeout_while(queues, limit, |queues| queues.awaited.is_some());
        waited.unwrap_or_else(PoisonError::into_inner).0.awaited = None;
    }

    /// Everything that has arrived and is no request, in order.
    pub(crate) fn urgent(&self) -> Vec<DriverInput> {
        let mut queues = self.0.lock();
        queues.urgent_arrived = Arrived::default();
        std::mem::take(&mut queues.urgent)
    }

    /// The next request that has arrived.
    pub(crate) fn request(&self) -> Option<DriverInput> {
        let mut queues = self.0.lock();
        let next = queues.requests.pop_front()?;
        queues.requests_arrived.remove(Arrived::of(&next));
        Some(next)
    }

    /// For tests that stand in for the driver: whatever comes next, within `limit`.
    #[cfg(test)]
    pub(crate) fn next(&self, limit: Duration) -> Option<DriverInput> {
        self.wait(limit, NextLook::AT_ONCE);
        let mut queues = self.0.lock();
        if queues.urgent.is_empty() {
            drop(queues);
            return self.request();
        }
        let first = queues.urgent.remove(0);
        queues.urgent_arrived.remove(Arrived::of(&first));
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_member::{MemberInput, ReadLevel};
    use quorate_raft::io::ReadMode;
    use quorate_raft::types::Token;
    use tokio::sync::oneshot;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    /// Rather than left to wait to the end.
    fn is_woken(inputs: &Inputs, look: NextLook) -> bool {
        let began = std::time::Instant::now();
        inputs.wait(LONG, look);
        began.elapsed() < LONG
    }

    fn write(number: u64) -> MemberInput {
        MemberInput::Write { token: Token(number), payload: Bytes::new() }
    }

    #[test]
    fn what_is_urgent_never_waits_behind_requests_and_always_wakes_the_driver() {
        let (inbox, inputs) = channel();
        for number in 0..3 {
            inbox.tell(MemberInput::GiveUp { token: Token(number) });
        }
        inbox.tell(MemberInput::DiskStalled);
        assert!(is_woken(&inputs, NextLook::AT_ONCE));
        assert!(matches!(inputs.urgent()[..], [DriverInput::Member(MemberInput::DiskStalled)]));
        for wanted in 0..3 {
            assert!(
                matches!(inputs.request(), Some(DriverInput::Member(MemberInput::GiveUp { token })) if token.0 == wanted)
            );
        }
        // Whoever looks for requests passes it over: the next wait must not miss it, however little it waits for.
        inbox.tell(MemberInput::DiskStalled);
        assert!(inputs.request().is_none());
        inbox.tell(MemberInput::DiskStalled);
        assert!(is_woken(&inputs, NextLook { writes: 100, reads: false, due: None }));
        assert_eq!(inputs.urgent().len(), 2);
        inbox.tell(MemberInput::DiskStalled);
        // It ends with something that it never looked at: nobody may queue behind that for ever.
        drop(inputs);
        assert!(inbox.send(MemberInput::DiskStalled).is_err());
        assert!(inbox.send(MemberInput::ClientsGone).is_err());
    }

    #[test]
    fn a_driver_that_waits_is_woken_for_what_it_waits_for_and_for_nothing_less() {
        let (inbox, inputs) = channel();
        let is_worth = |look| inputs.0.lock().is_worth(look);
        let company = NextLook { writes: 3, reads: false, due: None };
        (1..=2).for_each(|number| inbox.tell(write(number)));
        inbox.tell(DriverInput::Read { level: ReadLevel::Latest(ReadMode::Index), sender: oneshot::channel().0 });
        assert!(!is_worth(company));
        assert!(is_worth(NextLook { reads: true, ..company }) && is_worth(NextLook { writes: 2, ..company }));
        let waiting = std::thread::spawn({
            let inputs = Inputs(inputs.0.clone());
            move || {
                let is_woken = is_woken(&inputs, company);
                // The driver goes on.
                std::mem::forget(inputs);
                is_woken
            }
        });
        while inputs.0.lock().awaited.is_none() {
            std::thread::yield_now();
        }
        inbox.tell(write(3));
        assert!(waiting.join().expect("it waits"), "the third write completes what it waits for");
        while inputs.request().is_some() {}
        assert!(!is_worth(NextLook::AT_ONCE), "what was taken wakes nobody again");
        inbox.tell(MemberInput::GiveUp { token: Token(1) });
        assert!(is_worth(company), "all else is looked at when it comes");
    }
}
