//! Compares the output of `quoratectl status --cluster` with the faults that a suite has injected.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::explore::rig::quoratectl;

/// The time within which every running member must report a fault, on a busy machine.
pub const DETECTION_LIMIT: Duration = Duration::from_secs(20);
/// The time within which a cluster without faults must be called healthy.
pub const HEALTH_LIMIT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_secs(1);

const REMOVALS: [&str; 5] =
    ["member remove", "replace the member", "replace it", "quorate replace", "force-new-cluster"];
const DELETIONS: [&str; 2] = ["delete keys", "quoratectl compact"];

/// A fault, with the positions of its members. The member at position `n` must have the name `mN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KnownFault {
    Down(usize),
    DiskLost(usize),
    Link(usize, usize),
    WrongCertificate(usize),
    ExpiringCertificate(usize),
    Moved(usize),
    SlowDisk(usize),
    /// Calls to the disk fail, but the member keeps running.
    FailingDisk(usize),
    /// A failed call has ended the member's process.
    EndedByDisk(usize),
    DamagedLog(usize),
    DamagedRegisters(usize),
    VolumeFull(usize),
    Clock(usize),
    StoreFull,
    NoSpaceAlarm,
    CorruptAlarm,
    Policy,
}

impl KnownFault {
    /// The faults of the member `at` that only its replacement repairs.
    pub fn losses_of(at: usize) -> [KnownFault; 3] {
        [KnownFault::DiskLost(at), KnownFault::DamagedLog(at), KnownFault::DamagedRegisters(at)]
    }

    fn is_named_by(self, finding: &PrintedFinding) -> bool {
        let (reasons, member): (&[&str], _) = match self {
            KnownFault::Link(a, b) => {
                return finding.reason == "LinkDown" && finding.mentions(a) && finding.mentions(b);
            }
            KnownFault::Down(at) => (&["MemberDown"], Some(at)),
            KnownFault::DiskLost(at) => (&["MemberDown", "MemberFailed"], Some(at)),
            KnownFault::WrongCertificate(at) => (&["CertificateInvalid", "PeerTlsFailed"], Some(at)),
            KnownFault::ExpiringCertificate(at) => (&["CertificateExpiring"], Some(at)),
            KnownFault::Moved(at) => (&["PeerUrlMismatch"], Some(at)),
            KnownFault::SlowDisk(at) => (&["DiskStalled", "MemberSlow"], Some(at)),
            KnownFault::FailingDisk(at) | KnownFault::EndedByDisk(at) => (&["DiskError"], Some(at)),
            KnownFault::DamagedLog(at) => (&["MemberFailed"], Some(at)),
            KnownFault::DamagedRegisters(at) => (&["RegistersLost"], Some(at)),
            KnownFault::VolumeFull(at) => (&["DiskFull", "DiskNearlyFull", "CheckpointFailed"], Some(at)),
            KnownFault::Clock(at) => (&["ClockSkew"], Some(at)),
            KnownFault::StoreFull => (&["StoreFull", "StoreNearlyFull"], None),
            KnownFault::NoSpaceAlarm => (&["NoSpaceAlarm"], None),
            KnownFault::CorruptAlarm => (&["CorruptAlarm"], None),
            KnownFault::Policy => (&["ReplicationUnsatisfied"], None),
        };
        reasons.contains(&finding.reason.as_str()) && member.is_none_or(|at| finding.is_about(at))
    }
}

#[derive(Deserialize, Default, Debug)]
pub struct PrintedFinding {
    pub severity: String,
    pub reason: String,
    pub member: String,
    pub message: String,
    pub remedy: String,
}

pub fn has_word(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric()).any(|found| found.eq_ignore_ascii_case(word))
}

impl PrintedFinding {
    pub fn mentions(&self, at: usize) -> bool {
        has_word(&self.message, &format!("m{at}"))
    }

    pub fn is_about(&self, at: usize) -> bool {
        if self.member.is_empty() { self.mentions(at) } else { self.member == format!("m{at}") }
    }

    /// The remedy without the sentences that apply only if a disk or machine is lost.
    pub fn remedy_with_data_intact(&self) -> String {
        let needs_loss = |sentence: &&str| {
            let condition = sentence.split([',', ':']).next().unwrap_or_default();
            has_word(condition, "if") && has_word(condition, "lost")
        };
        self.remedy.split(". ").filter(|sentence| !needs_loss(sentence)).collect::<Vec<_>>().join(". ")
    }

    /// Whether other programs on the test machine can cause the finding, which is then true without an injected fault.
    fn is_about_machine_load(&self) -> bool {
        ["CpuStarved", "DiskSlow"].contains(&self.reason.as_str())
            || (self.reason == "MemberSlow" && !self.message.contains("round trip"))
    }
}

impl fmt::Display for PrintedFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}({}): {}. Remedy: {}", self.severity, self.reason, self.member, self.message, self.remedy)
    }
}

pub fn advises_removal(remedy: &str) -> bool {
    REMOVALS.iter().any(|words| remedy.to_lowercase().contains(words))
}

#[derive(Deserialize, Debug)]
pub struct PrintedStatus {
    pub verdict: String,
    pub findings: Vec<PrintedFinding>,
    members: Vec<serde::de::IgnoredAny>,
}

impl PrintedStatus {
    /// Runs the command. Findings about the machine's load are dropped, unless they name one of `faults`.
    pub async fn read(connection: &[String], faults: &[KnownFault]) -> Result<PrintedStatus> {
        let output = quoratectl(connection, "status --cluster --write-out=json").await?;
        let Ok(mut status) = serde_json::from_slice::<PrintedStatus>(&output.stdout) else {
            bail!("no diagnosis: {}", String::from_utf8_lossy(&output.stderr).trim());
        };
        let (is_healthy, verdict) = (status.problems().next().is_none(), &status.verdict);
        ensure!(
            is_healthy == (verdict == "healthy") && is_healthy == output.status.success(),
            "the verdict {verdict}, the findings and the {} disagree",
            output.status
        );
        status
            .findings
            .retain(|found| !found.is_about_machine_load() || faults.iter().any(|fault| fault.is_named_by(found)));
        Ok(status)
    }

    pub fn problems(&self) -> impl Iterator<Item = &PrintedFinding> {
        self.findings.iter().filter(|found| found.severity != "notice")
    }

    /// Checks that the first finding names one of `faults`, or that the cluster is healthy if there are none.
    pub fn check_cause(&self, faults: &[KnownFault]) -> Result<()> {
        let Some(problem) = self.problems().next() else {
            ensure!(faults.is_empty(), "falsely healthy with {faults:?}");
            return Ok(());
        };
        ensure!(!faults.is_empty(), "not healthy without a fault: {problem}");
        // A member that has lost contact with a majority cannot distinguish these faults.
        let is_silent =
            |fault: &&KnownFault| matches!(fault, KnownFault::Down(_) | KnownFault::DiskLost(_) | KnownFault::Link(..));
        let lacks_majority = faults.iter().filter(is_silent).count() * 2 >= self.members.len();
        let first = &self.findings[0];
        let is_right =
            faults.iter().any(|fault| fault.is_named_by(first)) || (lacks_majority && first.reason == "NoQuorum");
        ensure!(is_right, "wrong first cause for {faults:?}: {first}");
        Ok(())
    }

    /// Checks that no remedy removes a member whose disk works, or discards data while the store has space.
    pub fn check_harmless(&self, faults: &[KnownFault]) -> Result<()> {
        for found in &self.findings {
            let remedy = found.remedy_with_data_intact().to_lowercase();
            let has_bad_disk = |fault: &KnownFault| {
                use KnownFault::{DamagedLog, DamagedRegisters, DiskLost, SlowDisk};
                matches!(fault, DiskLost(at) | SlowDisk(at) | DamagedLog(at) | DamagedRegisters(at) if found.is_about(*at))
            };
            let removes = advises_removal(&remedy) && !faults.iter().any(has_bad_disk);
            let deletes =
                DELETIONS.iter().any(|words| remedy.contains(words)) && !faults.contains(&KnownFault::StoreFull);
            ensure!(!removes && !deletes, "harmful remedy for {faults:?}: {found}");
        }
        Ok(())
    }

    /// Checks that every remedy is to wait, as it must be during a planned operation.
    pub fn check_no_repair(&self) -> Result<()> {
        for found in &self.findings {
            ensure!(found.remedy.starts_with("wait") && !advises_removal(&found.remedy), "needless repair: {found}");
        }
        Ok(())
    }
}

/// Waits until the member at `url` names one of `faults` first, or calls the cluster healthy if there are none. Fails
/// at the first harmful remedy. `ignored` lists the reasons that the suite's own load makes true.
pub async fn await_diagnosis(url: &str, faults: &[KnownFault], ignored: &[&str]) -> Result<()> {
    let end = Instant::now() + if faults.is_empty() { HEALTH_LIMIT } else { DETECTION_LIMIT };
    loop {
        let is_due = Instant::now() >= end;
        let mut status = PrintedStatus::read(&[format!("--endpoints={url}")], faults).await;
        if let Ok(status) = &mut status {
            status.findings.retain(|found| !ignored.contains(&found.reason.as_str()));
            status.check_harmless(faults)?;
        }
        let result = status.and_then(|status| status.check_cause(faults));
        if result.is_ok() || is_due {
            return result.with_context(|| format!("the status through {url}"));
        }
        tokio::time::sleep(POLL / 2).await;
    }
}

#[cfg(test)]
mod tests {
    use super::KnownFault::{DiskLost, Down, StoreFull, VolumeFull, WrongCertificate};
    use super::*;

    fn status(reason: &str, remedy: &str) -> PrintedStatus {
        let (reason, remedy) = (reason.to_owned(), remedy.to_owned());
        let findings = vec![PrintedFinding { reason, member: "m1".to_owned(), remedy, ..PrintedFinding::default() }];
        PrintedStatus { verdict: "degraded".to_owned(), findings, members: vec![serde::de::IgnoredAny; 3] }
    }

    #[test]
    fn the_first_finding_must_have_the_right_reason_and_member() {
        let names = |reason, faults: &[KnownFault]| status(reason, "").check_cause(faults).is_ok();
        assert!(names("MemberDown", &[Down(1)]) && names("NoQuorum", &[Down(1), Down(2)]));
        assert!(!names("MemberDown", &[Down(2)]) && !names("MemberDown", &[WrongCertificate(1)]));
        assert!(!names("NoQuorum", &[Down(1)]) && !names("MemberDown", &[]));
    }

    #[test]
    fn a_destructive_remedy_needs_its_cause_or_a_condition() {
        let is_safe = |remedy, fault| status("", remedy).check_harmless(&[fault]).is_ok();
        assert!(is_safe("start it. If its disk is lost, replace the member", Down(1)));
        assert!(is_safe("replace the member", DiskLost(1)) && !is_safe("replace the member", DiskLost(2)));
        assert!(!is_safe("start it, or replace the member", Down(1)));
        assert!(is_safe("delete keys", StoreFull) && !is_safe("delete keys", VolumeFull(1)));
    }
}
