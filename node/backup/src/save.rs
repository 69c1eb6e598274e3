//! Saving a cluster into a file, and saying what is in one.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::Connection;
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use ring::digest::{self, SHA256};
use time::OffsetDateTime;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::extension::BackupOrigin;
use crate::file::{BackupError, BackupFile};
use crate::key_hash::KeyHash;
use crate::records::Backup;

/// A member that is frozen never ends.
pub const PIECE_WITHIN: Duration = Duration::from_secs(60);
/// At the end of a file's name until it is whole.
pub const UNFINISHED: &str = ".part";
const WRITE_BYTES: usize = 1 << 20;
/// One large flush at the end would stall the log of a member on the same disk.
const FLUSH_BYTES: usize = 2 << 20;

/// What a backup has. Clusters whose backups have the same checksum have the same keys and values, whatever their revisions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents {
    pub keys: usize,
    pub revision: i64,
    pub registers: usize,
    pub key_hash: KeyHash,
    /// Whether there is nothing to restore, not even a revision to continue from.
    pub is_empty: bool,
    pub origin: Option<BackupOrigin>,
    checksum: u64,
    versions: u64,
    bytes: u64,
    /// See [`BackupFile::warnings`].
    pub warnings: Vec<String>,
}

impl Contents {
    /// Reads all of a file.
    ///
    /// # Errors
    /// What reading it meets.
    pub fn of(file: &BackupFile) -> Result<Contents, BackupError> {
        let living = file.living()?;
        let (mut checksum, mut key_hash) = (0, KeyHash::default());
        for version in living.keys() {
            let version = version?;
            key_hash = key_hash.with(&version);
            let mut pair = digest::Context::new(&SHA256);
            pair.update(&(version.key.len() as u64).to_le_bytes());
            pair.update(&version.key);
            pair.update(&version.value);
            let begin = pair.finish().as_ref().first_chunk().copied().expect("a digest has 32 bytes");
            // In whatever order they come.
            checksum ^= u64::from_le_bytes(begin);
        }
        let (keys, revision, versions) = (living.key_count(), living.revision(), living.version_count());
        let is_empty = revision == 1 && living.is_empty() && file.auth().is_empty();
        let origin = file.extension().origin.clone();
        Ok(Contents {
            keys,
            revision,
            registers: file.extension().registers.len(),
            key_hash,
            is_empty,
            origin,
            checksum,
            versions,
            bytes: file.size_bytes(),
            warnings: file.warnings(),
        })
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Contents { keys, revision, checksum, versions, bytes, .. } = self;
        write!(
            f,
            "{keys} keys at revision {revision}, checksum {checksum:016x} ({versions} versions, {} kB)",
            bytes / 1_000
        )
    }
}

/// Names ascend with time.
pub fn file_name(begin: &str, now: OffsetDateTime) -> String {
    let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
    let (hour, minute, second) = now.to_hms();
    format!("{begin}-{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z.db")
}

/// Writes all keys into a file, which gets its name once it is whole and was read back. What had that name before stays until then.
///
/// `consistency` is a level as reads have it: `linearizable`, or `eventual` for what the member asked has.
///
/// # Errors
/// The member refuses or ends, or the file cannot be written.
pub async fn save(channel: impl Into<Connection>, path: &Path, consistency: &str) -> Result<Contents> {
    save_with_progress(channel.into(), path, consistency, |_, _| {}).await
}

/// Like [`save`]. `progress` receives the bytes received and the total.
///
/// # Errors
/// See [`save`].
pub async fn save_with_progress(
    channel: Connection,
    path: &Path,
    consistency: &str,
    progress: impl FnMut(u64, u64),
) -> Result<Contents> {
    let (fetched, path) = (fetch(channel, &partial(path), consistency, progress).await, path.to_owned());
    tokio::task::spawn_blocking(move || publish(&path, fetched)).await?
}

/// Like [`save`], for a backup that was made in this process.
///
/// # Errors
/// The file cannot be written.
pub fn write(backup: &Backup, path: &Path) -> Result<Contents> {
    let written = create(&partial(path)).and_then(|mut file| {
        backup.pieces(WRITE_BYTES).try_for_each(|piece| file.append(&piece))?;
        file.finish()
    });
    publish(path, written.map(|()| None).context("it cannot be written"))
}

fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNFINISHED);
    name.into()
}

/// Claims a name by creating its partial file. False if another save has or had it.
pub fn reserve(path: &Path) -> io::Result<bool> {
    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(partial(path)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Ok(_) if path.exists() => fs::remove_file(partial(path)).map(|()| false),
        created => created.map(|_| true),
    }
}

/// Verifies the partial file and renames it, or removes it. `written` has the source's key hash, if it sent one.
fn publish(path: &Path, written: Result<Option<String>>) -> Result<Contents> {
    let unfinished = partial(path);
    let contents = written.and_then(|source_hash| {
let contents = Contents::of(&BackupFile::open(&unfinished, false)?)?;
ensure!(source_hash.is_none_or(|hash| hash == contents.key_hash.to_string()), "the keys in the file differ from the member's: back up another member");
        let has_keys = |old: BackupFile| old.versions().next().is_some();
        ensure!(
            contents.revision > 1 || !BackupFile::open(path, true).is_ok_and(has_keys),
            "the cluster has never held a key, and the existing file has some: check --endpoints, or choose another file"
        );
        fs::rename(&unfinished, path)?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(directory)?.sync_all()?;
        Ok(contents)
    });
    if contents.is_err() {
        let _ = fs::remove_file(&unfinished);
    }
    contents.with_context(|| path.display().to_string())
}

/// Whoever reads the file reads every key and value, so it is this user's alone.
fn create(path: &Path) -> io::Result<FlushedFile> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    Ok(FlushedFile { file, unflushed: 0 })
}

struct FlushedFile {
    file: File,
    unflushed: usize,
}

impl FlushedFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unflushed += bytes.len();
        if self.unflushed >= FLUSH_BYTES {
            self.unflushed = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn finish(self) -> io::Result<()> {
        self.file.sync_all()
    }
}

async fn fetch(
    channel: Connection,
    path: &Path,
    consistency: &str,
    mut progress: impl FnMut(u64, u64),
) -> Result<Option<String>> {
    let mut file = create(path).context("it cannot be made")?;
    let mut client = MaintenanceClient::new(channel);
    let mut request = Request::new(SnapshotRequest::default());
    let level = consistency.parse().context("--consistency: write linearizable or eventual")?;
    request.metadata_mut().insert("quorate-consistency", level);
    request.metadata_mut().insert(KeyHash::HEADER, MetadataValue::from_static("true"));
    let asked = timeout(PIECE_WITHIN, client.snapshot(request)).await;
    let (headers, mut pieces, _) = asked.context("the member does not answer")?.map_err(SnapshotRefused)?.into_parts();
    let mut next = async || timeout(PIECE_WITHIN, pieces.message()).await.context("the member says nothing any more");
    let mut received = 0;
    while let Some(piece) = next().await?.map_err(SnapshotRefused)? {
        file.append(&piece.blob)?;
        received += piece.blob.len() as u64;
        progress(received, received.saturating_add(piece.remaining_bytes));
    }
    file.finish()?;
    Ok(headers.get(KeyHash::HEADER).map(|hash| String::from_utf8_lossy(hash.as_bytes()).into_owned()))
}

/// The error of a save that the member refused or ended.
#[derive(thiserror::Error, Debug)]
#[error("{}", .0.message())]
pub struct SnapshotRefused(pub Status);
