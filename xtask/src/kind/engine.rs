//! Finds a running Docker engine for kind, or starts a private one.
//!
//! The private engine keeps its data in the cache and its socket under `/run`, so it does not interfere with a system
//! installation. This module is independent of Kubernetes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::firewall;
use crate::cmd::{cache_dir, quoted, root};
use crate::tools::host::require_consent;
use crate::tools::run::{Run, last_lines, step, wait_for};
use crate::tools::{apt, as_root, is_root};

/// Directory of the private engine's socket and PID file. It is outside the cache because socket paths are limited to
/// 107 bytes.
const RUNTIME_DIR: &str = "/run/quorate";
/// The bit number of CAP_SYS_RESOURCE in a capability set; see capabilities(7).
const CAP_SYS_RESOURCE: u32 = 24;
/// The timeout for the Docker daemon's response, which is immediate unless the machine is busy.
const ANSWER_LIMIT_SECONDS: u64 = 5;
/// The time limit for starting the engine. Startup takes about two seconds, or longer if an interrupted run left
/// containers behind.
const START_LIMIT: Duration = Duration::from_secs(60);
/// The time limit for stopping the engine, which gives each container ten seconds to stop.
const STOP_LIMIT: Duration = Duration::from_secs(40);

/// The CPU shares of all containers together under cgroup v1. By default, they have the weight of a single process, so
/// busy processes beside them would starve the members and cause elections.
pub(super) const CONTAINER_SHARES: &str = "/sys/fs/cgroup/cpu/docker/cpu.shares";
const RAISED_SHARES: &str = "16384";

/// What the user agrees to before the private engine starts.
pub const START_ENGINE: &str =
    "install Docker if it is missing, and run a private Docker engine, which changes firewall rules until it stops";

/// A running Docker engine.
#[derive(Debug, Clone)]
pub struct Engine {
    /// The engine's address, or `None` for the environment's engine (`DOCKER_HOST`, the current context or the default
    /// socket).
    host: Option<String>,
}

impl Engine {
    /// Returns the private engine if it is running, or else the system's engine if it responds.
    pub fn answering() -> Option<Engine> {
        let own = Engine { host: Some(format!("unix://{}", socket().display())) };
        let system = Engine { host: None };
        [socket().exists().then_some(own), Some(system)].into_iter().flatten().find(Engine::answers)
    }

    /// Like `answering`, but first restarts a private engine that stopped without `down`, for example in a reboot. The
    /// nodes are still in its data directory, and only the engine can remove them.
    pub fn answering_or_restarted() -> Option<Engine> {
        if log_file().exists()
            && own_pid().is_none()
            && let Err(error) = step("kind", "restarting the private Docker engine", start)
        {
            eprintln!("[kind] the nodes may remain in {}: {error:#}", data_dir().display());
        }
        Engine::answering()
    }

    /// Returns a running engine, starting a private one if necessary.
    pub fn ensure() -> Result<Engine> {
        let _lock = crate::tools::lock("engine")?;
        if let Some(engine) = Engine::answering() {
            return Ok(engine);
        }
        if own_pid().is_some() {
            return wait_for("our own dockerd, which runs, to answer", START_LIMIT, || {
                Engine::answering().context("no answer to `docker version`")
            });
        }
        refuse_other_engine()?;
        require_consent(START_ENGINE)?;
        apt(&[("dockerd", "docker.io"), ("iptables", "iptables"), ("jq", "jq"), ("ip", "iproute2")])?;
        // Debian 13 packages the client separately. On Debian 12 and Ubuntu, `docker.io` has already provided it.
        apt(&[("docker", "docker-cli")])?;
        // With systemd, installing the package also starts the system's engine.
        Engine::answering().map_or_else(|| step("kind", "starting a private Docker engine", start), Ok)
    }

    pub fn is_own(&self) -> bool {
        self.host.is_some()
    }

    /// Raises the CPU shares of the private engine's containers. Call it before they are created, because a control
    /// plane with the default shares does not start beside other tests.
    pub fn weigh_containers(&self) -> Result<()> {
        let group = Path::new(CONTAINER_SHARES).parent().context("the cgroup has no directory")?;
        if !self.is_own() || !group.with_file_name("cpu.shares").exists() {
            return Ok(());
        }
        as_root("mkdir", "creating the containers' cgroup").arg("-p").arg(group).run()?;
        as_root("tee", "raising the containers' CPU shares").arg(CONTAINER_SHARES).input(RAISED_SHARES).run()
    }

    /// The `DOCKER_HOST` of this engine, or `None` if it is the environment's default.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    fn answers(&self) -> bool {
        let version = self.docker("asking for an engine").args(["version", "--format", "{{.Server.Version}}"]);
        version.limit(ANSWER_LIMIT_SECONDS).end().is_ok_and(|ended| ended.success())
    }

    /// A docker command for this engine.
    pub fn docker(&self, purpose: impl Into<String>) -> Run {
        self.environment(Run::new("docker", purpose))
    }

    /// Configures a command, such as kind, to use this engine.
    pub fn environment(&self, run: Run) -> Run {
        match &self.host {
            Some(host) => run.env("DOCKER_HOST", host),
            None => run,
        }
    }

    pub fn has_image(&self, image: &str) -> bool {
        let inspect = self.docker("looking for an image").args(["image", "inspect", "--format", "{{.Id}}", image]);
        inspect.end().is_ok_and(|ended| ended.success())
    }

    /// Creates an image from a directory tree.
    pub fn import(&self, image: &str, tree: &Path, changes: &[String]) -> Result<()> {
        // If the tree belongs to root, tar runs as root to read its protected files. `docker import` runs as the
        // current user.
        let is_protected = !is_root() && fs::metadata(tree)?.uid() == 0;
        let sudo = if is_protected { "sudo -n " } else { "" };
        let flags: Vec<String> = changes.iter().map(|change| quoted(&format!("--change={change}"))).collect();
        let script = format!(
            "set -o pipefail; {sudo}tar --create --numeric-owner -C {} . | docker import {} - {}",
            quoted(&tree.display().to_string()),
            flags.join(" "),
            quoted(image)
        );
        self.environment(Run::new("bash", format!("making the image {image}"))).args(["-c", &script]).limit(300).run()
    }
}

fn socket() -> PathBuf {
    Path::new(RUNTIME_DIR).join("docker.sock")
}

fn pid_file() -> PathBuf {
    Path::new(RUNTIME_DIR).join("docker.pid")
}

fn data_dir() -> PathBuf {
    cache_dir().join("docker")
}

fn log_file() -> PathBuf {
    cache_dir().join("dockerd.log")
}

/// Whether a Docker daemon other than the private one runs in this network namespace, or in one that this user cannot
/// inspect.
fn has_other_engine() -> bool {
    let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let pids =
        fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.file_name().display().to_string());
    let own = own_pid();
    let mut others = pids.filter(|pid| is_dockerd(pid) && Some(pid) != own.as_ref());
    others.any(|pid| network(&pid).is_none_or(|other| Some(other) == network("self")))
}

/// Two engines would overwrite each other's firewall rules.
fn refuse_other_engine() -> Result<()> {
    ensure!(
        !has_other_engine(),
        "a Docker engine is running, but `docker version` cannot reach it; add this user to the group `docker`, or set DOCKER_HOST"
    );
    Ok(())
}

fn start() -> Result<Engine> {
    refuse_other_engine()?;
    clear_runtime_dir()?;
    as_root("mkdir", format!("making {RUNTIME_DIR}")).args(["-p", RUNTIME_DIR]).run()?;
    firewall::save(Path::new(RUNTIME_DIR))?;
    let group = Run::new("id", "asking for this user's group").arg("-gn").output()?;
    let mut arguments = vec![
        format!("--data-root={}", data_dir().display()),
        format!("--exec-root={RUNTIME_DIR}/exec"),
        format!("--pidfile={}", pid_file().display()),
        format!("--host=unix://{}", socket().display()),
        format!("--group={}", group.trim()),
        // Create no default bridge, because kind creates its own network.
        "--bridge=none".to_owned(),
        "--log-level=warn".to_owned(),
    ];
    if !has_resource_capability()? {
        // Copy the runc wrapper to the cache, because the engine can outlive the checkout that started it.
        let detour = cache_dir().join("bin").join("runc-without-resource-cap");
        fs::create_dir_all(cache_dir().join("bin")).context("cannot create the cache's bin directory")?;
        fs::copy(root().join("e2e/rig/node/bin/runc-without-resource-cap"), &detour)
            .with_context(|| format!("cannot copy to {}", detour.display()))?;
        arguments.push(format!("--add-runtime=fewer={}", detour.display()));
        arguments.push("--default-runtime=fewer".to_owned());
    }
    let log_path = log_file();
    crate::tools::write(&log_path, "")?;
    let log = fs::File::create(&log_path).with_context(|| format!("cannot write {}", log_path.display()))?;
    let mut command = if is_root() { Command::new("dockerd") } else { Command::new("sudo") };
    if !is_root() {
        command.args(["-n", "dockerd"]);
    }
    let mut child = command
        .args(&arguments)
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("cannot share a log file")?)
        .stderr(log)
        // Use a separate process group, so that Ctrl-C stops only xtask. `down` stops the engine.
        .process_group(0)
        .spawn()
        .context("cannot start dockerd")?;
    let engine = Engine { host: Some(format!("unix://{}", socket().display())) };
    wait_for("the private dockerd to respond", START_LIMIT, || {
        if let Some(status) = child.try_wait()? {
            bail!("dockerd ended with {status}");
        }
        if engine.answers() { Ok(()) } else { bail!("no answer at {}", socket().display()) }
    })
    .with_context(|| format!("log of dockerd:\n{}", tail(&log_path)))?;
    firewall::save_started(Path::new(RUNTIME_DIR))?;
    Ok(engine)
}

/// Stops the private engine, if any, and removes its files in `/run` and its network interfaces.
pub fn stop_own() -> Result<()> {
    // An engine that was started with another cache may have clusters that this cache does not know.
    let uses_this_cache = |pid: String| {
        let flag = format!("--data-root={}", data_dir().display());
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.split('\0').any(|word| word == flag))
    };
    if !own_pid().map_or_else(|| log_file().exists(), uses_this_cache) {
        return Ok(());
    }
    if let Some(engine) = Engine::answering().filter(Engine::is_own) {
        // kind does not delete its network. Ignore a failure, because the network does not exist if no cluster was
        // created.
        engine.docker("removing kind's network").args(["network", "rm", "kind"]).end()?;
    }
    own_pid().map_or(Ok(()), |pid| terminate(&pid))?;
    clear_runtime_dir()?;
    if log_file().exists() {
        fs::remove_file(log_file()).with_context(|| format!("cannot remove {}", log_file().display()))?;
    }
    Ok(())
}

fn terminate(pid: &str) -> Result<()> {
    step("kind", "stopping the private Docker engine", || {
        as_root("kill", "stopping dockerd").args(["-TERM", pid]).run()?;
        wait_for("the private dockerd to exit", STOP_LIMIT, || match own_pid() {
            None => Ok(()),
            Some(pid) => bail!("process {pid} still runs"),
        })
        .with_context(|| format!("log of dockerd:\n{}", tail(&log_file())))
    })
}

/// The private engine's PID, if that process is alive and is dockerd.
fn own_pid() -> Option<String> {
    Some(fs::read_to_string(pid_file()).ok()?.trim().to_owned()).filter(|pid| is_dockerd(pid))
}

fn is_dockerd(pid: &str) -> bool {
    // An unreaped zombie does not count as alive.
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| stat.contains(" (dockerd) ") && !stat.contains(") Z "))
}

/// Cleans up after a stopped engine: its files, the mount of its data directory, and the mounts of killed containers.
fn clear_runtime_dir() -> Result<()> {
    if own_pid().is_some() || !Path::new(RUNTIME_DIR).exists() {
        return Ok(());
    }
    let data = data_dir();
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let below: Vec<&str> = mounts
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .filter(|target| Path::new(target).starts_with(RUNTIME_DIR) || Path::new(target).starts_with(&data))
        .collect();
    for mount in below.into_iter().rev() {
        as_root("umount", format!("unmounting {mount}")).args(["-l", mount]).run()?;
    }
    // An engine that has started in the meantime depends on the same rules and settings.
    if !has_other_engine() {
        firewall::restore(Path::new(RUNTIME_DIR))?;
    }
    as_root("rm", format!("removing {RUNTIME_DIR}")).args(["-rf", RUNTIME_DIR]).run()
}

fn has_resource_capability() -> Result<bool> {
    let status = fs::read_to_string("/proc/self/status").context("cannot read /proc/self/status")?;
    bounding_set(&status).map(|set| set >> CAP_SYS_RESOURCE & 1 == 1).context("/proc/self/status names no CapBnd")
}

fn bounding_set(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("CapBnd:"))?;
    u64::from_str_radix(line.trim(), 16).ok()
}

fn tail(path: &Path) -> String {
    last_lines(&fs::read_to_string(path).unwrap_or_default(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_capability_is_detected_in_the_bounding_set() {
        let set = bounding_set("CapEff:\t0\nCapBnd:\t000001fffeffffff\n").unwrap();
        assert_eq!(set >> CAP_SYS_RESOURCE & 1, 0);
        assert_eq!(bounding_set("CapBnd:\t000001ffffffffff\n").unwrap() >> CAP_SYS_RESOURCE & 1, 1);
        assert_eq!(bounding_set("CapEff: 0\n"), None);
    }

    #[test]
    fn shell_quoting_escapes_single_quotes() {
        assert_eq!(quoted("ENV A='b'"), r"'ENV A='\''b'\'''");
    }
}
