//! The table of test parts (the named steps of `cargo xtask test`), with the prerequisites and the action of each.

use std::process::Command;

use anyhow::Result;

use crate::baseline::{RELEASE_0_1, RELEASE_0_3, RELEASE_0_4};
use crate::build::{BuildProfile, Programs};
use crate::suite::{self, E2eArgs, PROGRAMS};
use crate::{chores, clients, cmd, compatibility, console, guard_mutants, kind, linearizability, release, tools};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    Fast,
    Default,
    Full,
}

/// The prerequisites that a test part can have, in the order in which they are installed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Needs {
    Rustfmt,
    /// The test build of the whole workspace.
    Build,
    /// The servers and clients that Cargo tests start: MinIO, PostgreSQL, curl, etcd and etcdctl.
    Servers,
    Go,
    Python,
    /// Node.js with the tools that check the console, and Chromium.
    Browser,
    Kind,
    /// The commits of earlier releases.
    History,
    Root,
}

impl Needs {
    /// Installs this prerequisite. The installation runs in parallel with the first build.
    pub fn install(self) -> Result<()> {
        match self {
            Needs::Servers => {
                super::prerequisites::install_servers()?;
                tools::minio().and_then(|_| tools::etcdctl()).and_then(|_| tools::etcd()).map(drop)
            }
            Needs::Python => release::packages::python_tools().map(drop),
            Needs::Browser => console::install(),
            Needs::Kind => kind::prepare(),
            Needs::Rustfmt | Needs::Build | Needs::Go | Needs::History | Needs::Root => Ok(()),
        }
    }
}

/// A group of test parts that run one after another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// Parts that run real processes. Running two such parts at once would be no faster, because each part generates load and polls
    /// throughout its run.
    Foreground,
    /// Parts whose results do not depend on timing. They run at the lowest CPU priority, so they use only the CPU time that the
    /// foreground lane leaves idle.
    Background,
    /// Long parts that need the whole machine. They run after the other lanes.
    Exclusive,
}

#[derive(Debug)]
pub struct TestPart {
    pub name: &'static str,
    /// The smallest test tier that includes this part.
    pub tier: Tier,
    pub needs: &'static [Needs],
    pub lane: Lane,
    pub run: PartBody,
}

type PartBody = fn(&TestRun) -> Result<()>;

const fn part(name: &'static str, tier: Tier, lane: Lane, needs: &'static [Needs], run: PartBody) -> TestPart {
    TestPart { name, tier, needs, lane, run }
}

const fn full(name: &'static str, needs: &'static [Needs], run: PartBody) -> TestPart {
    part(name, Tier::Full, Lane::Exclusive, needs, run)
}

/// All test parts, in the order in which they start within their lanes.
pub static PARTS: &[TestPart] = {
    use Lane::{Background, Foreground};
    use Needs::{Browser, Build, Go, History, Kind, Python, Root, Rustfmt, Servers};
    use Tier::{Default, Fast};
    &[
        part("format", Fast, Background, &[Rustfmt], |_| chores::check_format()),
        part("lints", Fast, Background, &[Build], |_| chores::lints()),
        part("unit", Fast, Background, &[Build], |run| super::cargo::unit_tests(run.tier == Tier::Fast)),
        part("simulation", Fast, Background, &[Build], simulation),
        part("console-lints", Default, Background, &[Browser], |_| console::lint()),
        part("local", Fast, Foreground, &[Build, Go], |run| suite::local_suite(&run.programs()?)),
        part("fixtures", Fast, Foreground, &[Build, Servers, Go], |run| {
            compatibility::check_fixtures(&run.programs()?)
        }),
        part("upgrade", Default, Foreground, &[Build, History], |run| {
            compatibility::rolling_upgrade(&run.programs()?, &RELEASE_0_4)
        }),
        part("clients", Default, Foreground, &[Build, Servers, Go, Python], |run| {
            clients::suite(&run.programs()?).and(linearizability::check_model())
        }),
        part("client-api", Default, Foreground, &[Build, History, Go, Python], |run| {
            clients::released::check_go_and_python(&run.programs()?)
        }),
        part("console", Default, Foreground, &[Build, Browser], |run| console::suite(&run.programs()?)),
        part("packaging", Default, Foreground, &[Build, History, Go, Python], |run| {
            release::check::files(&run.programs()?)
        }),
        // The `kubernetes` part runs before `integration` because the Kubernetes scenarios mostly wait. That leaves the processors free
        // for the background lane, which builds the tests in the meantime.
        part("kubernetes", Default, Foreground, &[Build, Kind, Servers, Go], |run| {
            suite::kubernetes_suite(&run.programs()?, &E2eArgs::on_kind(None)).and(kind::down())
        }),
        part("integration", Fast, Foreground, &[Build, Servers, Go], |_| super::cargo::integration_tests()),
        full("applications", &[Build, Servers, Go, Python], |run| clients::applications(&run.programs()?)),
        full("ecosystem", &[Build, Servers, Browser], |_| crate::ecosystem::suite()),
        full("kubeadm", &[Build, Kind], |run| kind::kubeadm::suite(&run.programs()?)),
        full("client-releases", &[Build, History, Servers, Go, Python], |run| {
            clients::released::check_rust_and_run_tests(&run.programs()?)
        }),
        full("install", &[Build, History, Kind, Go, Python], |run| {
            release::check::on_kind(&run.programs()?, &RELEASE_0_4, false)
        }),
        full("upgrade-0.3", &[Build, History], |run| compatibility::rolling_upgrade(&run.programs()?, &RELEASE_0_3)),
        full("install-0.3", &[Build, History, Kind, Go, Python], |run| {
            release::check::on_kind(&run.programs()?, &RELEASE_0_3, false)
        }),
        full("upgrade-0.1", &[Build, History], |run| compatibility::rolling_upgrade(&run.programs()?, &RELEASE_0_1)),
        full("install-0.1", &[Build, History, Kind, Go, Python], |run| {
            release::check::on_kind(&run.programs()?, &RELEASE_0_1, true)
        }),
        full("install-all", &[History, Kind, Go, Python], |_| {
            release::check::on_kind(&optimized()?, &RELEASE_0_4, true)
        }),
        full("cargo-install", &[Build, History, Go], |_| {
            suite::local_suite(&release::check::cargo_install(tempfile::tempdir()?.path())?)
        }),
        full("kubernetes-all-1", &[Kind, Servers, Go], |_| kubernetes_shard("1/4")),
        full("kubernetes-all-2", &[Kind, Servers, Go], |_| kubernetes_shard("2/4")),
        full("kubernetes-all-3", &[Kind, Servers, Go], |_| kubernetes_shard("3/4")),
        full("kubernetes-all-4", &[Kind, Servers, Go], |_| kubernetes_shard("4/4")),
        full("hosted", &[Kind, Go], |_| suite::hosted_suite(&optimized()?, &E2eArgs::on_kind(None))),
        full("monitoring", &[Build, Go], |run| suite::monitoring_suite(&run.programs()?)),
        full("linearizability", &[Build, Go], |run| linearizability::suite(&run.programs()?)),
        full("all-faults", &[Build], |_| {
            let mut tests = BuildProfile::Test.cargo("test")?;
            tests.args(["--no-fail-fast", "--test=integration", "--test=log", "--"]);
            tests.args(["admission::", "cores::", "enumeration::", "fencing::", "leases::", "repair::", "seeds::"]);
            tests.arg("slow_machines::");
            cmd::run(tests.env("ALL_FAULTS", "1"))
        }),
        full("replicas", &[Build, Servers, Go], |_| {
            cmd::run(BuildProfile::Test.cargo("test")?.args(["--test=integration", "--", "--ignored", "replica::"]))
        }),
        full("simulation-long", &[], |_| xtask(&["sim", "--seeds", "10000"])),
        full("raft-search", &[Build], |_| {
            let mut tests = BuildProfile::Test.cargo("test")?;
            cmd::run(tests.args(["--test=integration", "--", "--ignored", "--show-output", "scopes::larger::"]))
        }),
        full("mutants", &[], |_| xtask(&["mutants"])),
        full("guard-mutants", &[], |_| guard_mutants::run()),
        full("fuzz", &[], |_| xtask(&["fuzz", "--seconds", "60"])),
        full("chaos", &[Root], |_| xtask(&["chaos"])),
        full("migration", &[Go], |_| suite::migration_suite(&optimized()?)),
        full("conformance", &[Go], |_| xtask(&["conformance", "--fresh"])),
        // This part runs last, because its build replaces the programs that the other parts use.
        full("up", &[Go], |_| {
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

    /// Returns the programs that were built during setup.
    fn programs(&self) -> Result<Programs> {
        let built = Programs { dir: cmd::target_dir().join(BuildProfile::Test.output_dir()?), is_static: false };
        Ok(Programs::prebuilt("QUORATE_PROGRAMS")?.unwrap_or(built))
    }
}

fn optimized() -> Result<Programs> {
    cmd::release_programs(&PROGRAMS)
}

/// Runs a share of all scenarios on a new kind cluster. Together they exceed the time limit of one release job.
fn kubernetes_shard(shard: &str) -> Result<()> {
    suite::kubernetes_suite(&optimized()?, &E2eArgs::on_kind(Some(shard))).and(kind::down())
}

fn xtask(args: &[&str]) -> Result<()> {
    cmd::run(cmd::xtask().args(args))
}

fn simulation(run: &TestRun) -> Result<()> {
    let mut command = Command::new(run.programs()?.sim());
    // Write the report of simulated seeds only in a git checkout, because the report records the current commit.
    if cmd::root().join(".git").exists() {
        command.arg("--ledger").arg(cmd::report_path("seeds.md")?);
    }
    cmd::run(command.args(["--seeds", if run.tier == Tier::Fast { "40" } else { "120" }]))
}
