//! The file written by `undo --changes-file`, which lets an undo continue after the cluster has compacted the revisions
//! to undo.
//!
//! The file has two lines. The first has a change query for each selected range of keys, and the second is a single
//! page with all changes that match the queries.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_state::KeyRange;
use quorate_undo::{ChangeReader, decode_line, encode_line};

use crate::usage::UsageError;

/// The first line of the file for the changes from `first_revision` on.
pub(super) fn heading(reader: &ChangeReader<'_>, first_revision: i64) -> String {
    // Omit the dataset ID from the backup history's name. The first backup assigns that ID, so it can change between
    // two attempts of the undo.
    let history = format!("{:x}-{}", reader.history.cluster_id, reader.history.incarnation);
    let query = |KeyRange { key, range_end }| {
        encode_line(&ChangeQuery { history: history.clone(), key, range_end, first_revision, ..ChangeQuery::default() })
    };
    reader.live.keys.ranges().iter().cloned().map(query).collect::<Vec<_>>().join(" ")
}

/// Returns `None` if the file does not exist, and fails if it was written with another heading.
pub(super) fn load(path: &Path, heading: &str) -> Result<Option<ChangePage>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("--changes-file {}", path.display()))?,
    };
    // The final newline shows that the file is complete.
    let lines = text.strip_suffix('\n').and_then(|text| text.split_once('\n'));
    let page = lines.filter(|(saved, _)| *saved == heading).and_then(|(_, page)| decode_line(page).ok());
    let message = format!(
        "--changes-file {} is damaged, or is not for this cluster, these keys and this revision: name a new file",
        path.display()
    );
    page.map(Some).ok_or_else(|| UsageError::new(message).into())
}

/// Writes the changes file. The file appears at `path` only when it is complete and durable. It contains the keys'
/// values, so only its owner may read it.
pub(super) fn store(path: &Path, heading: &str, page: &ChangePage) -> Result<()> {
    let write = || {
        let path = std::path::absolute(path)?;
        let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(format!("{heading}\n{}\n", encode_line(page)).as_bytes())?;
        file.sync_all()?;
        fs::rename(partial, &path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    write().with_context(|| format!("--changes-file {}", path.display()))
}
