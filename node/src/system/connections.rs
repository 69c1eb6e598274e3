//! How many connections may be open at one time. The operating system counts them together with files: without a bound, clients
//! that open many would leave none for the log and for other members.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Fewer open files are not enough for a member and a few clients.
const OPEN_FILES_MIN: usize = 96;
/// Where there is no limit, or one beyond reason.
const OPEN_FILES_MAX: usize = 1 << 20;
/// How often a want of seats is told.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Seats at each kind of port. What is left of the limit is for files.
#[derive(Clone, Debug)]
pub(crate) struct Connections {
    pub clients: Arc<Seats>,
    /// Whoever runs the cluster or watches it.
    pub others: Arc<Seats>,
    pub peers: Arc<Seats>,
}

impl Connections {
    pub(crate) fn within(open_files_max: Option<u64>) -> Result<Connections> {
        let most = open_files_max.and_then(|most| usize::try_from(most).ok()).unwrap_or(OPEN_FILES_MAX);
        ensure!(
            most >= OPEN_FILES_MIN,
            "only {most} files and connections may be open: allow {OPEN_FILES_MIN} or more (ulimit -n, LimitNOFILE=)"
        );
        let most = most.min(OPEN_FILES_MAX);
        let (others, peers, files) =
            ((most / 16).clamp(16, 256), (most / 8).clamp(24, 1024), (most / 8).clamp(24, 512));
        Ok(Connections {
            clients: Arc::new(Seats::new(most - others - peers - files)),
            others: Arc::new(Seats::new(others)),
            peers: Arc::new(Seats::new(peers)),
        })
    }
}

/// Seats for connections of one kind.
#[derive(Debug)]
pub(crate) struct Seats {
    pub most: usize,
    free: Arc<Semaphore>,
    refused: AtomicU64,
    told: Mutex<Option<Instant>>,
}

/// Held by a connection for as long as it is open.
pub(crate) type Seat = OwnedSemaphorePermit;

impl Seats {
    pub(crate) fn new(most: usize) -> Seats {
        Seats { most, free: Arc::new(Semaphore::new(most)), refused: AtomicU64::new(0), told: Mutex::default() }
    }

    /// None: every seat is taken.
    pub(crate) fn take(&self) -> Option<Seat> {
        self.free.clone().try_acquire_owned().ok()
    }

    pub(crate) fn taken(&self) -> usize {
        self.most - self.free.available_permits().min(self.most)
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Counts a connection that is closed for want of a seat.
    pub(crate) fn refuse(&self, whose: &str) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        let most = self.most;
        self.tell(&format!(
            "connections of {whose} are refused, {refused} until now: {most} are open, and more would leave no open files for \
             the log; find out who holds so many, or raise the limit (ulimit -n, LimitNOFILE=)"
        ));
    }

    /// Says what keeps connections out, and not for each of them.
    pub(crate) fn tell(&self, what: &str) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
            *told = Some(Instant::now());
            tracing::warn!("{what}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_the_limit_members_and_files_have_their_part() {
        for most in [96, 128, 1024, 4096, 524_288, u64::MAX] {
            let all = Connections::within(Some(most)).expect("enough");
            let seats = [&all.clients, &all.others, &all.peers].map(|seats| seats.most);
            assert!(seats.iter().all(|seats| *seats >= 16), "{most}: {seats:?}");
            assert!(
                seats.iter().sum::<usize>() + 24 <= usize::try_from(most).unwrap_or(usize::MAX),
                "{most}: {seats:?}"
            );
        }
        let few = Connections::within(Some(64)).expect_err("too few");
        assert!(few.to_string().contains("64") && few.to_string().contains("ulimit -n"), "{few}");
    }
}
