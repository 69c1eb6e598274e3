//! Fills members' disks and checks the result. A follower with a full disk waits for space while the other members
//! continue. A leader with a full disk either rejects writes that add data or transfers leadership. A member that exits
//! must log the reason. Reads must continue, and the cluster must recover once space is freed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_testbed::faults::volume::Image;

use crate::chaos::{Campaign, ClassResult, Setting};
use crate::diagnosis::oracle::KnownFault;
use crate::members::Members;
use crate::poll;

const ROUNDS: u32 = 2;
/// Size of each disk image, which is enough for a whole run. A ballast file takes up the free space when the disk
/// should be full.
const IMAGE_MIB: u64 = 2048;
/// The space that the ballast file leaves free.
const LEFT_BYTES: u64 = 3 << 20;
const BALLAST_LIMIT: Duration = Duration::from_secs(10);
/// The size of the values that clients write while the disk fills. It is large enough to fill a log segment in seconds.
const VALUE_BYTES: usize = 256 << 10;
/// The timeout for a full disk to affect a member. The log must first use up its two preallocated segments.
const FILL_LIMIT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);
/// After the first member exits, how long to wait for other members to exit too.
const LAST_ENDS: Duration = Duration::from_secs(2);
/// The number of reads that must succeed while a disk is full. If only one member's disk is full, `WRITES` writes must
/// succeed as well.
const READS: u64 = 50;
const WRITES: u64 = 50;
const READ_LIMIT: Duration = Duration::from_secs(10);

/// The log messages of a member that has paused, and of one whose log write is waiting for disk space.
const WAITS: [&str; 2] = ["no space for the leader's entries", "a write is waiting for disk space"];

/// The observed effect of a full disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shown {
    Refused,
    Ended,
    /// The member waits for disk space, and the cluster continues without it.
    Waits,
}

pub async fn run(setting: &Setting) -> Result<Vec<ClassResult>> {
    self_test(setting).await.context("self-test of the full disk")?;
    let (mut images, homes) = setting.on_images(IMAGE_MIB).await?;
    let program = setting.program(&["--snapshot-count", "1000"]);
    let members = Members::new(program, homes, &setting.dir)?;
    let mut campaign = Campaign::start(setting, members).await?;
    let body = classes(&mut campaign, setting, &images).await;
    let rows = campaign.finish("full", body).await?;
    for image in &mut images {
        image.unmount().await?;
    }
    Ok(rows)
}

async fn classes(campaign: &mut Campaign, setting: &Setting, images: &[Image]) -> Result<()> {
    let rounds = setting.rounds(ROUNDS);
    for (name, offset) in [("full disk of follower", 1), ("full disk of leader", 0)] {
        campaign
            .class(name, rounds, async |c, _| fill(c, images, &[(c.members.led().await? + offset) % 3]).await)
            .await?;
    }
    campaign.class("full disk of all", rounds, async |c, _| fill(c, images, &[0, 1, 2]).await).await
}

async fn fill(campaign: &mut Campaign, images: &[Image], victims: &[usize]) -> Result<u32> {
    let log_from: Vec<u64> = campaign.members.list.iter().map(|member| member.log_bytes()).collect();
    for victim in victims {
        ballast(&images[*victim]).await?;
    }
    let faults: Vec<_> = victims.iter().copied().map(KnownFault::VolumeFull).collect();
    let diagnosed = campaign.check_status(0, &faults).await;
    campaign.recorder().pad_values(VALUE_BYTES);
    let shown = shows(campaign, victims, &log_from).await;
    let reads = if shown.is_ok() { reads_go_on(campaign, victims).await } else { Ok(()) };
    campaign.recorder().pad_values(0);
    victims.iter().try_for_each(|victim| images[*victim].free())?;
    let shown = shown?;
    reads.and(diagnosed)?;
    eprintln!("      {shown:?}");
    // Other members with a full disk may exit shortly after the first.
    tokio::time::sleep(LAST_ENDS).await;
    for (at, from) in log_from.iter().enumerate() {
        ended_clearly(campaign, at, *from)?;
    }
    campaign.members.start_missing()?;
    Ok(1)
}

/// Returns whether a member has exited. Fails if it exited without logging that its disk is full.
fn ended_clearly(campaign: &mut Campaign, at: usize, log_from: u64) -> Result<bool> {
    let member = &mut campaign.members.list[at];
    let Some(status) = member.try_ended()? else { return Ok(false) };
    let said = member.log_since(log_from);
    let is_clear = said.contains("os error 28") || said.to_lowercase().contains("no space");
    ensure!(is_clear, "{} exited ({status}) without reporting a full disk: {}", member.name, member.log_tail(5));
    Ok(true)
}

/// Waits until a member with a full disk exits or stalls for lack of space, or until a client's write is rejected.
async fn shows(campaign: &mut Campaign, victims: &[usize], log_from: &[u64]) -> Result<Shown> {
    let (started, refused) = (Instant::now(), campaign.recorder().refused());
    while started.elapsed() < FILL_LIMIT {
        if campaign.recorder().refused() > refused {
            return Ok(Shown::Refused);
        }
        for &victim in victims {
            if ended_clearly(campaign, victim, log_from[victim])? {
                return Ok(Shown::Ended);
            }
            let is_alone = victims.len() == 1;
            let log = campaign.members.list[victim].log_since(log_from[victim]);
            if is_alone && WAITS.iter().any(|message| log.contains(message)) {
                writes_go_on(campaign).await?;
                return Ok(Shown::Waits);
            }
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("after {} s on a full disk, no member has exited and no write was rejected", FILL_LIMIT.as_secs())
}

/// Checks that writes continue while one member's disk is full.
async fn writes_go_on(campaign: &mut Campaign) -> Result<()> {
    let (started, before) = (Instant::now(), campaign.recorder().acknowledged());
    while started.elapsed() < READ_LIMIT {
        if campaign.recorder().acknowledged() >= before + WRITES {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    let done = campaign.recorder().acknowledged() - before;
    bail!("only {done} writes acknowledged in {} s while one disk was full", READ_LIMIT.as_secs())
}

/// Checks that reads continue. Skipped if several disks are full and a member has exited.
async fn reads_go_on(campaign: &mut Campaign, victims: &[usize]) -> Result<()> {
    let running = campaign.members.list.iter().filter(|m| m.is_started()).count();
    if victims.len() > 1 && running < 3 {
        return Ok(());
    }
    let (started, before) = (Instant::now(), campaign.recorder().reads());
    while started.elapsed() < READ_LIMIT {
        if campaign.recorder().reads() >= before + READS {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("only {} reads answered in {} s", campaign.recorder().reads() - before, READ_LIMIT.as_secs())
}

/// Allocates a file that nearly fills the disk. Retries, because the members' writes change the free space.
async fn ballast(image: &Image) -> Result<()> {
    poll::until("the disk to be filled", BALLAST_LIMIT, POLL, async || image.fill(LEFT_BYTES).await).await
}

async fn self_test(setting: &Setting) -> Result<()> {
    let mut image = Image::create(&setting.dir, "self-test", 64).await?;
    ballast(&image).await?;
    let result = std::fs::write(image.mount.join("more"), vec![b'x'; usize::try_from(2 * LEFT_BYTES)?]);
    let refused = result.is_err_and(|e| e.kind() == std::io::ErrorKind::StorageFull);
    ensure!(refused, "a write of {} bytes succeeded on the full disk", 2 * LEFT_BYTES);
    image.free()?;
    image.unmount().await?;
    eprintln!("    self-test: a write to the full disk fails with ENOSPC");
    Ok(())
}
