//! Runs a local Kubernetes cluster with kind: one control plane node and two workers, with Quorate's images loaded.
//!
//! Only the Go toolchain and Debian's packages are required; an existing Docker engine or registry is used if
//! available. The tests and `cargo xtask up --kubernetes` each have a cluster of their own. `up` returns a cluster that
//! has passed a smoke test, and `down` removes everything except the cache. This module is independent of the tests
//! that run on the cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::cmd::{Programs, cache_dir, root};
use crate::tools::run::{Run, step, wait_for};
use crate::tools::{self, content_hash, write};

mod engine;
mod etcd_image;
mod firewall;
pub mod kubeadm;
mod network_policies;
mod node_image;

use engine::Engine;
use node_image::NodeImage;
pub use node_image::{BUSYBOX, DEBOOTSTRAP_PACKAGES, copy, copy_libraries, debian_root, fresh_dir};

/// kubeadm's `imageRepository` and `imageTag` for the cluster's own store.
const STORE_REPOSITORY: &str = "quorate.dev/kubeadm";
const STORE_TAG: &str = env!("CARGO_PKG_VERSION");
/// An addition to containerd's unit. kubeadm needs the image before `kind load` can be used.
const IMPORT_STORE: &str =
    "[Service]\nExecStartPost=/bin/sh -c 'ctr --namespace k8s.io images import /kind/store/store.tar'\n";
/// Serializes changes to the cluster among xtask processes.
const CLUSTER_LOCK: &str = "kind-cluster";
/// Selects the IP family of pods and Services: `ipv4` (the default), `ipv6` or `dual`.
const IP_FAMILY_VARIABLE: &str = "QUORATE_IP_FAMILY";
/// The time limit for creating the cluster. Creation takes a minute on an idle machine with two cores, and several
/// minutes on a busy machine.
const CREATE_LIMIT_SECONDS: u64 = 8 * 60;
const DELETE_LIMIT_SECONDS: u64 = 120;
const READY_LIMIT: Duration = Duration::from_secs(180);
/// The time limit for building or loading an image beside other tests.
const LOAD_LIMIT_SECONDS: u64 = 480;
/// The timeout for an API server response. A healthy server responds within it even on a busy machine.
const ANSWER_LIMIT_SECONDS: u64 = 15;

/// The owner of a cluster. The two clusters share only the Docker engine and its images.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KindSlot {
    Up,
    Test,
}

impl KindSlot {
    pub const ALL: [KindSlot; 2] = [KindSlot::Test, KindSlot::Up];

    fn name(self) -> &'static str {
        match self {
            KindSlot::Up => "quorate",
            KindSlot::Test => "quorate-test",
        }
    }

    /// The nodes in kind's naming, in the order of their zones a, b and c.
    const fn nodes(self) -> [&'static str; 3] {
        match self {
            KindSlot::Up => ["quorate-control-plane", "quorate-worker", "quorate-worker2"],
            KindSlot::Test => ["quorate-test-control-plane", "quorate-test-worker", "quorate-test-worker2"],
        }
    }

    fn state_dir(self) -> PathBuf {
        cache_dir().join(match self {
            KindSlot::Up => "kind",
            KindSlot::Test => "kind-test",
        })
    }

    fn kubeconfig(self) -> PathBuf {
        self.state_dir().join("kubeconfig")
    }

    fn audit_dir(self) -> PathBuf {
        self.state_dir().join("audit")
    }

    /// The directory with the image of the cluster's own store, and with the systemd settings that import it.
    fn store_dir(self) -> PathBuf {
        self.state_dir().join("store")
    }

    /// kind's configuration. It is written before the cluster is created, so it shows that the cluster is xtask's.
    fn config_file(self) -> PathBuf {
        self.state_dir().join("kind.yaml")
    }

    /// The file that records the configuration and image from which the running cluster was created.
    fn identity_file(self) -> PathBuf {
        self.state_dir().join("identity")
    }

    /// Whether the cluster is running and its nodes are ready. This starts and builds nothing.
    fn is_up(self) -> bool {
        self.kubeconfig().exists()
            && Engine::answering().is_some()
            && ready_nodes(self, &cache_dir().join("bin/kubectl")).is_ok()
    }
}

/// The store with which kubeadm creates a cluster.
#[derive(Clone, Copy)]
enum InitialStore<'a> {
    Quorate(&'a Programs),
    Etcd,
}

impl InitialStore<'_> {
    /// The value of `etcd.local` in kubeadm's configuration.
    fn settings(self) -> String {
        match self {
            InitialStore::Quorate(_) => format!("{{imageRepository: {STORE_REPOSITORY}, imageTag: {STORE_TAG}}}"),
            InitialStore::Etcd => "{}".to_owned(),
        }
    }

    fn write_image(self, engine: &Engine, archive: &Path) -> Result<()> {
        match self {
            InitialStore::Quorate(programs) => {
                crate::release::kubeadm_image(programs, STORE_REPOSITORY, STORE_TAG, archive)
            }
            InitialStore::Etcd => etcd_image::write(engine, archive),
        }
    }
}

/// A cluster that is up.
#[derive(Debug)]
pub struct KindCluster {
    slot: KindSlot,
    pub kubeconfig: PathBuf,
    /// The API server's audit log, on this machine; one JSON object a line.
    pub audit_log: PathBuf,
    engine: Engine,
    kubectl: PathBuf,
    kind: PathBuf,
}

/// Starts the kind cluster with a member from `programs` as its store. A running cluster is reused, and keeps the store
/// that it has.
pub fn up(slot: KindSlot, programs: &Programs) -> Result<KindCluster> {
    up_with(slot, InitialStore::Quorate(programs))
}

fn up_with(slot: KindSlot, store: InitialStore<'_>) -> Result<KindCluster> {
    let started = Instant::now();
    let _lock = tools::lock(CLUSTER_LOCK)?;
    let cluster = KindCluster::new(slot, Engine::ensure()?)?;
    let image = node_image::ensure(&cluster.engine)?;
    let (config, identity) = configuration(slot, &image, store)?;
    if fs::read_to_string(slot.identity_file()).is_ok_and(|found| found == identity) && slot.is_up() {
        eprintln!("[kind] reusing the running cluster ({:.1} s)", started.elapsed().as_secs_f64());
        return Ok(cluster);
    }
    cluster.delete()?;
    cluster.create(&image, &config, store).inspect_err(|_| cluster.show_logs())?;
    write(&slot.identity_file(), identity)?;
    node_image::remove_others(&cluster.engine, &image)?;
    eprintln!("[kind] up after {:.1} s; KUBECONFIG={}", started.elapsed().as_secs_f64(), cluster.kubeconfig.display());
    if let Some(host) = cluster.engine.host() {
        eprintln!("[kind] the nodes run as containers on the Docker engine at DOCKER_HOST={host}");
    }
    Ok(cluster)
}

/// Installs kind, a Docker engine and the node image, without starting a cluster.
pub fn prepare() -> Result<()> {
    tools::kind()?;
    let _lock = tools::lock(CLUSTER_LOCK)?;
    node_image::ensure(&Engine::ensure()?).map(drop)
}

/// Returns the change to the machine that [`prepare`] would need the user's consent for, if any.
pub fn change_needed() -> Option<&'static str> {
    match Engine::answering() {
        None => Some(engine::START_ENGINE),
        Some(engine) => node_image::must_be_built(&engine).then_some(node_image::BUILD_IMAGE),
    }
}

/// Removes a cluster. If xtask started the Docker engine and the other cluster does not exist, also stops the engine.
/// The cache is kept.
pub fn down(slot: KindSlot) -> Result<()> {
    let _lock = tools::lock(CLUSTER_LOCK)?;
    // Without a configuration, no cluster was created, so there is no need to contact an engine.
    if slot.config_file().exists() {
        let engine = Engine::answering_or_restarted().with_context(|| {
            format!(
                "no Docker engine responds, so the cluster {} was not removed; start the engine and run `cargo xtask down`, or \
                 delete {} if the engine is gone",
                slot.name(),
                slot.state_dir().display()
            )
        })?;
        KindCluster::new(slot, engine)?.delete()?;
    }
    if slot.state_dir().exists() {
        fs::remove_dir_all(slot.state_dir())
            .with_context(|| format!("cannot remove {}", slot.state_dir().display()))?;
    }
    if KindSlot::ALL.iter().any(|other| other.config_file().exists()) {
        return Ok(());
    }
    engine::stop_own()
}

/// Like [`down`], for the end of a test run, whose result does not depend on the removal.
pub fn down_or_warn(slot: KindSlot) {
    if let Err(error) = down(slot) {
        eprintln!("[kind] not taken down (`cargo xtask down` tries again): {error:#}");
    }
}

/// Removes the cluster of the tests if it still contains this namespace. The namespace shows that a suite was
/// interrupted, and that suite may have left other objects behind too.
pub fn down_if_left(namespace: &str) -> Result<()> {
    let slot = KindSlot::Test;
    if !slot.is_up() {
        return Ok(());
    }
    let found = Run::new(cache_dir().join("bin/kubectl"), "checking for objects from an earlier run")
        .env("KUBECONFIG", slot.kubeconfig())
        .args(["get", "namespace", namespace, "--ignore-not-found", "-o=name", "--request-timeout=10s"])
        .limit(ANSWER_LIMIT_SECONDS)
        .output()?;
    if found.trim().is_empty() {
        return Ok(());
    }
    eprintln!("[kind] an interrupted run left the namespace {namespace}: recreating the cluster");
    down(slot)
}

fn rig_file(name: &str) -> Result<String> {
    let path = root().join("e2e/rig").join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

fn ip_family() -> Result<String> {
    let family = std::env::var(IP_FAMILY_VARIABLE).unwrap_or_else(|_| "ipv4".to_owned());
    if !["ipv4", "ipv6", "dual"].contains(&family.as_str()) {
        bail!("{IP_FAMILY_VARIABLE} is {family:?}; write ipv4, ipv6 or dual");
    }
    Ok(family)
}

/// Returns kind's configuration for this machine and image, and a string that identifies clusters created from that
/// configuration.
fn configuration(slot: KindSlot, image: &NodeImage, store: InitialStore<'_>) -> Result<(String, String)> {
    let policy = rig_file("audit-policy.yaml")?;
    // The nodes mount this file, so it must be outside the checkout, which may be deleted while the cluster runs.
    let policy_path = slot.state_dir().join("audit-policy.yaml");
    let cgroup_v1 = !Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let mut kubelet = Vec::new();
    if cgroup_v1 {
        kubelet.push("failCgroupV1: false");
    }
    if image.local {
        kubelet.push("cgroupDriver: cgroupfs");
    }
    let config = rig_file("kind.yaml")?
        .replace("@NAME@", slot.name())
        .replace("@IP_FAMILY@", &ip_family()?)
        .replace("@KUBELET@", &kubelet.join("\n    "))
        .replace("@AUDIT_POLICY@", &policy_path.display().to_string())
        .replace("@STORE_DIR@", &slot.store_dir().display().to_string())
        .replace("@STORE@", &store.settings())
        .replace("@AUDIT_DIR@", &slot.audit_dir().display().to_string());
    let hash = content_hash([config.as_bytes(), policy.as_bytes()]);
    Ok((config, format!("{} {hash}\n", image.name)))
}

impl KindCluster {
    fn new(slot: KindSlot, engine: Engine) -> Result<KindCluster> {
        let (kubeconfig, audit_log) = (slot.kubeconfig(), slot.audit_dir().join("audit.log"));
        Ok(KindCluster { slot, kubeconfig, audit_log, engine, kubectl: tools::kubectl()?, kind: tools::kind()? })
    }

    /// Loads an image from the Docker engine onto every node.
    pub fn load_image(&self, image: &str) -> Result<()> {
        step("kind", &format!("loading {image} onto the nodes"), || {
            self.kind("loading an image")
                .args(["load", "docker-image", "--name", self.slot.name(), image])
                .limit(LOAD_LIMIT_SECONDS)
                .run()
        })
    }

    /// Loads an image archive onto every node.
    pub fn load_archive(&self, archive: &Path) -> Result<()> {
        step("kind", &format!("loading {} onto the nodes", archive.display()), || {
            let load =
                self.kind("loading an image archive").args(["load", "image-archive", "--name", self.slot.name()]);
            load.arg(archive).limit(LOAD_LIMIT_SECONDS).run()
        })
    }

    /// A kubectl command for this cluster.
    pub fn kubectl(&self, purpose: impl Into<String>) -> Run {
        Run::new(&self.kubectl, purpose).env("KUBECONFIG", &self.kubeconfig)
    }

    /// A docker command for the engine that runs the nodes. Tests inject node faults with `pause` and `exec`.
    pub fn docker(&self, purpose: impl Into<String>) -> Run {
        self.engine.docker(purpose)
    }

    /// Returns the `DOCKER_HOST` of the engine that runs the nodes, or `None` if that is the environment's default
    /// engine.
    pub fn docker_host(&self) -> Option<&str> {
        self.engine.host()
    }

    fn kind(&self, purpose: impl Into<String>) -> Run {
        // Set KUBECONFIG, so that kind never modifies the user's own kubeconfig.
        self.engine.environment(Run::new(&self.kind, purpose)).env("KUBECONFIG", &self.kubeconfig)
    }

    fn create(&self, image: &NodeImage, config: &str, store: InitialStore<'_>) -> Result<()> {
        fresh_dir(&self.slot.audit_dir())?;
        fresh_dir(&self.slot.store_dir().join("image"))?;
        store.write_image(&self.engine, &self.slot.store_dir().join("image/store.tar"))?;
        write(&self.slot.store_dir().join("unit/store.conf"), IMPORT_STORE)?;
        let policy = self.slot.state_dir().join("audit-policy.yaml");
        // If `down` ran while the engine was stopped, the engine later restarts the old nodes and creates their missing
        // mounts as directories.
        if policy.is_dir() {
            fs::remove_dir(&policy).with_context(|| format!("cannot remove {}", policy.display()))?;
        }
        write(&policy, rig_file("audit-policy.yaml")?)?;
        let config_path = self.slot.config_file();
        write(&config_path, config)?;
        self.engine.weigh_containers()?;
        step("kind", &format!("creating a cluster of three nodes from {}", image.name), || {
            self.kind("kind create cluster")
                // Containers of a failed attempt are kept, so that their logs can be shown.
                .args(["create", "cluster", "--retain", "--image", &image.name, "--config"])
                .arg(&config_path)
                .limit(CREATE_LIMIT_SECONDS)
                .run()
        })?;
        if image.local {
            for node in self.slot.nodes() {
                let make = ["exec", node, "pod-network", &ip_family()?];
                self.docker("creating the pod network").args(make).run()?;
            }
            let apply =
                self.kubectl("configuring CoreDNS").args(["apply", "--server-side", "--force-conflicts", "-f", "-"]);
            apply.input(rig_file("coredns.yaml")?).run()?;
            self.keep_dns()?;
            // Delete the pods instead of restarting them one by one, because the existing pods are about to exit
            // anyway.
            let remove = ["-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-dns", "--force"];
            self.kubectl("restarting CoreDNS").args(remove).run()?;
        } else {
            node_image::busybox(&self.engine)?;
            self.load_image(BUSYBOX)?;
            self.keep_dns()?;
        }
        step("kind", "waiting for the nodes to be ready", || {
            wait_for("three ready nodes", READY_LIMIT, || self.nodes_ready())
        })?;
        step("kind", "checking volumes, DNS, Services and traffic between nodes", || self.check())
    }

    fn delete(&self) -> Result<()> {
        let nodes = self.kind("listing clusters").args(["get", "clusters", "-q"]).output()?;
        if !nodes.lines().any(|line| line == self.slot.name()) {
            return Ok(());
        }
        ensure!(
            self.slot.config_file().exists(),
            "a kind cluster named {0} exists, but was not created with the cache {1}; if it is no longer needed, remove it with \
             `{2}{3} delete cluster --name {0}`",
            self.slot.name(),
            cache_dir().display(),
            self.engine.host().map(|host| format!("DOCKER_HOST={host} ")).unwrap_or_default(),
            self.kind.display()
        );
        step("kind", "deleting the cluster", || {
            // Unpause the nodes first, because a node that a test has paused cannot be removed.
            for node in self.slot.nodes() {
                self.docker("resuming a node").args(["unpause", node]).end()?;
            }
            self.kind("kind delete cluster")
                .args(["delete", "cluster", "--name", self.slot.name()])
                .limit(DELETE_LIMIT_SECONDS)
                .run()
        })?;
        if self.slot.identity_file().exists() {
            fs::remove_file(self.slot.identity_file()).context("cannot remove the cluster's identity file")?;
        }
        Ok(())
    }

    fn nodes_ready(&self) -> Result<()> {
        ready_nodes(self.slot, &self.kubectl)
    }

    /// Pins DNS to the node that tests never drain or stop, so that a node failure does not also break name resolution.
    fn keep_dns(&self) -> Result<()> {
        let stay = r#"{"spec":{"template":{"spec":{"nodeSelector":{"node-role.kubernetes.io/control-plane":""}}}}}"#;
        let patch = ["-n", "kube-system", "patch", "deployment", "coredns", "--type=merge", "-p", stay];
        self.kubectl("keeping CoreDNS on the control plane").args(patch).run().map(drop)
    }

    /// Runs a smoke test of the operations that the tests rely on; see `e2e/rig/check.yaml`.
    fn check(&self) -> Result<()> {
        let dns = ["-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=120s"];
        self.kubectl("waiting for CoreDNS").args(dns).limit(130).run()?;
        // Remove the objects that an earlier, failed check left behind.
        self.clear_check(true)?;
        let manifest = rig_file("check.yaml")?.replace("@BUSYBOX@", BUSYBOX).replace("@NAME@", self.slot.name());
        self.kubectl("creating the check's pods").args(["apply", "-f", "-"]).input(manifest).run()?;
        let wait =
            ["-n", "quorate-check", "wait", "pod/client", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=150s"];
        self.kubectl("waiting for the smoke test's client to reach its server")
            .args(wait)
            .limit(160)
            .run()
            .inspect_err(|_| {
                for what in [&["get", "pods,pvc,events", "-o", "wide"][..], &["describe", "pods"], &["logs", "client"]]
                {
                    let shown = self.kubectl("showing the check").args(["-n", "quorate-check"]).args(what).output();
                    eprintln!("--- kubectl {}\n{}", what.join(" "), shown.unwrap_or_else(|error| format!("{error:#}")));
                }
            })?;
        let said =
            self.kubectl("reading the check's answer").args(["-n", "quorate-check", "logs", "client"]).output()?;
        if said.trim() != "written to the volume" {
            bail!("the smoke test's client received {said:?} instead of the contents of the server's volume");
        }
        if !fs::metadata(&self.audit_log).is_ok_and(|meta| meta.len() > 0) {
            bail!("the API server writes no audit log to {}", self.audit_log.display());
        }
        self.clear_check(false)
    }

    fn clear_check(&self, wait: bool) -> Result<()> {
        let delete = ["delete", "namespace", "quorate-check", "--ignore-not-found", "--timeout=90s"];
        let wait = format!("--wait={wait}");
        self.kubectl("removing the check's namespace").args(delete).arg(wait).limit(100).run()
    }

    /// Prints the logs that explain most failures to start the cluster.
    fn show_logs(&self) {
        for node in self.slot.nodes() {
            let log = self.docker("log").args(["logs", "--tail", "15", node]).end();
            if let Ok(log) = log {
                eprintln!("--- log of {node}\n{}{}", log.stdout, log.stderr);
            }
            let units = ["journalctl", "--no-pager", "-n", "25", "-u", "kubelet"];
            if let Ok(log) = self.docker("journal").args(["exec", node]).args(units).end() {
                eprintln!("--- journal of {node}\n{}{}", log.stdout, log.stderr);
            }
        }
        if self.slot.kubeconfig().exists() {
            let pods = self.kubectl("pods").args(["get", "pods", "-A", "-o", "wide", "--request-timeout=5s"]).end();
            if let Ok(pods) = pods {
                eprintln!("--- pods\n{}{}", pods.stdout, pods.stderr);
            }
        }
        eprintln!("--- the kind nodes are kept for inspection; `cargo xtask down` removes them");
    }
}

fn ready_nodes(slot: KindSlot, kubectl: &Path) -> Result<()> {
    let template = r#"{range .items[*]}{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}"#;
    let list = Run::new(kubectl, "asking for the nodes")
        .env("KUBECONFIG", slot.kubeconfig())
        .args(["get", "nodes", &format!("-o=jsonpath={template}"), "--request-timeout=10s"])
        .limit(ANSWER_LIMIT_SECONDS)
        .output()?;
    let ready = list.lines().filter(|line| line.ends_with(" True")).count();
    if ready != slot.nodes().len() {
        bail!("{ready} of {} nodes are ready:\n{list}", slot.nodes().len());
    }
    Ok(())
}

/// Builds the image from the Dockerfile's last stage only, with programs that were compiled outside Docker.
pub fn build_image(programs: &Programs, image: &str) -> Result<()> {
    let engine = Engine::ensure()?;
    step("kind", &format!("building {image}"), || {
        let context = image_context(programs)?;
        let path = root().join("Dockerfile");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut dockerfile = without_compiling(&text)?;
        if !programs.is_static {
            fs::create_dir(context.join("libraries"))?;
            for name in crate::release::IMAGE_PROGRAMS {
                copy_libraries(&programs.dir.join(name), &context.join("libraries"))?;
            }
            dockerfile += "COPY libraries /\n";
        }
        write(&context.join("Dockerfile"), dockerfile)?;
        engine
            .docker(format!("building {image}"))
            .args(["build", "-q", "--build-arg", "PROGRAMS=prebuilt", "-t", image])
            .arg(&context)
            .limit(LOAD_LIMIT_SECONDS)
            .run()?;
        if engine.is_own() {
            // Prune untagged images, because the image that previously had this tag is now untagged.
            engine.docker("removing nameless images").args(["image", "prune", "-f"]).run()?;
        }
        fs::remove_dir_all(&context).with_context(|| format!("cannot remove {}", context.display()))
    })
}

/// Returns the Dockerfile without its stages `compiled` and `kubeadm`. Docker's legacy builder runs every stage, even
/// an unused one, and the `compiled` stage needs a base image. The notices are omitted too, because the image is not
/// distributed.
fn without_compiling(dockerfile: &str) -> Result<String> {
    let mut kept = String::new();
    let mut dropping = false;
    let mut dropped = false;
    for line in dockerfile.split_inclusive('\n') {
        if line.starts_with("FROM ") {
            dropping = [" AS compiled", " AS kubeadm"].iter().any(|stage| line.trim_end().ends_with(stage));
            dropped |= dropping;
        }
        if !dropping && !line.starts_with("COPY THIRD-PARTY-") {
            kept.push_str(line);
        }
    }
    if !dropped {
        bail!("the Dockerfile has no stage `compiled` to remove");
    }
    Ok(kept)
}

/// Builds the image of the end-to-end test driver, which runs inside the cluster, together with the tools that it
/// calls.
pub fn build_driver_image(driver: &Path, tools: &[PathBuf], image: &str) -> Result<()> {
    let engine = Engine::ensure()?;
    step("kind", &format!("building {image}"), || {
        let tree = cache_dir().join("build/driver");
        fresh_dir(&tree)?;
        copy_stripped(driver, &tree.join("quorate-e2e"))?;
        copy_libraries(driver, &tree)?;
        for tool in tools {
            copy(tool, &tree.join(tool.file_name().context("the tool's path has no file name")?))?;
            copy_libraries(tool, &tree)?;
        }
        let changes = ["ENV PATH=/", "USER 65532:65532", r#"ENTRYPOINT ["/quorate-e2e"]"#].map(str::to_owned);
        engine.import(image, &tree, &changes)?;
        fs::remove_dir_all(&tree).with_context(|| format!("cannot remove {}", tree.display()))
    })
}

/// Copies a program without its symbols, which make up half of an unoptimized program. This matters because every image
/// is copied to three nodes.
fn copy_stripped(program: &Path, to: &Path) -> Result<()> {
    Run::new("strip", format!("stripping {}", program.display())).arg("-o").arg(to).arg(program).run()
}

/// Prepares a build context with the files that the Dockerfile's `prebuilt` stage copies.
fn image_context(programs: &Programs) -> Result<PathBuf> {
    let context = cache_dir().join("build/image");
    fresh_dir(&context)?;
    for name in crate::release::IMAGE_PROGRAMS {
        copy_stripped(&programs.dir.join(name), &context.join(name))?;
    }
    for name in crate::release::CTL_LINKS {
        fs::hard_link(context.join(crate::release::CTL), context.join(name))?;
    }
    copy(&root().join("LICENSE"), &context.join("LICENSE"))?;
    let certificates = Path::new("/etc/ssl/certs/ca-certificates.crt");
    copy(certificates, &context.join("ca-certificates.crt")).context("is the package ca-certificates installed?")?;
    Ok(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_of_prebuilt_programs_needs_no_base_image() {
        let text = fs::read_to_string(root().join("Dockerfile")).unwrap();
        let kept = without_compiling(&text).unwrap();
        let bases: Vec<&str> = kept.lines().filter_map(|line| line.strip_prefix("FROM ")).collect();
        assert_eq!(bases, ["scratch AS prebuilt", "${PROGRAMS} AS programs", "scratch"]);
        assert!(kept.starts_with('#') && kept.contains("ARG PROGRAMS="));
        assert!(without_compiling("FROM scratch\n").is_err());
    }

    #[test]
    fn the_kind_configuration_has_no_unfilled_placeholder() {
        for local in [true, false] {
            let image = NodeImage { name: "n".to_owned(), local };
            let (config, _) = configuration(KindSlot::Test, &image, InitialStore::Etcd).unwrap();
            let open = config.lines().find(|line| !line.trim_start().starts_with('#') && line.contains('@'));
            assert_eq!(open, None);
            assert_eq!(config.contains("cgroupDriver: cgroupfs"), local);
        }
    }
}
