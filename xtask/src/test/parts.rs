//! The table of test parts: what each one needs and runs.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::baseline::{RELEASE_0_1, RELEASE_0_3};
use crate::build::{BuildProfile, Programs};
use crate::suite::{self, E2eArgs, PROGRAMS};
use crate::{chores, clients, cmd, compatibility, kind, tools};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    Fast,
    Default,
    Full,
}

/// What a part needs from the machine, in the order of installation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Needs {
    Rustfmt,
    /// The test build of the whole workspace.
    Build,
    /// The servers and clients that Cargo tests start: MinIO, PostgreSQL, curl and etcdctl.
    Servers,
    Go,
    Python,
    Kind,
    /// The commits of earlier releases.
    History,
    Root,
}

impl Needs {
    /// Runs beside the first build.
    pub fn install(self) -> Result<()> {
        match self {
            Needs::Servers => {
                super::prerequisites::install_servers()?;
                tools::minio().and_then(|_| tools::etcdctl()).map(drop)
            }
            Needs::Python => crate::release::packages::python_tools().map(drop),
            Needs::Kind => kind::download(),
            Needs::Rustfmt | Needs::Build | Needs::Go | Needs::History | Needs::Root => Ok(()),
        }
    }

    /// Runs in the idle time of earlier parts.
    pub fn build_ahead(self) -> Result<()> {
        match self {
            Needs::History => RELEASE_0_3.programs(&compatibility::PREVIOUS_PROGRAMS).map(drop),
            Needs::Kind => kind::build_tools(),
            Needs::Rustfmt | Needs::Build | Needs::Servers | Needs::Go | Needs::Python | Needs::Root => Ok(()),
        }
    }
}

#[derive(Debug)]
pub struct TestPart {
    pub name: &'static str,
    /// The smallest run that includes it.
    pub tier: Tier,
    pub needs: &'static [Needs],
    /// It does not depend on real time, so it can run beside the other parts.
    pub is_background: bool,
    pub run: fn(&TestRun) -> Result<()>,
}

const fn part(name: &'static str, tier: Tier, needs: &'static [Needs], run: fn(&TestRun) -> Result<()>) -> TestPart {
    TestPart { name, tier, needs, is_background: false, run }
}

/// In the order in which they start.
pub static PARTS: [TestPart; 24] = {
    use Needs::{Build, Go, History, Kind, Python, Root, Rustfmt, Servers};
    use Tier::{Default, Fast, Full};
    [
        part("format", Fast, &[Rustfmt], |_| chores::check_format()),
        part("lints", Fast, &[Build], |_| chores::lints()),
        part("cargo", Fast, &[Build, Servers, Go], |_| cargo_tests()),
        TestPart { is_background: true, ..part("simulation", Fast, &[Build], simulation) },
        part("local", Fast, &[Build, Go], |run| suite::local_suite(&run.programs()?)),
        part("fixtures", Fast, &[Build, Servers, Go], |run| compatibility::check_fixtures(&run.programs()?)),
        part("clients", Default, &[Build, Servers, Go, Python], |run| clients::suite(&run.programs()?)),
        part("upgrade", Default, &[Build, History], |run| {
            compatibility::rolling_upgrade(&run.programs()?, &RELEASE_0_3)
        }),
        part("install", Default, &[Build, History, Kind, Go, Python], |run| {
            suite::release_suite(&run.programs()?, &RELEASE_0_3, false)
        }),
        part("kubernetes", Default, &[Build, Kind, Servers, Go], |run| {
            suite::kubernetes_suite(&run.programs()?, &E2eArgs::on_kind(false))
        }),
        part("upgrade-0.1", Full, &[Build, History], |run| {
            compatibility::rolling_upgrade(&run.programs()?, &RELEASE_0_1)
        }),
        part("install-0.1", Full, &[Build, History, Kind, Go, Python], |run| {
            suite::release_suite(&run.programs()?, &RELEASE_0_1, true)
        }),
        part("install-all", Full, &[History, Kind, Go, Python], |_| {
            suite::release_suite(&optimized()?, &RELEASE_0_3, true)
        }),
        part("kubernetes-all", Full, &[Kind, Servers, Go], |_| {
            suite::kubernetes_suite(&optimized()?, &E2eArgs::on_kind(true))
        }),
        part("hosted", Full, &[Kind, Go], |_| suite::hosted_suite(&optimized()?, &E2eArgs::on_kind(false))),
        part("monitoring", Full, &[Build, Go], |run| suite::monitoring_suite(&run.programs()?)),
        part("planner-faults", Full, &[Build], |_| {
            let mut tests = BuildProfile::Test.cargo("test")?;
            cmd::run(tests.args(["--test", "integration", "--", "enumeration::"]).env("ALL_FAULTS", "1"))
        }),
        part("simulation-long", Full, &[], |_| xtask(&["sim", "--seeds", "10000"])),
        part("raft-search", Full, &[], |_| {
            cmd::run(&mut Command::new(BuildProfile::Release.build(&[], &["exhaustive"])?.example("exhaustive")))
        }),
        part("mutants", Full, &[], |_| xtask(&["mutants"])),
        part("fuzz", Full, &[], |_| xtask(&["fuzz", "--seconds", "60"])),
        part("chaos", Full, &[Root], |_| xtask(&["chaos"])),
        part("conformance", Full, &[Go], |_| xtask(&["conformance", "--fresh"])),
        // Last, because its build replaces the programs of the other parts.
        part("up", Full, &[Go], |_| {
            suite::local_suite(&BuildProfile::Quick.build(&["quorate-node", "quorate-operator", "quorate-e2e"], &[])?)
        }),
    ]
};

#[derive(Debug)]
pub struct TestRun {
    tier: Tier,
}

impl TestRun {
    pub fn new(tier: Tier) -> TestRun {
        TestRun { tier }
    }

    /// Compiles every target, including those that only the full test runs.
    pub fn build(&self) -> Result<()> {
        cmd::run(BuildProfile::Test.cargo("build")?.arg("--all-targets"))
    }

    /// The programs of [`TestRun::build`].
    fn programs(&self) -> Result<Programs> {
        let built = Programs { dir: cmd::target_dir().join(BuildProfile::Test.output_dir()?), is_static: false };
        Ok(Programs::prebuilt("QUORATE_PROGRAMS")?.unwrap_or(built))
    }
}

fn optimized() -> Result<Programs> {
    cmd::release_programs(&PROGRAMS)
}

fn xtask(args: &[&str]) -> Result<()> {
    cmd::run(Command::new(std::env::current_exe()?).args(args))
}

fn cargo_tests() -> Result<()> {
    cmd::run(BuildProfile::Test.cargo("test")?.arg("--no-fail-fast"))
}

fn simulation(run: &TestRun) -> Result<()> {
    let mut command = Command::new(run.programs()?.sim());
    // The ledger records the commit.
    if cmd::root().join(".git").exists() {
        command.arg("--ledger").arg(cmd::report_path("seeds.md")?);
    }
    // Printed at the end, so that it does not interleave with the output of other parts.
    let output = command.args(["--seeds", if run.tier == Tier::Fast { "60" } else { "300" }]).output()?;
    eprint!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "quorate-sim ended with {}", output.status);
    Ok(())
}
