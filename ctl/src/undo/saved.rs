//! The file written by `undo --changes-file`, which lets an undo continue after the cluster has compacted the revisions to undo.
//!
//! The file has two lines. The first is the change query, and the second is a single page with all changes that match the query.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_undo::{decode_line, encode_line};

use crate::usage::UsageError;

/// Returns `None` if the file does not exist, and fails if it was written for another query.
pub(super) fn load(path: &Path, query: &ChangeQuery) -> Result<Option<ChangePage>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("--changes-file {}", path.display()))?,
    };
    // The final newline shows that the file is complete.
    let lines = text.strip_suffix('\n').and_then(|text| text.split_once('\n'));
    let page = lines.filter(|(saved, _)| *saved == encode_line(query)).and_then(|(_, page)| decode_line(page).ok());
    let message = format!(
        "--changes-file {} is damaged, or is not for this cluster, these keys and this revision: name a new file",
        path.display()
    );
    page.map(Some).ok_or_else(|| UsageError::new(message).into())
}

/// Writes the changes file. The file appears at `path` only when it is complete and durable. It contains the keys' values, so only its
/// owner may read it.
pub(super) fn store(path: &Path, query: &ChangeQuery, page: &ChangePage) -> Result<()> {
    let write = || {
        let path = std::path::absolute(path)?;
        let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(format!("{}\n{}\n", encode_line(query), encode_line(page)).as_bytes())?;
        file.sync_all()?;
        fs::rename(partial, &path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    write().with_context(|| format!("--changes-file {}", path.display()))
}
