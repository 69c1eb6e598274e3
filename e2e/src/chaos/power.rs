//! Simulates power loss on the whole cluster: all members lose their unflushed data at the same moment.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_testbed::faults::volume::{Image, cut_power};
use quorate_testbed::faults::{SyscallEffect, SyscallFault};
use rustix::process::Signal;

use crate::chaos::{Campaign, ClassResult, Setting, judge};
use crate::members::{Members, Program};

const ROUNDS: u32 = 20;
/// Size of each disk image, which is enough for the log segments, the spare segment and checkpoints.
const IMAGE_MIB: u64 = 640;
/// The maximum time under load before a power cut. It is short so that some data is still unflushed, because the kernel
/// writes dirty pages back within seconds.
const WORK_MS_MAX: u64 = 700;
const SELF_TEST_BYTES: usize = 4096;
/// The maximum number of power cuts in the self-test that disables flushes. The first power cut usually loses data.
/// More may be needed if the kernel has already written everything back.
const LYING_CUTS_MAX: u32 = 5;
const DEAD_LIMIT: Duration = Duration::from_secs(5);

pub async fn run(setting: &Setting) -> Result<Vec<ClassResult>> {
    self_test(&setting.dir).await.context("self-test of the power cut")?;
    lying_disks_lose(setting).await.context("self-test of the power cut")?;
    let (mut campaign, mut images) = start(setting, Vec::new()).await?;
    let mut rng = setting.rng(4);
    let body = campaign
        .class("power cut of all", setting.rounds(ROUNDS), async |c, _| {
            tokio::time::sleep(Duration::from_millis(rng.u64(..WORK_MS_MAX))).await;
            cut(c, &mut images).await
        })
        .await;
    let rows = campaign.finish("power", body).await?;
    for image in &mut images {
        image.unmount().await?;
    }
    Ok(rows)
}

async fn start(setting: &Setting, prefix: Vec<String>) -> Result<(Campaign, Vec<Image>)> {
    let (images, homes) = setting.on_images(IMAGE_MIB).await?;
    // Checkpoint often, so that power cuts also interrupt checkpoints.
    let program = setting.program(&["--snapshot-count", "300", "--snapshot-catchup-entries", "100"]);
    let members = Members::new(Program { prefix, ..program }, homes, &setting.dir)?;
    Ok((Campaign::start(setting, members).await?, images))
}

/// Checks that power cuts lose acknowledged writes if flushes are disabled. Without this self-test, a passing run would
/// not prove that the fault injection and the acknowledgement check work.
async fn lying_disks_lose(setting: &Setting) -> Result<()> {
    let setting = Setting { dir: setting.dir.join("lying"), ..setting.clone() };
    std::fs::create_dir_all(&setting.dir)?;
    let (mut campaign, mut images) = start(&setting, SyscallFault::flushes(SyscallEffect::Skip).wrapper()).await?;
    let mut lost = None;
    for _ in 0..LYING_CUTS_MAX {
        if let Err(error) = cut(&mut campaign, &mut images).await {
            lost = Some(error);
            break;
        }
    }
    // Stop these clients before the next cluster reuses the ports. Otherwise they would write to that cluster, and its
    // recorded history would lack those writes.
    campaign.load.stop().await?;
    campaign.members.end().await;
    for image in &mut images {
        image.unmount().await?;
    }
    let lost = lost.with_context(|| {
        format!("{LYING_CUTS_MAX} power cuts lost no data, although flushes were disabled to provoke data loss")
    })?;
    eprintln!("    self-test: with flushes disabled, the data loss from a power cut is detected: {lost:#}");
    Ok(())
}

async fn cut(campaign: &mut Campaign, images: &mut [Image]) -> Result<u32> {
    let mounts: Vec<&Path> = images.iter().map(|i| i.mount.as_path()).collect();
    cut_power(&mounts).await?;
    // Kill the members that have not already exited on an I/O error. Their writes no longer reach the disk.
    for member in &mut campaign.members.list {
        if member.try_ended()?.is_none() {
            member.signal(Signal::KILL)?;
            member.ended(DEAD_LIMIT).await?;
        }
    }
    for image in images.iter() {
        let written = std::fs::write(image.mount.join("after"), b"x");
        ensure!(written.is_err(), "the file system in {} still accepts writes", image.file.display());
    }
    for image in images.iter_mut() {
        image.unmount().await?;
        image.mount().await?;
    }
    campaign.members.start_all()?;
    campaign.members.ready().await.context("the cluster did not recover")?;
    let leader = campaign.members.list[campaign.members.led().await?].client_url();
    judge::check_acks(campaign.recorder(), &leader).await?;
    Ok(1)
}

/// Writes 4096 bytes with a flush and 4096 without, and checks that only the first part survives a power cut.
async fn self_test(dir: &Path) -> Result<()> {
    let mut image = Image::create(dir, "self-test", 64).await?;
    let path = image.mount.join("probe");
    {
        let mut file = std::fs::File::create(&path)?;
        file.write_all(&[b'a'; SELF_TEST_BYTES])?;
        file.sync_all()?;
        std::fs::File::open(&image.mount)?.sync_all()?;
        file.write_all(&[b'b'; SELF_TEST_BYTES])?;
        cut_power(&[&image.mount]).await?;
    }
    image.unmount().await?;
    image.mount().await?;
    let left = std::fs::read(&path)?;
    image.unmount().await?;
    ensure!(
        left == [b'a'; SELF_TEST_BYTES],
        "the file ({} bytes) differs from the {SELF_TEST_BYTES} bytes flushed before the power cut",
        left.len()
    );
    eprintln!("    self-test: of {} bytes written, the {} flushed are left", 2 * SELF_TEST_BYTES, left.len());
    Ok(())
}
