//! The order in which password jobs run.
//!
//! A failed login costs a full bcrypt computation, and clients with revoked credentials keep retrying. Logins are therefore scheduled
//! round-robin by user name, and hashing new passwords has priority, so that such clients delay neither other users nor a credential
//! rotation.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Once this many logins are waiting, only users with few queued logins may add more, up to twice this total.
pub(super) const QUEUE_MAX: usize = 1_024;
const SHORT_LANE: usize = 16;
/// The time slice for one user name. Slices are measured in time instead of jobs, because a login with a cached password or an
/// abandoned login costs much less than a failed login.
const TURN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) enum JobLane {
    NewPassword,
    /// A login, identified by a hash of the presented name, whether or not a user has that name.
    Login(u64),
}

pub(super) struct PasswordQueue<T> {
    new_passwords: VecDeque<T>,
    /// The queues of waiting logins, one per user name. No queue is empty, and the first queue is served next.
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
    /// Returns false if the queue is full.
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
    fn logins_under_many_user_names_are_bounded_and_do_not_block_hashing_new_passwords() {
        let mut queue = PasswordQueue::default();
        let accepted = (0..3 * QUEUE_MAX as u64).filter(|name| queue.push(JobLane::Login(*name), "login")).count();
        assert_eq!(accepted, 2 * QUEUE_MAX);
        assert!(queue.push(JobLane::NewPassword, "new"));
        assert_eq!(queue.pop(Instant::now()), Some("new"));
    }
}
