//! File systems that can become full or lose power.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::command::tool;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystem {
    Ext4,
    Xfs,
    Btrfs,
    CompressedBtrfs,
}

impl FileSystem {
    /// The program that makes it, with its options, and the options of the mount.
    fn commands(self) -> (&'static str, &'static [&'static str], &'static str) {
        match self {
            // Reserve no blocks for root, so that the disk is full for every user.
            FileSystem::Ext4 => ("mkfs.ext4", &["-q", "-F", "-m", "0"], "loop"),
            FileSystem::Xfs => ("mkfs.xfs", &["-q"], "loop"),
            FileSystem::Btrfs => ("mkfs.btrfs", &["-q"], "loop"),
            FileSystem::CompressedBtrfs => ("mkfs.btrfs", &["-q"], "loop,compress-force=zstd:1"),
        }
    }
}

/// A file system in a loop-mounted image file.
#[derive(Debug)]
pub struct Image {
    pub file: PathBuf,
    pub mount: PathBuf,
    kind: FileSystem,
    is_mounted: bool,
}

impl Image {
    /// Makes an ext4 image and mounts it.
    pub async fn create(dir: &Path, name: &str, size_mib: u64) -> Result<Image> {
        Image::format(dir, name, size_mib, FileSystem::Ext4).await
    }

    pub async fn format(dir: &Path, name: &str, size_mib: u64, kind: FileSystem) -> Result<Image> {
        let mut image = Image {
            file: dir.join(format!("{name}.img")),
            mount: dir.join(format!("{name}.mnt")),
            kind,
            is_mounted: false,
        };
        std::fs::create_dir_all(&image.mount)?;
        std::fs::File::create(&image.file)?.set_len(size_mib << 20)?;
        let (program, options, _) = kind.commands();
        tool(program, options.iter().map(OsStr::new).chain([image.file.as_os_str()])).await?;
        image.mount().await?;
        Ok(image)
    }

    pub async fn mount(&mut self) -> Result<()> {
        ensure!(!self.is_mounted, "{} is mounted already", self.mount.display());
        tool(
            "mount",
            [OsStr::new("-o"), OsStr::new(self.kind.commands().2), self.file.as_os_str(), self.mount.as_os_str()],
        )
        .await?;
        self.is_mounted = true;
        Ok(())
    }

    pub async fn unmount(&mut self) -> Result<()> {
        tool("umount", [self.mount.as_os_str()]).await?;
        self.is_mounted = false;
        Ok(())
    }

    /// Grows a ballast file until `left_bytes` are free. This fails if the space runs out first, as it always does for
    /// zero, but the file keeps what it has allocated.
    pub fn fill(&self, left_bytes: u64) -> impl Future<Output = Result<()>> + use<> {
        let free = rustix::fs::statvfs(&self.mount).map(|stat| stat.f_bavail * stat.f_frsize);
        let ballast = self.mount.join("ballast");
        async move {
            let available = ballast.metadata().map_or(0, |file| file.len()) + free?;
            let bytes = (available + 4096).saturating_sub(left_bytes);
            tool("fallocate", ["-l", &bytes.to_string(), &ballast.to_string_lossy()]).await.map(drop)
        }
    }

    /// Grows the ballast file until the volume is full. It takes steps, because XFS and btrfs allocate nothing of a
    /// range that does not fit.
    pub fn fill_completely(&self) -> impl Future<Output = Result<()>> + use<> {
        const SCRIPT: &str = r#"touch "$0"; sync -f "$0"; for step in 64M 8M 1M 128K 4K; do
            while fallocate -o "$(stat -c %s "$0")" -l $step "$0" 2> /dev/null; do :; done; done"#;
        let ballast = self.mount.join("ballast");
        async move { tool("sh", ["-c", SCRIPT, &ballast.to_string_lossy()]).await.map(drop) }
    }

    /// Frees the space that the ballast file has taken.
    pub fn free(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.mount.join("ballast"))?)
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

/// Runs `body` while a tmpfs is mounted on `dir`.
pub async fn with_tmpfs<T>(dir: &Path, body: impl Future<Output = Result<T>>) -> Result<T> {
    tool("mount", ["-t", "tmpfs", "volume", &dir.to_string_lossy()]).await?;
    let result = body.await;
    tool("umount", ["-l", &dir.to_string_lossy()]).await.and(result)
}

/// Returns a shell script that mounts a tmpfs on `dir`, runs the commands `prepare` there, and executes its arguments.
/// Only that process sees the mount, which needs user namespaces instead of root.
pub fn private_tmpfs_script(dir: &Path, size_mib: u64, prepare: &str) -> String {
    let mount = format!("mount -t tmpfs -o size={size_mib}m volume {0} && (cd {0} && {prepare})", dir.display());
    format!(r#"exec unshare -Urm sh -c '{mount} && exec "$0" "$@"' "$0" "$@""#)
}
