//! The order in which password jobs run.
//!
//! A failed login costs a full bcrypt computation, and clients with revoked credentials keep retrying. Such clients
//! must not delay other users or a credential rotation. Logins are therefore scheduled round-robin by user name, and
//! the hashing of new passwords has priority over logins.
//!
//! A login fails with `too many requests` if 2,048 logins are waiting on this member, or 1,024 of
//! which at least 16 have its name.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Once this many logins are waiting, a login is accepted only if its user has few queued logins. No login is accepted
/// once twice this many are waiting.
pub(super) const QUEUE_MAX: usize = 1_024;
const SHORT_LANE: usize = 16;
/// How long the logins of one user name run before the next user name is served. The limit is a time instead of a
/// number of jobs, because a login with a cached password or an abandoned login costs much less than a failed login.
const TURN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) enum JobLane {
    NewPassword,
    /// A login. The value is a hash of the user name that the client presented, even if no such user exists.
    Login(u64),
}

pub(super) struct PasswordQueue<T> {
    new_passwords: VecDeque<T>,
    /// The queues of waiting logins, one per user name. Empty queues are removed, and the first queue is served next.
    logins: VecDeque<(u64, VecDeque<T>)>,
    login_count: usize,
    turn_ends: Option<Instant>,
}

impl<T> Default for PasswordQueue<T> {
    fn default() -> Self {
        PasswordQueue { new_passwords: VecDeque::new(), logins: VecDeque::new(), login_count: 0, turn_ends: None }
    }
}

impl<T> PasswordQueue<T> {
    /// Adds a job to the queue. Returns false if the queue is full.
    pub fn push(&mut self, lane: JobLane, job: T) -> bool {
        let JobLane::Login(name) = lane else {
            let has_capacity = self.new_passwords.len() < QUEUE_MAX;
            if has_capacity {
                self.new_passwords.push_back(job);
            }
            return has_capacity;
        };
        let position = self.logins.iter().position(|(known, _)| *known == name);
        let is_short = position.is_none_or(|at| self.logins[at].1.len() < SHORT_LANE);
        let limit = if is_short { 2 * QUEUE_MAX } else { QUEUE_MAX };
        if self.login_count >= limit {
            return false;
        }
        match position {
            Some(at) => self.logins[at].1.push_back(job),
            None => self.logins.push_back((name, VecDeque::from([job]))),
        }
        self.login_count += 1;
        true
    }

    pub fn pop(&mut self, now: Instant) -> Option<T> {
        if let Some(job) = self.new_passwords.pop_front() {
            return Some(job);
        }
        if self.turn_ends.take_if(|end| now >= *end).is_some() {
            self.logins.rotate_left(1);
        }
        let (_, jobs) = self.logins.front_mut()?;
        let job = jobs.pop_front()?;
        if jobs.is_empty() {
            self.logins.pop_front();
            self.turn_ends = None;
        } else if self.turn_ends.is_none() {
            self.turn_ends = Some(now + TURN);
        }
        self.login_count -= 1;
        Some(job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_logins_delay_other_users_by_at_most_one_time_slice() {
        let mut queue = PasswordQueue::default();
        for _ in 0..QUEUE_MAX {
            assert!(queue.push(JobLane::Login(1), "failing"));
        }
        assert!(!queue.push(JobLane::Login(1), "failing"));
        for _ in 0..3 {
            assert!(queue.push(JobLane::Login(2), "valid"));
        }
        assert!(queue.push(JobLane::NewPassword, "new"));
        let (mut now, mut order) = (Instant::now(), Vec::new());
        while let Some(job) = queue.pop(now) {
            now += if job == "valid" { TURN / 20 } else { TURN };
            order.push(job);
        }
        assert_eq!(order[..6], ["new", "failing", "valid", "valid", "valid", "failing"]);
        assert_eq!((order.len(), queue.login_count), (QUEUE_MAX + 4, 0));
    }

    #[test]
    fn logins_under_many_user_names_cannot_exceed_the_queue_limit_or_block_password_changes() {
        let mut queue = PasswordQueue::default();
        let accepted = (0..3 * QUEUE_MAX as u64).filter(|name| queue.push(JobLane::Login(*name), "login")).count();
        assert_eq!(accepted, 2 * QUEUE_MAX);
        assert!(queue.push(JobLane::NewPassword, "new"));
        assert_eq!(queue.pop(Instant::now()), Some("new"));
    }
}
