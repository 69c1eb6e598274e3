//! The table of test parts (the named steps of `cargo xtask test`), with the prerequisites and the action of each.

use std::process::Command;
use std::time::SystemTime;

use anyhow::Result;

use super::inputs::PartInputs;
use super::prerequisites::Needs;
use super::report::LEFT_OUT;
use super::{cargo, passed};
use crate::build::{BuildProfile, CargoExecutable, Programs};
use crate::kind::KindSlot;
use crate::release::portability;
use crate::suite::{self, E2eArgs, PROGRAMS};
use crate::{chores, clients, cmd, compatibility, console, guard_mutants, kind, linearizability, release, tools, up};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// Needs only the toolchain, and changes nothing outside `target/`.
    Default,
    /// Selected by `--system`.
    System,
    /// Selected only by `--full`.
    Full,
}

/// A group of test parts that run one after another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// Parts that run real processes. Running two such parts at once would be no faster, because each part generates
    /// load and polls throughout its run.
    Foreground,
    /// Parts that only compute. They run at a lower CPU priority, so that they delay the real processes of the other
    /// lanes little.
    Background,
    /// The scenarios on kind, which mostly wait for Kubernetes.
    Kind,
    /// Long parts that need the whole machine. They run after the other lanes.
    Exclusive,
}

#[derive(Debug)]
pub struct TestPart {
    pub name: &'static str,
    pub tier: Tier,
    pub needs: &'static [Needs],
    pub lane: Lane,
    pub inputs: PartInputs,
    pub run: PartBody,
}

type PartBody = fn(&TestRun) -> Result<()>;

const fn part(name: &'static str, tier: Tier, lane: Lane, needs: &'static [Needs], run: PartBody) -> TestPart {
    TestPart { name, tier, needs, lane, inputs: PartInputs::Tree, run }
}

const fn full(name: &'static str, inputs: PartInputs, needs: &'static [Needs], run: PartBody) -> TestPart {
    TestPart { name, tier: Tier::Full, needs, lane: Lane::Exclusive, inputs, run }
}

/// The parts that run the ignored Cargo tests whose reason names them.
pub const RUNS_IGNORED: [&str; 7] = ["slow", "tools", "postgres", "ecosystem", "replicas", "raft-search", "mutants"];

const INSTALL: &[Needs] = &[Needs::Build, Needs::Dpkg, Needs::History, Needs::Kind, Needs::Python, Needs::Node];
const ALL_SCENARIOS: &[Needs] = &[Needs::Kind, Needs::Servers, Needs::Utilities];

/// All test parts, in the order in which they start within their lanes.
pub static PARTS: &[TestPart] = {
    use Lane::{Background, Foreground};
    use Needs::{
        Arm64, Browser, Build, Clippy, Conformance, Debootstrap, Dpkg, Faults, Go, History, Java, Kind, Node, Patroni,
        Postgres, Python, Root, Rustfmt, Servers, Tests, Utilities,
    };
    use PartInputs::{Code, Commit, Package, Tree};
    use Tier::{Default, System};
    &[
        part("format", Default, Background, &[Rustfmt], |_| chores::check_format()),
        part("lints", Default, Background, &[Clippy, Tests], |_| {
            chores::lints("build", &["--all-targets", "--keep-going"])
        }),
        part("unit", Default, Background, &[Tests], |run| cargo::unit_tests(run.skips_unchanged)),
        part("simulation", Default, Background, &[Build], simulation),
        part("integration", Default, Foreground, &[Tests], |run| cargo::integration_tests(&run.programs()?)),
        part("local", Default, Foreground, &[Build], |run| suite::local_suite(&run.programs()?, None)),
        part("console-lints", System, Background, &[Node], |_| console::lint()),
        part("driver", System, Background, &[Clippy, Build], |_| {
            chores::lints("test", &["--bin=quorate-e2e", "--no-run"])?;
            cmd::run(BuildProfile::Test.cargo("test")?.arg("--bin=quorate-e2e"))
        }),
        part("doctests", System, Background, &[Tests], |_| {
            cmd::run(BuildProfile::Test.cargo("test")?.args(["--doc", "--quiet"]))
        }),
        part("kubernetes", System, Lane::Kind, &[Build, Kind, Servers, Utilities], |run| {
            on_kind(&run.programs()?, None)
        }),
        part("lives", System, Foreground, &[Build], |run| suite::explorer_suite(&run.programs()?, "lives", 6)),
        part("postgres", System, Foreground, &[Tests, Postgres], TestRun::ignored_tests),
        part("fixtures", System, Foreground, &[Build, Postgres], |run| compatibility::check_fixtures(&run.programs()?)),
        part("upgrade", System, Foreground, &[Build, History], |run| compatibility::rolling_upgrade(&run.programs()?)),
        part("clients", System, Foreground, &[Build, Servers, Utilities, Python], |run| {
            clients::suite(&run.programs()?).and(linearizability::check_model())
        }),
        part("typescript", System, Foreground, &[Build, Utilities, Node], |run| {
            clients::typescript::suite(&run.programs()?)
        }),
        part("client-api", System, Foreground, &[Build, History, Go, Utilities, Python], |run| {
            clients::released::check_go_and_python(&run.programs()?)
        }),
        part("console", System, Foreground, &[Build, Servers, Node, Browser], |run| console::suite(&run.programs()?)),
        part("packaging", System, Foreground, &[Build, Dpkg, History, Go, Python, Node], |run| {
            release::check::files(&run.programs()?).and(suite::argocd_health())
        }),
        part("tools", System, Foreground, &[Tests, Servers, Utilities], |run| {
            run.ignored_tests().and(suite::local_suite(&run.programs()?, Some(tools::etcdctl()?)))
        }),
        // These tests keep dozens of threads busy, which would starve Docker and the control plane.
        part("slow", System, Lane::Exclusive, &[Tests], TestRun::ignored_tests),
        full("applications", Code, &[Build, Servers, Utilities, Python, Node, Java], |run| {
            clients::applications(&run.programs()?)
        }),
        full("ecosystem", Code, &[Tests, Postgres, Patroni, Java], |run| {
            let examples = crate::ecosystem::build_examples()?;
            cargo::ignored_tests(run.part, &run.programs()?, &[("QUORATE_EXAMPLES", examples.path())])
        }),
        full("kubeadm", Tree, &[Build, Kind], |run| kind::kubeadm::suite(&run.programs()?)),
        full("plugin-console", Code, &[Build, Kind, Node, Browser], |run| suite::plugin_console(&run.programs()?)),
        full("client-releases", Code, &[Build, History, Servers, Utilities, Python], |run| {
            clients::released::check_rust_and_run_tests(&run.programs()?)
        }),
        full("install", Code, INSTALL, |_| release::check::on_kind(&optimized()?, true)),
        full("cargo-install", Commit, &[Build, History, Go], |_| {
            let root = tempfile::tempdir()?;
            suite::local_suite(&release::check::cargo_install(root.path())?, Some(tools::etcdctl()?))
        }),
        full("debian-13", Code, &[Root, Debootstrap], |_| portability::on_debian_13()),
        full("arm64", Code, &[Build, Arm64], |run| portability::on_arm64(&run.programs()?)),
        full("dependencies", Code, &[], |_| chores::check_dependencies()),
        full("kubernetes-all-1", Tree, ALL_SCENARIOS, |_| on_kind(&optimized()?, Some("1/4"))),
        full("kubernetes-all-2", Tree, ALL_SCENARIOS, |_| on_kind(&optimized()?, Some("2/4"))),
        full("kubernetes-all-3", Tree, ALL_SCENARIOS, |_| on_kind(&optimized()?, Some("3/4"))),
        full("kubernetes-all-4", Tree, ALL_SCENARIOS, |_| on_kind(&optimized()?, Some("4/4"))),
        full("hosted", Code, &[Kind], |_| suite::hosted_suite(&optimized()?, &E2eArgs::on_kind(None))),
        full("monitoring", Code, &[Build, Go], |run| suite::monitoring_suite(&run.programs()?)),
        full("linearizability", Code, &[Build, Go], |run| linearizability::suite(&run.programs()?)),
        full("all-faults", Code, &[Tests], |run| {
            let mut tests = BuildProfile::Test.cargo("test")?;
            tests.args(["--no-fail-fast", "--test=integration", "--test=log", "--", "--include-ignored"]);
            tests.args(["admission::", "cores::", "enumeration::", "fencing::", "leases::", "repair::", "seeds::"]);
            tests.args(["slow_machines::", "full_volumes::", "disk_sweep::"]);
            cmd::run(tests.env("ALL_FAULTS", "1").env("QUORATE_PROGRAMS", run.programs()?.dir))
        }),
        full("lives-long", Code, &[Build], |run| suite::explorer_suite(&run.programs()?, "lives", 200)),
        full("diagnosis", Code, &[Build, Utilities], |run| suite::explorer_suite(&run.programs()?, "diagnosis", 200)),
        full("limits", Code, &[History, Root, Faults], |_| suite::limits_suite(&optimized()?)),
        full("soak", Code, &[], |_| suite::soak_suite(&optimized()?)),
        full("replicas", Code, &[Tests], TestRun::ignored_tests),
        full("simulation-long", Package("quorate-sim"), &[], |_| xtask(&["sim", "--seeds", "10000"])),
        full("repository-long", Package("quorate-archiver"), &[], |_| repository_explorer()),
        full("raft-search", Package("quorate-spec"), &[Tests], TestRun::ignored_tests),
        full("mutants", Code, &[], |_| xtask(&["mutants"])),
        full("guard-mutants", Code, &[], |_| guard_mutants::run()),
        full("fuzz", Package("quorate-fuzz"), &[], |_| xtask(&["fuzz", "--seconds", "60"])),
        full("chaos", Code, &[Root, Faults], |_| xtask(&["chaos"])),
        full("migration", Code, &[Go], |_| suite::migration_suite(&optimized()?)),
        full("conformance", Code, &[Go, Conformance], |_| xtask(&["conformance", "--fresh"])),
        // This part runs last, because its build replaces the programs that the other parts use.
        full("up", Code, &[Go], |_| {
            let programs = BuildProfile::Quick.build(&["quorate-node", "quorate-operator", "quorate-e2e"], &[])?;
            suite::local_suite(&programs, Some(tools::etcdctl()?)).and(up::check_first_write())
        }),
    ]
};

#[derive(Debug)]
pub struct TestRun {
    pub part: &'static str,
    pub is_fast: bool,
    pub skips_unchanged: bool,
}

impl TestRun {
    /// Returns the programs that were built during setup.
    fn programs(&self) -> Result<Programs> {
        let built = Programs { dir: cmd::target_dir().join(BuildProfile::Test.output_dir()?), is_static: false };
        Ok(Programs::prebuilt("QUORATE_PROGRAMS")?.unwrap_or(built))
    }

    fn ignored_tests(&self) -> Result<()> {
        cargo::ignored_tests(self.part, &self.programs()?, &[])
    }
}

fn optimized() -> Result<Programs> {
    cmd::release_programs(&PROGRAMS)
}

/// Runs the required scenarios, or a share of all scenarios, on a new kind cluster. All of them together exceed the
/// time limit of one release job.
fn on_kind(programs: &Programs, shard: Option<&str>) -> Result<()> {
    suite::kubernetes_suite(programs, &E2eArgs::on_kind(shard)).and(kind::down(KindSlot::Test))
}

fn xtask(args: &[&str]) -> Result<()> {
    cmd::run(cmd::xtask().args(args))
}

fn repository_explorer() -> Result<()> {
    for (test, variable, value) in [("violate_no_rule", "SEEDS", "0..5000"), ("large::", "SEGMENTS", "9500000")] {
        let mut cargo = cmd::cargo();
        cargo.args(["test", "--locked", "--profile=optimized", "--package=quorate-archiver", "--test=explorer"]);
        cmd::run(cargo.args(["--", "--nocapture", test]).env(variable, value))?;
    }
    Ok(())
}

fn simulation(run: &TestRun) -> Result<()> {
    let (package, dir, started) = ("quorate-sim".to_owned(), cmd::root().join("e2e/sim"), SystemTime::now());
    let program =
        CargoExecutable { target: package.clone(), package, is_test: false, path: run.programs()?.sim(), dir };
    // A directory of prebuilt programs must stay as it is, so it gets no record.
    let is_recorded = program.path.starts_with(cmd::target_dir());
    if run.skips_unchanged && is_recorded && passed::is_current(&program) {
        println!("{LEFT_OUT}the simulator is unchanged since its seeds passed");
        return Ok(());
    }
    let mut command = Command::new(&program.path);
    // Write the report of simulated seeds only if git can read the checkout, because the report records the current
    // commit.
    if cmd::root().join(".git").exists() && cmd::output(Command::new("git").arg("log").arg("-1")).is_ok() {
        command.arg("--ledger").arg(cmd::report_path("seeds.md")?);
    }
    let result = cmd::run(command.args(["--seeds", if run.is_fast { "40" } else { "120" }]));
    if is_recorded {
        passed::record(&program, started, result.is_ok() && !run.is_fast)?;
    }
    result
}
