//! Fault injection through system tools: loop-mounted file systems, power cuts and failing system calls.
//!
//! Use this module inside private Linux namespaces, as `cargo xtask chaos` does, so that leftover mounts disappear when
//! the process exits. This module must not depend on how members behave.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

/// Timeout for a system tool.
const TOOL_LIMIT: Duration = Duration::from_secs(60);

/// Runs a tool to completion and returns its standard output.
pub async fn tool<S: AsRef<OsStr>>(program: &str, args: impl IntoIterator<Item = S>) -> Result<String> {
    tool_within(TOOL_LIMIT, program, args).await
}

/// Like [`tool`], with another time limit.
pub async fn tool_within<S: AsRef<OsStr>>(
    limit: Duration,
    program: &str,
    args: impl IntoIterator<Item = S>,
) -> Result<String> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    let shown = format!("{:?}", command.as_std());
    let output = tokio::time::timeout(limit, command.output())
        .await
        .with_context(|| format!("{shown} timed out"))?
        .with_context(|| format!("cannot start {program}: is it installed?"))?;
    if !output.status.success() {
        bail!("{shown}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Like [`tool`], but takes a command line and splits it at whitespace.
pub async fn run(words: &str) -> Result<String> {
    let mut words = words.split_whitespace();
    tool(words.next().context("no program")?, words).await
}

/// A file system in a loop-mounted image file.
#[derive(Debug)]
pub struct Image {
    pub file: PathBuf,
    pub mount: PathBuf,
    is_mounted: bool,
}

impl Image {
    /// Makes an ext4 image and mounts it.
    pub async fn create(dir: &Path, name: &str, size_mib: u64) -> Result<Image> {
        let mut image =
            Image { file: dir.join(format!("{name}.ext4")), mount: dir.join(format!("{name}.mnt")), is_mounted: false };
        std::fs::create_dir_all(&image.mount)?;
        std::fs::File::create(&image.file)?.set_len(size_mib << 20)?;
        // Reserve no blocks for root, so that the disk is full for every user.
        let options = ["-q", "-F", "-m", "0"].map(OsStr::new);
        tool("mkfs.ext4", options.into_iter().chain([image.file.as_os_str()])).await?;
        image.mount().await?;
        Ok(image)
    }

    pub async fn mount(&mut self) -> Result<()> {
        ensure!(!self.is_mounted, "{} is mounted already", self.mount.display());
        tool("mount", [OsStr::new("-o"), OsStr::new("loop"), self.file.as_os_str(), self.mount.as_os_str()]).await?;
        self.is_mounted = true;
        Ok(())
    }

    pub async fn unmount(&mut self) -> Result<()> {
        tool("umount", [self.mount.as_os_str()]).await?;
        self.is_mounted = false;
        Ok(())
    }

    pub fn free_bytes(&self) -> Result<u64> {
        let stat = rustix::fs::statvfs(&self.mount)?;
        Ok(stat.f_bavail * stat.f_frsize)
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if self.is_mounted {
            // After a failure, a process may still use the mount. In that case the mount disappears with the mount
            // namespace.
            let _ = std::process::Command::new("umount").arg("-l").arg(&self.mount).status();
        }
    }
}

/// Simulates simultaneous power loss on the file systems: unflushed data is dropped, and the journal is not written.
///
/// The function uses the `EXT4_IOC_SHUTDOWN` ioctl with `EXT4_GOING_FLAGS_NOLOGFLUSH`. This workspace forbids unsafe
/// code, so the ioctl is called from Perl, which every Debian system has. The script opens all file systems before it
/// shuts down the first one.
pub async fn cut_power(mounts: &[&Path]) -> Result<()> {
    const SCRIPT: &str = r"my @f; my $flags = pack('L', 2); for (@ARGV) { open(my $f, '<', $_) or die qq($_: $!\n); push @f, $f }
        for my $f (@f) { ioctl($f, 0x8004587D, $flags) // die qq(shutdown: $!\n) }";
    let mut args: Vec<&OsStr> = vec![OsStr::new("-e"), OsStr::new(SCRIPT)];
    args.extend(mounts.iter().map(|m| m.as_os_str()));
    tool("perl", args).await.map(drop)
}

/// An `strace` instance that is attached to a process and injects faults into its system calls until it is detached.
#[derive(Debug)]
pub struct Tamper {
    child: Child,
    trace: PathBuf,
}

impl Tamper {
    /// Attaches strace to the process and returns once it is attached. `inject` uses strace's syntax, such as
    /// `fdatasync:error=EIO:when=1`.
    pub async fn attach(pid: u32, calls: &str, inject: &str, trace: PathBuf) -> Result<Tamper> {
        let _ = std::fs::remove_file(&trace);
        let mut command = Command::new("strace");
        command.args(["-f", "-ttt", "-e", &format!("trace={calls}"), "-e", &format!("inject={inject}"), "-o"]);
        command.arg(&trace).args(["-p", &pid.to_string()]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start strace: is it installed?")?;
        let mut stderr = child.stderr.take().context("the stderr of strace is not piped")?;
        let mut said = String::new();
        let mut buffer = [0; 256];
        let attached = async {
            while !said.contains("attached") {
                let count = stderr.read(&mut buffer).await?;
                ensure!(count > 0, "strace could not attach: {said}");
                said += &String::from_utf8_lossy(&buffer[..count]);
            }
            Ok(())
        };
        tokio::time::timeout(TOOL_LIMIT, attached).await.context("strace did not attach in time")??;
        // Keep draining stderr, so that strace never blocks on a full pipe.
        tokio::spawn(async move { while stderr.read(&mut buffer).await.is_ok_and(|n| n > 0) {} });
        Ok(Tamper { child, trace })
    }

    pub fn lines(&self) -> Vec<String> {
        std::fs::read_to_string(&self.trace).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Detaches strace and returns the trace.
    pub async fn detach(mut self) -> Result<Vec<String>> {
        if let Some(pid) = self.child.id().and_then(|id| rustix::process::Pid::from_raw(i32::try_from(id).ok()?)) {
            rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        }
        tokio::time::timeout(TOOL_LIMIT, self.child.wait()).await.context("strace did not detach in time")??;
        Ok(self.lines())
    }
}
