//! Writes a backup under a temporary name, and renames it once it has been read back and checked.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::contents::Contents;
use crate::file::BackupFile;
use crate::records::Backup;

/// A backup fails if it waits longer than this timeout for the next chunk. A partial file that has not been written to
/// for longer than this has therefore been abandoned.
pub const PIECE_WITHIN: Duration = Duration::from_secs(60);
/// The suffix of a backup file that is still being written.
pub(crate) const UNFINISHED: &str = ".part";
const WRITE_BYTES: usize = 1 << 20;
/// The number of bytes written between flushes. Periodic flushes avoid one large flush at the end, which would stall
/// the write-ahead log of a member on the same disk.
const FLUSH_BYTES: usize = 512 << 10;

/// Writes a backup that this process generated to `path`. An existing file is replaced only after the new file is
/// complete.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write(backup: &Backup, path: &Path) -> Result<Contents> {
    let written = PartialFile::create(path).and_then(|mut file| {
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

/// Reserves a name by creating its partial file. Returns false if another backup is using or has used the name.
pub(crate) fn reserve(path: &Path) -> io::Result<bool> {
    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(partial(path)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Ok(_) if path.exists() => fs::remove_file(partial(path)).map(|()| false),
        created => created.map(|_| true),
    }
}

/// Verifies the partial file and renames it to `path`. `written` is the result of writing the file, and holds the
/// source member's key hash if the member sent one. If writing or verification failed, the partial file is removed.
pub fn publish(path: &Path, written: Result<Option<String>>) -> Result<Contents> {
    let unfinished = partial(path);
    let contents = written.and_then(|source_hash| {
        let contents = BackupFile::read_transferred(&unfinished, |file| Contents::of(&file))?;
        ensure!(
            source_hash.is_none_or(|hash| hash == contents.key_hash.to_string()),
            "the keys in the file differ from the member's keys: take the backup from another member"
        );
        let has_keys = |old: BackupFile| old.versions().next().is_some();
        ensure!(
            contents.revision > 1 || !BackupFile::open(path, true).is_ok_and(has_keys),
            "the cluster has never held a key, so its backup will not overwrite a file that has keys: check --endpoints, or choose another file"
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

/// A backup file that is being written under a temporary name. [`publish`] renames it.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    unflushed: usize,
}

impl PartialFile {
    /// Creates the partial file for `path`. Only the file's owner can read the file, because it holds every key and
    /// value.
    pub fn create(path: &Path) -> io::Result<PartialFile> {
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(partial(path))?;
        Ok(PartialFile { file, unflushed: 0 })
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unflushed += bytes.len();
        if self.unflushed >= FLUSH_BYTES {
            self.unflushed = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()
    }
}
