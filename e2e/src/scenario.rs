//! Runs scenarios and records one result row for each.

use std::fmt::Write as _;
use std::time::Instant;

use anyhow::{Result, bail};

#[derive(Debug, Default)]
pub struct ScenarioReport {
    rows: Vec<ScenarioResult>,
}

#[derive(Debug)]
struct ScenarioResult {
    name: String,
    outcome: ScenarioOutcome,
    seconds: f64,
    /// The longest gap between acknowledged writes, if a writer was running.
    gap_ms: Option<u64>,
    /// The longest delay before the status reflected a change.
    status_delay_ms: Option<u64>,
    remark: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScenarioOutcome {
    Ok,
    Failed,
    LeftOut,
}

impl ScenarioOutcome {
    fn as_str(self) -> &'static str {
        match self {
            ScenarioOutcome::Ok => "ok",
            ScenarioOutcome::Failed => "FAILED",
            ScenarioOutcome::LeftOut => "left out",
        }
    }
}

impl ScenarioReport {
    /// Runs one scenario, whose `Ok` text becomes the remark in the table. Scenarios depend on the state that earlier
    /// ones leave, so after a failure the caller must recover or stop.
    pub async fn scenario(&mut self, name: &str, body: impl Future<Output = Result<String>>) -> Result<()> {
        let started = Instant::now();
        eprintln!("--- {name}");
        let result = body.await;
        let seconds = started.elapsed().as_secs_f64();
        let (outcome, remark) = match &result {
            Ok(remark) => (ScenarioOutcome::Ok, remark.clone()),
            Err(error) => (ScenarioOutcome::Failed, format!("{error:#}")),
        };
        match outcome {
            ScenarioOutcome::Failed => eprintln!("    FAILED after {seconds:.1} s: {remark}"),
            ScenarioOutcome::Ok | ScenarioOutcome::LeftOut => eprintln!("    ok in {seconds:.1} s  {remark}"),
        }
        self.rows.push(ScenarioResult {
            name: name.to_owned(),
            outcome,
            seconds,
            gap_ms: None,
            status_delay_ms: None,
            remark,
        });
        result.map(drop)
    }

    /// Records that a scenario was skipped, and why.
    pub fn left_out(&mut self, name: &str, why: &str) {
        eprintln!("--- {name}: left out, {why}");
        let (name, remark) = (name.to_owned(), why.to_owned());
        self.rows.push(ScenarioResult {
            name,
            outcome: ScenarioOutcome::LeftOut,
            seconds: 0.0,
            gap_ms: None,
            status_delay_ms: None,
            remark,
        });
    }

    /// Records the longest write gap and the longest status delay of the last scenario.
    pub fn measured(&mut self, gap_ms: u64, status_delay_ms: u64) {
        if let Some(row) = self.rows.last_mut() {
            (row.gap_ms, row.status_delay_ms) = (Some(gap_ms), Some(status_delay_ms));
            eprintln!("    worst write gap {gap_ms} ms, status at most {status_delay_ms} ms late");
        }
    }

    pub fn print(&self) -> Result<()> {
        println!("\n{:<58} {:<8} {:>7} {:>9} {:>9}  remark", "scenario", "result", "time", "gap", "status");
        for ScenarioResult { name, outcome, seconds, gap_ms, status_delay_ms, remark } in &self.rows {
            let (gap, status_delay) = (shown(*gap_ms), shown(*status_delay_ms));
            println!("{name:<58} {:<8} {seconds:>6.1}s {gap:>9} {status_delay:>9}  {remark}", outcome.as_str());
        }
        let count = |outcome| self.rows.iter().filter(|row| row.outcome == outcome).count();
        println!(
            "{} passed, {} failed, {} left out",
            count(ScenarioOutcome::Ok),
            count(ScenarioOutcome::Failed),
            count(ScenarioOutcome::LeftOut)
        );
        if count(ScenarioOutcome::Failed) > 0 {
            bail!("{} scenario(s) failed", count(ScenarioOutcome::Failed));
        }
        Ok(())
    }

    /// Formats the results as a Markdown table.
    pub fn markdown(&self) -> String {
        let mut text =
            "| Scenario | Result | Time | Worst write gap | Status late by | Remark |\n|---|---|---|---|---|---|\n"
                .to_owned();
        for row in &self.rows {
            writeln!(text, "{}", row.markdown()).expect("writing to a String cannot fail");
        }
        text
    }
}

impl ScenarioResult {
    fn markdown(&self) -> String {
        let ScenarioResult { name, outcome, seconds, gap_ms, status_delay_ms, remark } = self;
        let (gap, status_delay) = (shown(*gap_ms), shown(*status_delay_ms));
        let remark = remark.replace('|', "\\|").replace('\n', " ");
        format!("| `{name}` | {} | {seconds:.1} s | {gap} | {status_delay} | {remark} |", outcome.as_str())
    }
}

fn shown(ms: Option<u64>) -> String {
    ms.map_or_else(String::new, |ms| format!("{ms} ms"))
}
