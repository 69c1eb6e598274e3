//! Runs a scenario once without faults, and then again with a fault injected at each planner step.

use quorate_api::ConsistentClusterStatus;
use quorate_plan::events::EventDraft;
use quorate_plan::{Decision, Observation, Plan, StatusInput, Step, plan, status};

use super::World;
use super::events::EventJournal;

/// A phase must finish within this many passes.
const PASSES_MAX: usize = 900;
/// After a scenario ends, the planner must take no step for this many ticks, which is ten minutes.
const QUIET_TICKS: usize = 600;

pub enum Phase {
    /// Changes the model.
    Do(fn(&mut World)),
    /// Runs until this many steps have been executed.
    Steps(usize),
    /// Runs until the planner has nothing left to do.
    Settle,
    /// Runs until the planner is blocked for this reason.
    Blocked(&'static str),
    /// Runs for this many ticks.
    Ticks(usize),
}

pub struct Scenario {
    pub name: &'static str,
    pub replicas: i32,
    pub phases: Vec<Phase>,
}

/// A fault that is injected at one planner step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    CrashBefore,
    CrashAfter,
    /// The step is applied, but the operator receives an error.
    ReplyLost,
    /// The step is not applied, because another writer changed the object first.
    Conflict,
    /// The step is not applied, and the request times out.
    Timeout,
    /// The step is applied only after the planner's next decision.
    AppliedLate,
    /// The step is applied, but the next observations still show the objects as they were before it.
    StaleObjects,
    /// The step is applied, but the next observations still show both the objects and the members as they were before
    /// it.
    StaleEverything,
}

impl Fault {
    pub const ALL: [Fault; 8] = [
        Fault::CrashBefore,
        Fault::CrashAfter,
        Fault::ReplyLost,
        Fault::Conflict,
        Fault::Timeout,
        Fault::AppliedLate,
        Fault::StaleObjects,
        Fault::StaleEverything,
    ];
}

const STALE_PASSES: usize = 3;
const CRASH_TICKS: usize = 7;

pub struct Outcome {
    pub summary: String,
    pub steps: usize,
    pub trace: Vec<String>,
    /// Empty unless the run was started with `run_with_events`.
    pub events: Vec<EventDraft>,
}

struct Runner {
    world: World,
    /// The number of steps that the planner chose.
    taken: usize,
    /// The number of steps that were executed.
    applied: usize,
    fault: Option<(usize, Fault)>,
    stale: Option<(Observation, usize, Fault)>,
    /// The last plan was made from a stale observation.
    was_stale: bool,
    late: Option<Step>,
    /// The observation of the previous pass, on which a second operator process acts.
    second: Option<Observation>,
    /// The last status that was written, which is the only state that survives an operator restart.
    status: Option<ConsistentClusterStatus>,
    journal: Option<EventJournal>,
    trace: Vec<String>,
}

/// Runs a scenario. If `fault` is `Some((n, fault))`, the fault is injected at the n-th mutating step.
///
/// # Errors
/// Fails if an invariant is violated or a phase does not converge. The error names the first such problem and includes
/// the trace.
pub fn run(scenario: &Scenario, fault: Option<(usize, Fault)>) -> Result<Outcome, String> {
    run_with(scenario, fault, None, None)
}

/// Runs a scenario without faults, and collects its Events.
///
/// # Errors
/// Fails in the same cases as `run`.
pub fn run_with_events(scenario: &Scenario) -> Result<Outcome, String> {
    run_with(scenario, None, None, Some(EventJournal::default()))
}

/// Runs a scenario with two operators. The second operator always acts on the observation of the previous pass.
///
/// # Errors
/// Fails in the same cases as `run`.
pub fn run_with_two(scenario: &Scenario) -> Result<Outcome, String> {
    run_with(scenario, None, Some(Observation::default()), None)
}

fn run_with(
    scenario: &Scenario,
    fault: Option<(usize, Fault)>,
    second: Option<Observation>,
    journal: Option<EventJournal>,
) -> Result<Outcome, String> {
    let world = World::new(scenario.replicas);
    let mut runner = Runner {
        world,
        taken: 0,
        applied: 0,
        fault,
        stale: None,
        was_stale: false,
        late: None,
        second,
        status: None,
        journal,
        trace: Vec::new(),
    };
    for phase in &scenario.phases {
        runner.phase(phase).map_err(|text| failure(scenario, fault, &runner, &text))?;
    }
    let quiet = runner.quiet();
    quiet.map_err(|text| failure(scenario, fault, &runner, &text))?;
    let events = runner.journal.map(|journal| journal.events).unwrap_or_default();
    Ok(Outcome { summary: runner.world.summary(), steps: runner.taken, trace: runner.trace, events })
}

fn failure(scenario: &Scenario, fault: Option<(usize, Fault)>, runner: &Runner, text: &str) -> String {
    let tail = runner.trace.len().saturating_sub(25);
    format!(
        "{} with {fault:?}: {text}\n  {}\n  {}",
        scenario.name,
        runner.world.summary(),
        runner.trace[tail..].join("\n  ")
    )
}

impl Runner {
    fn phase(&mut self, phase: &Phase) -> Result<(), String> {
        match phase {
            Phase::Do(deed) => {
                deed(&mut self.world);
                self.trace.push("-- the scenario acts".to_owned());
                Ok(())
            }
            Phase::Steps(count) => {
                let goal = self.applied + count;
                self.until("steps", |runner, _| runner.applied >= goal)
            }
            Phase::Settle => {
                self.until("settled", |runner, plan| runner.is_undisturbed() && matches!(plan.next, Decision::Steady))
            }
            Phase::Blocked(reason) => self.until(reason, |runner, plan| {
                runner.is_undisturbed() && matches!(&plan.next, Decision::Blocked(b) if b.reason() == *reason)
            }),
            Phase::Ticks(count) => (0..*count).try_for_each(|_| self.pass().map(|_| ())),
        }
    }

    fn is_undisturbed(&self) -> bool {
        !self.was_stale && self.late.is_none()
    }

    fn until(&mut self, what: &str, reached: impl Fn(&Runner, &Plan) -> bool) -> Result<(), String> {
        for _ in 0..PASSES_MAX {
            let plan = self.pass()?;
            if self.world.finished || reached(self, &plan) {
                return Ok(());
            }
        }
        Err(format!("not {what} after {PASSES_MAX} passes"))
    }

    fn quiet(&mut self) -> Result<(), String> {
        let before = self.taken;
        for _ in 0..QUIET_TICKS / 10 {
            (0..9).for_each(|_| self.world.tick());
            self.pass()?;
        }
        if self.taken != before { Err("steps were taken after the goal was reached".to_owned()) } else { Ok(()) }
    }

    fn observation(&mut self) -> Observation {
        let fresh = self.world.observe();
        self.was_stale = self.stale.is_some();
        let Some((old, left, fault)) = self.stale.take() else { return fresh };
        if left > 1 {
            self.stale = Some((old.clone(), left - 1, fault));
        }
        if fault == Fault::StaleEverything {
            old
        } else {
            Observation { reports: fresh.reports, probe: fresh.probe, ..old }
        }
    }

    fn pass(&mut self) -> Result<Plan, String> {
        let observed = self.observation();
        let (intent, now_ms) = (self.world.intent(), self.world.now_ms);
        let plan = plan(&intent, &observed, now_ms, quorate_api::names::seed("c1"));
        if self.world.needs_status() && !self.was_stale {
            let previous = self.status.as_ref();
            let status = status(StatusInput {
                intent: &intent,
                observed: &observed,
                plan: &plan,
                previous,
                now_ms,
                failure: None,
            });
            self.world.check_status(&status);
            self.status = Some(status);
        }
        let applied = self.applied;
        if let Decision::Act(step) = &plan.next
            && !self.world.finished
        {
            self.act(step, &observed);
        }
        if let Some(journal) = &mut self.journal {
            let input = StatusInput {
                intent: &intent,
                observed: &observed,
                plan: &plan,
                previous: None,
                now_ms,
                failure: None,
            };
            journal.record(input, self.applied > applied);
        }
        self.second_acts(observed);
        self.world.tick();
        match self.world.violations.first() {
            Some(violation) => Err(format!("VIOLATION: {violation}")),
            None => Ok(plan),
        }
    }

    fn second_acts(&mut self, now: Observation) {
        let Some(before) = self.second.replace(now.clone()) else {
            self.second = None;
            return;
        };
        // The operator reads nothing until it has added the finalizer.
        let started = before.objects.finalizer == quorate_plan::Presence::Present;
        let plan = plan(&self.world.intent(), &before, self.world.now_ms, quorate_api::names::seed("c1"));
        if let Decision::Act(step) = &plan.next
            && started
            && !self.world.finished
        {
            self.apply(step, "second: ");
        }
    }

    fn act(&mut self, step: &Step, observed: &Observation) {
        let hit = self.fault.filter(|(at, _)| *at == self.taken).map(|(_, fault)| fault);
        self.taken += 1;
        match hit {
            None => self.apply(step, ""),
            Some(Fault::CrashBefore) => {
                self.trace.push(format!("crash before {step:?}"));
                (0..CRASH_TICKS).for_each(|_| self.world.tick());
            }
            Some(Fault::CrashAfter) => {
                self.apply(step, "crash after ");
                (0..CRASH_TICKS).for_each(|_| self.world.tick());
            }
            Some(Fault::ReplyLost) => self.apply(step, "reply lost: "),
            Some(Fault::Conflict) => self.trace.push(format!("conflict at {step:?}")),
            Some(Fault::Timeout) => {
                self.trace.push(format!("timeout of {step:?}"));
                (0..3).for_each(|_| self.world.tick());
            }
            Some(Fault::AppliedLate) => {
                self.trace.push(format!("late: {step:?}"));
                self.late = Some(step.clone());
                return;
            }
            Some(fault @ (Fault::StaleObjects | Fault::StaleEverything)) => {
                self.stale = Some((observed.clone(), STALE_PASSES, fault));
                self.apply(step, "then stale: ");
            }
        }
        if let Some(late) = self.late.take() {
            self.apply(&late, "at last: ");
        }
    }

    fn apply(&mut self, step: &Step, how: &str) {
        let outcome = self.world.apply(step);
        self.applied += usize::from(outcome.is_ok());
        let shown = outcome.map_or_else(|refused| format!(" -> refused: {}", refused.0), |()| String::new());
        self.trace.push(format!("{how}{step:?}{shown}"));
    }
}

/// Runs a scenario without faults, and then with faults injected at its steps. Returns the number of runs and the
/// failures.
///
/// With `ALL_FAULTS` set, every fault is injected at each step. Otherwise every fourth step gets one fault, chosen in
/// rotation.
pub fn enumerate(scenario: &Scenario) -> (usize, Vec<String>) {
    let clean = match run(scenario, None) {
        Ok(clean) => clean,
        Err(text) => return (1, vec![text]),
    };
    let (per_step, stride) = if crate::is_long() { (Fault::ALL.len(), 1) } else { (1, 4) };
    // Many scenarios begin with the same steps. Use the length of the scenario's name as an offset, so that they inject
    // different faults at different steps.
    let offset = scenario.name.len();
    let (mut runs, mut failures) = (1, Vec::new());
    for at in (offset % stride..clean.steps).step_by(stride) {
        for fault in Fault::ALL.into_iter().cycle().skip((at + offset) / stride).take(per_step) {
            runs += 1;
            match run(scenario, Some((at, fault))) {
                Ok(outcome) if outcome.summary == clean.summary => {}
                Ok(outcome) => failures.push(format!(
                    "{} with {fault:?} at {at} ends differently\n  {}\n  {}\n  {}",
                    scenario.name,
                    clean.summary,
                    outcome.summary,
                    outcome.trace.join("\n  ")
                )),
                Err(text) => failures.push(text),
            }
        }
    }
    (runs, failures)
}
