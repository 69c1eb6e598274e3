//! Hashes and checks passwords on a few threads of their own.
//!
//! A client waits for its login with a deadline, and a low priority yields to every process on the machine. Passwords
//! are therefore checked at the usual priority until there is a backlog, which must not delay other requests.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_state::auth::PasswordHash;
use ring::hmac;
use ring::rand::SystemRandom;
use tokio::sync::oneshot;
use tonic::Status;

use super::queue::{JobLane, PasswordQueue};
use crate::system::threads;

const THREADS_MAX: usize = 4;
/// The nice value during a backlog. It leaves a password thread about a tenth of a contended core. With the lowest
/// priority, logins would time out on a busy machine.
const NICENESS: i32 = 10;
/// A thread has a backlog once it has been busy for this long without a pause of [`BACKLOG_ENDS_AFTER`].
const BACKLOG_AFTER: Duration = Duration::from_secs(5);
const BACKLOG_ENDS_AFTER: Duration = Duration::from_secs(1);
/// bcrypt ignores all bytes of a password beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;
/// The highest bcrypt cost accepted for an imported hash, unless `--bcrypt-cost` is higher. A check at this cost takes
/// about a second, and a higher cost would let one login block the thread pool.
const IMPORTED_COST_MAX: u32 = 14;
const REMEMBERED_MAX: usize = 4_096;
/// The pause that limits the rate of logins with a cached password. Such logins skip bcrypt, but each still costs the
/// service threads a linearizable read.
const REMEMBERED_PAUSE: Duration = Duration::from_millis(5);

type PasswordJob = Box<dyn FnOnce(&mut PasswordChecker) + Send>;

pub(crate) struct PasswordPool {
    queue: Arc<Mutex<PasswordQueue<PasswordJob>>>,
    /// Wakes the password threads, with one message for each queued job. The threads exit when this sender is dropped.
    wake: Sender<()>,
    names: RandomState,
    cost: u32,
}

/// The state of one password-checking thread.
pub(crate) struct PasswordChecker {
    cost: u32,
    key: hmac::Key,
    /// For each password hash, a MAC of the password that last matched it. This cache lets repeated logins skip bcrypt,
    /// for example when all clients of an application reconnect. A wrong password is always checked with bcrypt.
    matched: HashMap<Bytes, hmac::Tag>,
}

impl PasswordPool {
    pub(super) fn start(cost: u32) -> Result<PasswordPool> {
        let (wake, woken) = channel();
        let woken = Arc::new(Mutex::new(woken));
        let pool = PasswordPool { queue: Arc::default(), wake, names: RandomState::new(), cost };
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
            .map_err(|_| anyhow!("cannot generate a key for password checks"))?;
        for _ in 0..(threads::half_of_cores() / 2).clamp(1, THREADS_MAX) {
            let checker = PasswordChecker { cost, key: key.clone(), matched: HashMap::new() };
            let (queue, woken) = (pool.queue.clone(), woken.clone());
            threads::spawn("passwords", move || checker.serve(&queue, &woken))?;
        }
        Ok(pool)
    }

    /// Queues `work` behind the other logins for the user name `name`.
    pub(crate) async fn run_login<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&mut PasswordChecker) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        self.run(JobLane::Login(self.names.hash_one(name)), work).await
    }

    /// Queues `work` and waits for its result. The work is skipped if the caller stops waiting before it starts.
    async fn run<T: Send + 'static>(
        &self,
        lane: JobLane,
        work: impl FnOnce(&mut PasswordChecker) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, result) = oneshot::channel();
        let job = move |checker: &mut PasswordChecker| {
            if !sender.is_closed() {
                let _ = sender.send(work(checker));
            }
        };
        let is_queued = self.queue.lock().unwrap_or_else(PoisonError::into_inner).push(lane, Box::new(job));
        if !is_queued {
            return Err(Status::resource_exhausted("etcdserver: too many requests"));
        }
        self.wake.send(()).map_err(|_| Status::unavailable("etcdserver: server stopped"))?;
        result.await.map_err(|_| Status::unavailable("etcdserver: server stopped"))?
    }

    /// Returns the hash to store, given the `password` and `hashedPassword` fields of a request.
    pub(crate) async fn hash(&self, password: String, hashed: &str) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return import(hashed, self.cost.max(IMPORTED_COST_MAX));
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Status::invalid_argument("bcrypt: password length exceeds 72 bytes"));
        }
        let hashing = self.run(JobLane::NewPassword, move |checker| {
            bcrypt::hash(password, checker.cost).map_err(|error| Status::internal(format!("bcrypt: {error}")))
        });
        Ok(PasswordHash(hashing.await?.into()))
    }
}

/// Returns the part of a password that bcrypt uses. Only this part is queued, so that waiting logins hold little
/// memory.
pub(crate) fn significant_part(password: &str) -> Vec<u8> {
    password.bytes().take(PASSWORD_BYTES_MAX).collect()
}

fn import(hashed: &str, cost_max: u32) -> Result<PasswordHash, Status> {
    let is_usable =
        |text: &String| text.parse::<bcrypt::HashParts>().is_ok_and(|parts| (4..=cost_max).contains(&parts.get_cost()));
    let text = STANDARD.decode(hashed).ok().and_then(|bytes| String::from_utf8(bytes).ok()).filter(is_usable);
    text.map(|text| PasswordHash(text.into())).ok_or_else(|| {
        Status::invalid_argument(format!(
            "hashedPassword: use the base64 encoding of a bcrypt hash with a cost from 4 to {cost_max}"
        ))
    })
}

/// How long a password thread has been busy.
#[derive(Default)]
struct PasswordLoad {
    busy: Duration,
    last_ended: Option<Instant>,
}

impl PasswordLoad {
    fn is_backlog(&self, now: Instant) -> bool {
        self.busy >= BACKLOG_AFTER && self.last_ended.is_some_and(|ended| now - ended < BACKLOG_ENDS_AFTER)
    }

    /// Records a job. The time without one is subtracted, so a load below half of the thread's time is no backlog.
    fn note(&mut self, began: Instant, ended: Instant) {
        let idle = self.last_ended.replace(ended).map_or(Duration::ZERO, |last| began - last);
        let earlier = if idle < BACKLOG_ENDS_AFTER { self.busy.saturating_sub(idle) } else { Duration::ZERO };
        self.busy = (earlier + (ended - began)).min(2 * BACKLOG_AFTER);
    }
}

impl PasswordChecker {
    fn serve(mut self, queue: &Mutex<PasswordQueue<PasswordJob>>, woken: &Mutex<Receiver<()>>) {
        let mut load = PasswordLoad::default();
        loop {
            let Ok(()) = woken.lock().unwrap_or_else(PoisonError::into_inner).recv() else { return };
            let Some(job) = queue.lock().unwrap_or_else(PoisonError::into_inner).pop(Instant::now()) else { continue };
            let began = Instant::now();
            if load.is_backlog(began) {
                // A thread cannot raise its priority again, so the job gets a thread of its own. On Linux, `nice`
                // affects only the calling thread. If no thread can be started, dropping the job fails its call.
                std::thread::scope(|scope| {
                    let lowered = || (rustix::process::nice(NICENESS), job(&mut self));
                    drop(std::thread::Builder::new().name("passwords".to_owned()).spawn_scoped(scope, lowered));
                });
            } else {
                job(&mut self);
            }
            load.note(began, Instant::now());
        }
    }

    /// Whether `password` matches `hash`. `hash` is `None` for an unknown user. bcrypt runs in that case too, so that
    /// the login takes as long as a login with a wrong password.
    pub(crate) fn matches(&mut self, password: &[u8], hash: Option<&PasswordHash>) -> bool {
        let Some(PasswordHash(hash)) = hash else {
            std::hint::black_box(bcrypt::hash(password, self.cost).ok());
            return false;
        };
        if self.matched.get(hash).is_some_and(|tag| hmac::verify(&self.key, password, tag.as_ref()).is_ok()) {
            std::thread::sleep(REMEMBERED_PAUSE);
            return true;
        }
        let matches = str::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false));
        if matches {
            if self.matched.len() >= REMEMBERED_MAX {
                self.matched.clear();
            }
            self.matched.insert(Bytes::copy_from_slice(hash), hmac::sign(&self.key, password));
        }
        matches
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::FuturesUnordered;
    use futures::{FutureExt, StreamExt};

    use super::*;
    use crate::auth::queue::QUEUE_MAX;

    #[test]
    fn only_a_lasting_load_is_a_backlog() {
        let start = Instant::now();
        let after_jobs = |count: u64, every_ms: u64, pause_ms: u64| {
            let (mut load, at) = (PasswordLoad::default(), |ms| start + Duration::from_millis(ms));
            (0..count).for_each(|job| load.note(at(job * every_ms), at(job * every_ms + 100)));
            load.is_backlog(at(count * every_ms + pause_ms))
        };
        let cases = [(1, 100, 0), (40, 100, 0), (60, 100, 0), (60, 100, 1_000), (600, 300, 0)];
        assert_eq!(
            cases.map(|(count, every, pause)| after_jobs(count, every, pause)),
            [false, false, true, false, false]
        );
    }

    #[tokio::test]
    async fn one_user_filling_the_login_queue_does_not_block_other_users() {
        let (wake, _woken) = channel();
        let pool = PasswordPool { queue: Arc::default(), wake, names: RandomState::new(), cost: 4 };
        for _ in 0..QUEUE_MAX {
            assert!(pool.run_login("revoked", |_| Ok(())).now_or_never().is_none());
        }
        let refused = pool.run_login("revoked", |_| Ok(())).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert!(pool.run_login("valid", |_| Ok(())).now_or_never().is_none());
        assert!(pool.hash("new".into(), "").now_or_never().is_none());
    }

    #[tokio::test]
    async fn passwords_are_checked_at_a_lower_priority_only_during_a_backlog() {
        let priority = || rustix::process::getpriority_process(None).unwrap();
        let (before, pool) = (priority(), PasswordPool::start(4).unwrap());
        assert_eq!(pool.run_login("a", move |_| Ok(priority())).await.unwrap(), before);
        let slow = move |_: &mut PasswordChecker| {
            std::thread::sleep(BACKLOG_AFTER / 2);
            Ok(priority())
        };
        // Some thread gets at least three of these jobs in a row.
        let jobs = FuturesUnordered::from_iter((0..=2 * THREADS_MAX).map(|_| pool.run_login("a", slow)));
        assert!(jobs.any(async |found| found.unwrap() == (before + NICENESS).min(19)).await);
        assert_eq!(priority(), before);
    }

    #[tokio::test]
    async fn imported_password_hashes_are_validated_and_match_only_their_password() {
        let (pool, text) = (PasswordPool::start(4).unwrap(), bcrypt::hash("right", 4).unwrap());
        for invalid in [text.clone(), STANDARD.encode("right"), STANDARD.encode(text.replace("$04$", "$31$"))] {
            assert!(pool.hash(String::new(), &invalid).await.is_err());
        }
        let hash = pool.hash(String::new(), &STANDARD.encode(text)).await.unwrap();
        let tries = ["wrong", "right", "right", "wrong", ""];
        let found =
            pool.run_login("a", move |checker| Ok(tries.map(|one| checker.matches(one.as_bytes(), Some(&hash))))).await;
        assert_eq!(found.unwrap(), [false, true, true, false, false]);
    }
}
