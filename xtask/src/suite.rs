//! The end-to-end suites, and `cargo xtask e2e`, which runs one of them with options.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};

use crate::cmd::{self, Programs};
use crate::kind::KindSlot;
use crate::{compatibility, kind, release, tools};

/// The image that the suite builds, loads and passes to the chart.
const IMAGE: &str = "quorate:dev";
/// The image of the end-to-end driver, which also contains etcdctl.
pub const DRIVER_IMAGE: &str = "quorate-e2e:dev";
/// The namespace in which the chart is installed.
pub const NAMESPACE: &str = "quorate-system";
/// The namespace that the end-to-end suite creates, uses and deletes.
pub const TEST_NAMESPACE: &str = "quorate-e2e";

/// Every program of the workspace but xtask.
pub const PROGRAMS: [&str; 8] = [
    "quorate-node",
    "quoratectl",
    "quorate-backup",
    "quorate-postgres",
    "quorate-operator",
    "kubectl-quorate",
    "quorate-e2e",
    "quorate-sim",
];

#[derive(Args, Debug)]
pub struct E2eArgs {
    /// The suite to run
    #[arg(value_enum, default_value = "both")]
    which: Which,
    /// Use the cluster of the current KUBECONFIG instead of bringing up kind
    #[arg(long)]
    current_context: bool,
    /// Leave kind running afterwards
    #[arg(long)]
    keep: bool,
    /// Run every Kubernetes scenario instead of only the required ones; without --only, write
    /// target/reports/scenarios.md
    #[arg(long)]
    all: bool,
    /// On Kubernetes, run only the scenarios whose names contain one of these comma-separated words
    #[arg(long)]
    only: Option<String>,
    /// On Kubernetes, divide the scenarios into N shards and run only shard K
    #[arg(long, value_name = "K/N")]
    shard: Option<String>,
    /// Test optimized, statically linked programs
    #[arg(long)]
    release: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Which {
    Local,
    Kubernetes,
    Both,
    /// A real Prometheus scrapes a cluster in local mode, to check the rules and dashboards against the metrics
    Monitoring,
    /// One operator manages a hundred clusters whose members share a pod. Checks the operator's memory use, and that a
    /// hung cluster does not affect the others
    Hosted,
    /// The Go and Python clients, and the inventory drill with all three clients installed from packages
    Clients,
    /// Checks compatibility with the data directories, backups and public names of earlier versions
    Fixtures,
    /// Rolling upgrades and rollbacks between the previous release and this build, as local processes
    Upgrade,
    /// On kind: installation from the release files, and upgrade and rollback of the previous chart
    Release,
}

impl E2eArgs {
    /// Returns the options that `cargo xtask test` uses. They leave the kind cluster running, because
    /// `cargo xtask test` removes that cluster itself after its last test part.
    /// Without a `shard` of all scenarios, they select the required scenarios.
    pub fn on_kind(shard: Option<&str>) -> E2eArgs {
        let (all, shard) = (shard.is_some(), shard.map(str::to_owned));
        E2eArgs { which: Which::Kubernetes, current_context: false, keep: true, all, only: None, shard, release: false }
    }
}

pub fn e2e(args: &E2eArgs) -> Result<()> {
    if args.which == Which::Release && args.current_context {
        bail!("the release suite deletes Quorate's CRDs, so it runs only on kind; remove --current-context");
    }
    let programs = if args.release { cmd::release_programs(&PROGRAMS) } else { cmd::build_programs(&PROGRAMS) }?;
    match args.which {
        Which::Local => local_suite(&programs, Some(tools::etcdctl()?)),
        Which::Kubernetes => kubernetes_suite(&programs, args),
        Which::Both => local_suite(&programs, Some(tools::etcdctl()?)).and_then(|()| kubernetes_suite(&programs, args)),
        Which::Monitoring => monitoring_suite(&programs),
        Which::Hosted => hosted_suite(&programs, args),
        Which::Clients => crate::clients::suite(&programs).and_then(|()| crate::clients::applications(&programs)),
        Which::Fixtures => compatibility::check_fixtures(&programs),
        Which::Upgrade => compatibility::rolling_upgrade(&programs),
        Which::Release => {
            release::check::files(&programs)?;
            let result = release::check::on_kind(&programs, args.all);
            remove_cluster(args);
            result
        }
    }
}

/// Starts the kind cluster without installing the operator.
pub fn kind_cluster() -> Result<kind::KindCluster> {
    kind::up(KindSlot::Test, &cmd::build_programs(&["quorate-node", "quoratectl"])?)
}

/// Runs the operator in local mode. Without `etcdctl`, the scenario that uses it is left out.
pub fn local_suite(programs: &Programs, etcdctl: Option<PathBuf>) -> Result<()> {
    let mut command = Command::new(programs.e2e());
    command.current_dir(cmd::root()).arg("local");
    command.arg("--operator").arg(programs.operator()).arg("--node").arg(programs.node());
    if let Some(etcdctl) = etcdctl {
        command.arg("--etcdctl").arg(etcdctl);
    }
    command.args(["--manifest", "examples/orders.yaml"]);
    cmd::run(&mut command)
}

/// Runs the published Argo CD health check in Argo CD's Lua interpreter.
pub fn argocd_health() -> Result<()> {
    tools::go_unit_tests("e2e/argocd")
}

pub fn monitoring_suite(programs: &Programs) -> Result<()> {
    let mut command = Command::new(programs.e2e());
    command.current_dir(cmd::root()).arg("monitoring");
    command.arg("--operator").arg(programs.operator()).arg("--node").arg(programs.node());
    command.arg("--etcdctl").arg(tools::etcdctl()?);
    command.arg("--prometheus").arg(tools::prometheus()?).arg("--promtool").arg(tools::promtool()?);
    command.args(["--manifest", "examples/orders.yaml", "--chart", "charts/quorate"]);
    cmd::run(&mut command)
}

/// Runs the suite that migrates data between a real etcd and Quorate. The suite expects `quoratectl` and `quorate-node`
/// in the same directory as its own executable.
pub fn migration_suite(programs: &Programs) -> Result<()> {
    let mut command = Command::new(programs.e2e());
    command.arg("migration").arg("--etcd").arg(tools::etcd()?).arg("--etcdctl").arg(tools::etcdctl()?);
    for etcd in tools::older_etcds()? {
        command.arg("--older-etcd").arg(etcd);
    }
    cmd::run(command.arg("--kube-apiserver").arg(tools::kube_apiserver()?))
}

/// Runs an explorer that needs no root, with the first `runs` seeds.
pub fn explorer_suite(programs: &Programs, explorer: &str, runs: u64) -> Result<()> {
    cmd::run(
        Command::new(programs.e2e())
            .args([explorer, "--runs", &runs.to_string()])
            .env("QUORATE_PROGRAMS", &programs.dir),
    )
}

/// Runs the explorer of small pods in private namespaces, so that its mounts end with it.
pub fn limits_suite(programs: &Programs) -> Result<()> {
    let previous_node = crate::compatibility::previous_member()?;
    let mut command = crate::chaos::isolated(&programs.e2e())?;
    cmd::run(command.arg("limits").arg("--previous").arg(previous_node).env("QUORATE_PROGRAMS", &programs.dir))
}

/// Runs the short form of the soak.
pub fn soak_suite(programs: &Programs) -> Result<()> {
    let mut command = Command::new(programs.e2e());
    command.args(["soak", "--minutes=15", "--manifest"]).arg(cmd::root().join("examples/orders.yaml"));
    cmd::run(command.env("QUORATE_PROGRAMS", &programs.dir))
}

pub fn kubernetes_suite(programs: &Programs, args: &E2eArgs) -> Result<()> {
    let mut tools = vec![tools::etcdctl()?];
    if args.all {
        tools.extend([tools::etcd()?, tools::etcd_benchmark()?, tools::kube_apiserver()?]);
    }
    if !args.current_context {
        kind::down_if_left(TEST_NAMESPACE)?;
    }
    let target = TestCluster::bring_up(KindSlot::Test, programs, &tools, args.current_context)?;
    let audit_from = target.audit_log_bytes();
    // The long scenarios saturate the machine, and the default request would leave the operator almost no CPU time.
    let values =
        if args.all { &["certManager=true", "resources.requests.cpu=500m"][..] } else { &["certManager=true"] };
    // Install and then upgrade, as a user who runs the install command twice would.
    let install = || target.install_chart(values);
    let installed = install().and_then(|()| install());
    let for_all = target.kind.as_ref().filter(|_| args.all);
    let installed = installed.and_then(|()| for_all.map_or(Ok(()), kind::KindCluster::install_network_policies));
    let result = installed.and_then(|()| target.run_suite(programs, args, audit_from));
    remove_cluster(args);
    result
}

/// Tests `kubectl quorate console` in a browser, on a new kind cluster.
pub fn plugin_console(programs: &Programs) -> Result<()> {
    let target = TestCluster::bring_up(KindSlot::Test, programs, &[], false)?;
    let result = target.install_chart(&[]).and_then(|()| crate::console::plugin_suite(programs, &target.kubeconfig));
    result.and(kind::down(KindSlot::Test))
}

/// Removes the kind cluster.
fn remove_cluster(args: &E2eArgs) {
    if !args.keep && !args.current_context {
        kind::down_or_warn(KindSlot::Test);
    }
}

pub fn hosted_suite(programs: &Programs, args: &E2eArgs) -> Result<()> {
    let target = TestCluster::bring_up(KindSlot::Test, programs, &[programs.node()], args.current_context)?;
    let mut command = Command::new(programs.e2e());
    command.current_dir(cmd::root()).arg("hosted").env("KUBECONFIG", &target.kubeconfig);
    command.arg("--kubectl").arg(&target.kubectl).args(["--image", DRIVER_IMAGE, "--operator-namespace", NAMESPACE]);
    if let Some(host) = target.kind.as_ref().and_then(kind::KindCluster::docker_host) {
        command.env("DOCKER_HOST", host);
    }
    let result = target.install_chart(&[]).and_then(|()| cmd::run(&mut command));
    remove_cluster(args);
    result
}

/// A Kubernetes cluster that has our images and can be reached by kubectl and helm.
#[derive(Debug)]
pub struct TestCluster {
    pub kubeconfig: PathBuf,
    pub kubectl: PathBuf,
    helm: PathBuf,
    /// The kind cluster, unless the tests use the current kubeconfig context.
    kind: Option<kind::KindCluster>,
}

impl TestCluster {
    /// Starts the test cluster and loads the images. `tools` are added to the end-to-end driver's image, if the driver
    /// was built.
    pub fn bring_up(
        slot: KindSlot,
        programs: &Programs,
        tools: &[PathBuf],
        current_context: bool,
    ) -> Result<TestCluster> {
        let kubectl = crate::tools::kubectl()?;
        let helm = crate::tools::helm()?;
        if current_context {
            let kubeconfig = std::env::var_os("KUBECONFIG")
                .map(PathBuf::from)
                .context("--current-context needs KUBECONFIG to name the cluster's file")?;
            return Ok(TestCluster { kubeconfig, kubectl, helm, kind: None });
        }
        let cluster = kind::up(slot, programs)?;
        kind::build_image(programs, IMAGE)?;
        cluster.load_image(IMAGE)?;
        if programs.e2e().exists() {
            kind::build_driver_image(&programs.e2e(), tools, DRIVER_IMAGE)?;
            cluster.load_image(DRIVER_IMAGE)?;
        }
        let kubeconfig = cluster.kubeconfig.clone();
        let target = TestCluster { kubeconfig, kubectl, helm, kind: Some(cluster) };
        // Delete any operator pod from an earlier run. It has the same image tag, so it would otherwise keep running
        // the old program. The output is dropped, because "No resources found" would look like an error.
        cmd::output(&mut target.kubectl_command(&["delete", "pods", "--all", "--namespace", NAMESPACE]))?;
        Ok(target)
    }

    /// Installs the chart with the test image and these additional values.
    pub fn install_chart(&self, values: &[&str]) -> Result<()> {
        eprintln!("[helm] installing charts/quorate …");
        let (repository, tag) = IMAGE.split_once(':').expect("the IMAGE constant includes a tag");
        let mut command = Command::new(&self.helm);
        command.env("KUBECONFIG", &self.kubeconfig).current_dir(cmd::root());
        command.args([
            "upgrade",
            "--install",
            "quorate",
            "charts/quorate",
            "--namespace",
            NAMESPACE,
            "--create-namespace",
        ]);
        command.args(["--set", &format!("image.repository={repository}"), "--set", &format!("image.tag={tag}")]);
        command.args(values.iter().flat_map(|value| ["--set", *value]));
        command.args(["--hide-notes", "--wait", "--timeout", "180s"]);
        cmd::run(&mut command)
    }

    pub fn kubectl(&self, args: &[&str]) -> Result<()> {
        cmd::run(&mut self.kubectl_command(args))
    }

    fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.kubectl);
        command.env("KUBECONFIG", &self.kubeconfig).args(args);
        command
    }

    fn audit_log_bytes(&self) -> u64 {
        let audit_log = self.kind.as_ref().map(|cluster| &cluster.audit_log);
        audit_log.and_then(|path| std::fs::metadata(path).ok()).map_or(0, |meta| meta.len())
    }

    fn run_suite(&self, programs: &Programs, args: &E2eArgs, audit_from: u64) -> Result<()> {
        let mut command = Command::new(programs.e2e());
        command.current_dir(cmd::root()).arg("kubernetes").env("KUBECONFIG", &self.kubeconfig);
        command.arg("--kubectl").arg(&self.kubectl).args(["--image", DRIVER_IMAGE, "--namespace", TEST_NAMESPACE]);
        command.args(["--manifest", "examples/orders.yaml", "--operator-namespace", NAMESPACE]);
        command.arg("--logs").arg(cmd::cache_dir().join("e2e-logs"));
        if let Some(cluster) = &self.kind {
            command.arg("--audit-log").arg(&cluster.audit_log).args(["--audit-from", &audit_from.to_string()]);
            command.arg("--docker");
            if let Some(host) = cluster.docker_host() {
                command.env("DOCKER_HOST", host);
            }
        }
        command.arg("--plugin").arg(programs.plugin());
        command.arg("--helm").arg(&self.helm).args(["--chart", "charts/quorate"]);
        if args.all {
            command.arg("--all");
        }
        if args.only.is_none() {
            command.arg("--table").arg(cmd::report_path("scenarios.md")?);
        }
        if let Some(only) = &args.only {
            command.args(["--only", only]);
        }
        if let Some(shard) = &args.shard {
            command.args(["--shard", shard]);
        }
        cmd::run(&mut command)
    }
}
