//! Leases as a member has them: any member takes a question, and only a leader that can prove it leads answers.
//!
//! The leader holds the countdowns ([`quorate_member::Lessor`]); what it decides goes through the log like everything else. It
//! answers only after a majority has confirmed, since the question came, that it still leads: so whoever leads next begins
//! later than that, and with full countdowns where nothing else is in the log.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use quorate_member::{LeaseTime, Lessor, Renewal};
use quorate_raft::RoleName;
use quorate_state::{Command, Feature};
use tokio::time::{Instant, sleep, timeout};

use crate::replica::handle::{CallError, Handle};
use crate::system::clock;
use crate::transport::frame::LeaseAnswer;
pub(crate) use crate::transport::frame::LeaseQuestion;
use crate::transport::{LeaderLink, Local};

/// How often a leader looks for leases that have expired.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Leases ended with each look: however many expire together, others are served beside it.
const ENDED_AT_ONCE: usize = 500;
/// A leader that cannot prove that it leads within this does not answer.
const PROOF_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Between two tries to find a leader that answers.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The leader's part.
#[derive(Debug)]
pub(crate) struct LeaseKeeper {
    handle: Handle,
    lessor: Mutex<Lessor>,
}

impl LeaseKeeper {
    fn lock(&self) -> MutexGuard<'_, Lessor> {
        self.lessor.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acts on the countdowns, if a majority confirms after this call that this member leads.
    async fn as_leader<T>(&self, act: impl FnOnce(&mut Lessor) -> T) -> Option<T> {
        let term = self.handle.term_led()?;
        // A view may come by way of another leader, if this one was deposed meanwhile: hence the second look at the term.
        let overview = timeout(PROOF_TIMEOUT, self.handle.linearizable_overview()).await.ok()?.ok()?;
        if self.handle.term_led() != Some(term) {
            return None;
        }
        let mut lessor = self.lock();
        lessor.look(clock::now(), term, &overview).then(|| act(&mut lessor))
    }

    pub(crate) async fn answer(&self, question: LeaseQuestion) -> LeaseAnswer {
        match question {
            LeaseQuestion::KeepAlive(id) => self.renew(id).await.unwrap_or(LeaseAnswer::NotLeading),
            LeaseQuestion::TimeToLive(id) => match self.as_leader(|lessor| lessor.time_to_live(id)).await {
                None => LeaseAnswer::NotLeading,
                Some(None) => LeaseAnswer::NotFound,
                Some(Some(time)) => LeaseAnswer::Lives(time),
            },
        }
    }

    /// As a rule nothing is written. Only where the log says how little is left of the lease, it must unsay that first. None: this
    /// member does not lead.
    async fn renew(&self, id: i64) -> Option<LeaseAnswer> {
        let Some(Renewal { time, command }) = self.as_leader(|lessor| lessor.renew(id)).await? else {
            return Some(LeaseAnswer::NotFound);
        };
        let Some(command) = command else { return Some(LeaseAnswer::Lives(time)) };
        let written = self.handle.propose(&Command::LeaseRemainders(command.clone())).await;
        written.ok()?.outcome.ok()?;
        let lives = self.as_leader(|lessor| lessor.renewed(&command)).await?;
        Some(if lives { LeaseAnswer::Lives(time) } else { LeaseAnswer::NotFound })
    }

    /// Ends leases that nobody renewed in time, and notes what is left of those that seem abandoned, whenever this member leads.
    pub(crate) async fn end_expired(self: Arc<LeaseKeeper>) {
        loop {
            sleep(LOOK_EVERY).await;
            // A follower never leads in its own term, so a leadership that begins in between loses nothing.
            let following = Some(self.handle.status()).filter(|status| status.raft.role == RoleName::Follower);
            if let Some(term) = following.map(|status| status.raft.term) {
                self.lock().rest(term);
            }
            if self.handle.term_led().is_none() {
                continue;
            }
            if self.handle.overview().leases().is_empty() {
                continue;
            }
            let decide = |lessor: &mut Lessor| lessor.expire(ENDED_AT_ONCE).into_iter().chain(lessor.note()).collect();
            let Some(commands) = self.as_leader::<Vec<Command>>(decide).await else { continue };
            for ended in join_all(commands.iter().map(|command| self.handle.propose(command))).await {
                if let Err(error) = ended {
                    tracing::debug!("what became of leases is not in the log yet: {error}");
                }
            }
        }
    }
}

/// What the services ask.
#[derive(Clone, Debug)]
pub struct LeaseService(Arc<LeaseServiceInner>);

#[derive(Debug)]
struct LeaseServiceInner {
    keeper: Arc<LeaseKeeper>,
    leader: LeaderLink,
}

impl LeaseService {
    pub(crate) fn new(handle: Handle, local: Arc<Local>) -> LeaseService {
        let keeper = Arc::new(LeaseKeeper { handle, lessor: Mutex::default() });
        local.handlers.leases.set(keeper.clone(), |keeper, question| async move { keeper.answer(question).await });
        LeaseService(Arc::new(LeaseServiceInner { keeper, leader: LeaderLink::new(local) }))
    }

    pub(crate) fn keeper(&self) -> &Arc<LeaseKeeper> {
        &self.0.keeper
    }

    /// The leader's answer, whoever leads. None: there is no such lease, or it is about to end.
    pub(crate) async fn ask(&self, question: LeaseQuestion) -> Result<Option<LeaseTime>, CallError> {
        let handle = &self.0.keeper.handle;
        // A member that has just restarted may not have applied the cluster version yet.
        if handle.overview().require(Feature::Leases).is_err()
            && handle.current_overview().await?.require(Feature::Leases).is_err()
        {
            // Nobody can have been granted one, and an older leader would not understand the question.
            return Ok(None);
        }
        let (began, own) = (Instant::now(), handle.identity().member_id);
        loop {
            let answer = match handle.status().raft.leader {
                Some(leader) if leader == own => self.0.keeper.answer(question).await,
                Some(leader) => self.0.leader.ask(leader, question).await.unwrap_or(LeaseAnswer::NotLeading),
                None => LeaseAnswer::NotLeading,
            };
            match answer {
                LeaseAnswer::Lives(time) => return Ok(Some(time)),
                LeaseAnswer::NotFound => return Ok(None),
                LeaseAnswer::NotLeading if handle.is_in_vain_since(began) => return Err(CallError::NoLeader),
                LeaseAnswer::NotLeading if began.elapsed() >= handle.request_timeout() => {
                    return Err(CallError::Timeout);
                }
                LeaseAnswer::NotLeading => sleep(RETRY_PAUSE).await,
            }
        }
    }
}
