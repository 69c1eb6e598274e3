//! Restores a backup into a running cluster: uploads it in parts, then installs it with one log entry.

mod replay;
mod retry;

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use quorate_backup::{BackupError, BackupFile, Living, lease_warning};
use quorate_client::Connection;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, RangeResponse};
use quorate_proto::mvccpb;
use quorate_proto::quorate::v1::register_client::RegisterClient;
use quorate_proto::quorate::v1::restore_client::RestoreClient;
use quorate_proto::quorate::v1::{InstallRequest, ReadRegisterRequest, StageRequest, WriteRegisterRequest};
use quorate_state::auth::AuthImage;
use tokio::time::{Duration, Instant};
use tonic::{Code, Response};

use retry::{UNDER_WAY, patiently};

/// Well below the default request limit. A larger key and value is sent alone.
const PART_BYTES: usize = 256 << 10;
const LEASES_PER_PART: usize = 10_000;
const SETTINGS_PER_PART: usize = 32;
/// Each uploaded part renews the upload's lease, so this only bounds how long an abandoned upload takes space.
const UPLOAD_TTL_SECONDS: i64 = 120;
const REGISTERS_PER_RENEWAL: usize = 256;
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    pub keys: usize,
    /// The revision at which the cluster continues.
    pub revision: i64,
    /// Warnings about data that was not restored or needs attention.
    pub warnings: Vec<String>,
}

/// The flags of every command that restores.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct RestoreOptions {
    /// Continue at least this many revisions above the backup. By default the revision is derived from the time, which
    /// puts it above every revision that clients have seen. 0 turns that off, and is required to restore into etcd
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(..=1 << 60))]
    pub bump_revision: Option<u64>,
    /// Restore into a cluster that has data. Keys and registers that are in the backup are replaced; others remain
    #[arg(long)]
    pub overwrite: bool,
}

/// `progress` periodically receives the number of keys sent and the total.
///
/// # Errors
/// The cluster has data and `overwrite` is not set, the file is damaged, or the cluster refuses or fails for a minute.
pub async fn restore(
    channel: impl Into<Connection>,
    file: &BackupFile,
    options: RestoreOptions,
    mut progress: impl FnMut(usize, usize),
) -> Result<Restored> {
    let channel = channel.into();
    let living = file.living()?;
    ensure!(!living.is_empty() || !file.auth().is_empty(), "there is no key in the file: nothing was restored");
    if !options.overwrite {
        refuse_keys(&channel).await?;
    }
    let (keys, mut sent, mut reported) = (living.key_count(), 0, Instant::now());
    let mut count_sent = |count: usize| {
        sent += count;
        if reported.elapsed() >= PROGRESS_EVERY {
            reported = Instant::now();
            progress(sent, keys);
        }
    };
    let (leases, grant) = (LeaseClient::new(channel.clone()), LeaseGrantRequest { id: 0, ttl: UPLOAD_TTL_SECONDS });
    let lease = patiently(async || leases.clone().lease_grant(grant).await).await?.id;
    let installed = Upload { channel: channel.clone(), lease, file, options }.run(&living, &mut count_sent).await;
    // If this fails, the lease expires.
    let _ = tokio::time::timeout(PROGRESS_EVERY, leases.clone().lease_revoke(LeaseRevokeRequest { id: lease })).await;
    let mut warnings = file.warnings();
    let revision = match installed? {
        Some((revision, more)) => {
            warnings.extend(more.into_iter().chain(lease_warning(file.leases().len())));
            revision
        }
        None => {
            warnings.extend(leave_users_behind(file.auth())?);
            warnings.push(replay::WARNING.to_owned());
            replay::replay(&channel, &living, options, count_sent).await?
        }
    };
    if file.auth().is_enabled {
        warnings.push(
            "authentication is enabled, and the backup's users have access: delete any that should not".to_owned(),
        );
    }
    Ok(Restored { keys, revision, warnings })
}

/// Returns the warning for a target that cannot take the users of a backup.
///
/// # Errors
/// The backup has authentication enabled, so its keys would lose their protection.
fn leave_users_behind(image: &AuthImage) -> Result<Option<String>> {
    ensure!(
        !image.is_enabled,
        "the backup has authentication enabled, but the target cannot restore users because it is etcd or below cluster \
         version 0.3, so nothing was restored: upgrade the target, or use `etcdutl snapshot restore` for etcd"
    );
    let (users, roles) = (image.users.len(), image.roles.len());
    Ok((!image.is_empty())
        .then(|| format!("{users} users and {roles} roles were not restored: that needs cluster version 0.3")))
}

async fn count_keys(channel: &Connection) -> Result<RangeResponse> {
    let every = Bytes::from_static(&[0]);
    let all = RangeRequest { key: every.clone(), range_end: every, count_only: true, ..Default::default() };
    patiently(async || KvClient::new(channel.clone()).range(all.clone()).await).await
}

async fn refuse_keys(channel: &Connection) -> Result<()> {
    let count = count_keys(channel).await?.count;
    ensure!(
        count == 0,
        "the cluster has {count} keys already: restore into a new cluster, or use --overwrite to replace the keys that are in the backup"
    );
    Ok(())
}

struct Upload<'a> {
    channel: Connection,
    lease: i64,
    file: &'a BackupFile,
    options: RestoreOptions,
}

impl Upload<'_> {
    /// Returns the new revision and the cluster's warnings, or `None` if the cluster cannot install a backup.
    async fn run(&self, living: &Living<'_>, sent: &mut impl FnMut(usize)) -> Result<Option<(i64, Vec<String>)>> {
        if !self.open().await? {
            return Ok(None);
        }
        let client = &RestoreClient::new(self.channel.clone());
        let mut staged = stream::iter((1..).zip(metadata_parts(self.file).map(Ok).chain(key_parts(living))))
            .map(|(number, part)| async move {
                let request = StageRequest { upload: self.lease, number, ..part? };
                let mut response = patiently(async || client.clone().stage(request.clone()).await).await?;
                if !request.auth.is_empty() && !response.accepts_auth {
                    response.warnings.extend(leave_users_behind(self.file.auth())?);
                }
                anyhow::Ok((request.keys.len(), response.warnings))
            })
            .buffer_unordered(UNDER_WAY);
        let (mut parts, mut warnings) = (1, Vec::new());
        while let Some((keys, more)) = staged.try_next().await.context("the upload failed; nothing was restored")? {
            parts += 1;
            warnings.extend(more);
            sent(keys);
        }
        let source = living.source();
        let request = InstallRequest {
            upload: self.lease,
            parts,
            keys: living.key_count() as u64,
            revision: source.revision,
            incarnation: source.incarnation,
            dataset_id: source.dataset_id,
            bump_revision: self.options.bump_revision,
            overwrite: self.options.overwrite,
            dry_run: false,
        };
        let registers = &self.file.extension().registers;
        if !registers.is_empty() {
            // Registers are outside the log. They are written first, so that they are in place once the keys appear.
            patiently(async || client.clone().install(InstallRequest { dry_run: true, ..request }).await).await?;
            self.restore_registers(registers).await?;
        }
        let installed = patiently(async || client.clone().install(request).await).await?;
        Ok(Some((installed.revision, warnings)))
    }

    /// Stages the empty part 0, which also renews the upload. False if the cluster does not support uploads.
    async fn open(&self) -> Result<bool> {
        let request = StageRequest { upload: self.lease, ..StageRequest::default() };
        patiently(async || match RestoreClient::new(self.channel.clone()).stage(request.clone()).await {
            Err(refused) if refused.code() == Code::Unimplemented => Ok(Response::new(false)),
            other => other.map(|_| Response::new(true)),
        })
        .await
    }

    async fn restore_registers(&self, registers: &BTreeMap<Bytes, Bytes>) -> Result<()> {
        let client = &RegisterClient::new(self.channel.clone());
        let registers: Vec<_> = registers.iter().collect();
        let check = async |(key, value): &(&Bytes, &Bytes)| {
            let read = async || client.clone().read(ReadRegisterRequest { key: (*key).clone() }).await;
            let held = patiently(read).await?.value;
            if !held.is_empty() && held != **value {
                let key = String::from_utf8_lossy(key);
                bail!("the register {key:?} has another value already: use --overwrite to replace it");
            }
            Ok(())
        };
        let write = async |(key, value): &(&Bytes, &Bytes)| {
            let request = WriteRegisterRequest { key: (*key).clone(), value: (*value).clone() };
            let written = patiently(async || client.clone().write(request.clone()).await).await;
            written.map(drop).context("no keys and only some registers were restored: run the restore again")
        };
        for batch in registers.chunks(REGISTERS_PER_RENEWAL).filter(|_| !self.options.overwrite) {
            stream::iter(batch).map(&check).buffer_unordered(UNDER_WAY).try_collect::<()>().await?;
            self.open().await?;
        }
        for batch in registers.chunks(REGISTERS_PER_RENEWAL) {
            stream::iter(batch).map(&write).buffer_unordered(UNDER_WAY).try_collect::<()>().await?;
            self.open().await?;
        }
        Ok(())
    }
}

fn metadata_parts(file: &BackupFile) -> impl Iterator<Item = StageRequest> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let leases: Vec<_> = file.leases().clone().into_iter().collect();
    let settings: Vec<_> = file.extension().settings.iter().map(|(name, value)| (text(name), text(value))).collect();
    let transactions = &file.extension().transactions;
    let mut parts = Vec::new();
    for chunk in leases.chunks(LEASES_PER_PART) {
        parts.push(StageRequest { leases: chunk.iter().copied().collect(), ..StageRequest::default() });
    }
    for chunk in settings.chunks(SETTINGS_PER_PART) {
        parts.push(StageRequest { settings: chunk.iter().cloned().collect(), ..StageRequest::default() });
    }
    for chunk in transactions.chunks(PART_BYTES) {
        parts.push(StageRequest { transactions: transactions.slice_ref(chunk), ..StageRequest::default() });
    }
    for chunk in file.auth().encode().chunks(PART_BYTES) {
        parts.push(StageRequest { auth: Bytes::copy_from_slice(chunk), ..StageRequest::default() });
    }
    parts.into_iter()
}

fn key_parts(living: &Living<'_>) -> impl Iterator<Item = Result<StageRequest, BackupError>> {
    let keys = living.keys().map(|kv| kv.map(|kv| quorate_backup::stored(&kv)));
    let batches = batches(keys, usize::MAX, mvccpb::KeyValue::encoded_len);
    batches.map(|keys| Ok(StageRequest { keys: keys?, ..StageRequest::default() }))
}

/// Groups items into requests of at most `count` items and, unless one item alone is larger, [`PART_BYTES`].
fn batches<T, E>(
    items: impl Iterator<Item = Result<T, E>>,
    count: usize,
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Result<Vec<T>, E>> {
    let mut items = items.peekable();
    std::iter::from_fn(move || {
        Some(items.next()?.map(|first| {
            let (mut bytes, mut batch) = (size(&first), vec![first]);
            while batch.len() < count
                && let Some(Ok(next)) = items.next_if(|next| next.as_ref().is_ok_and(|n| bytes + size(n) <= PART_BYTES))
            {
                bytes += size(&next);
                batch.push(next);
            }
            batch
        }))
    })
}
