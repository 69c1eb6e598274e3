//! A directory of backup files whose names contain a timestamp. Several clusters may write to the same directory.
//! Before a file is restored or removed, its recorded origin (the cluster that it came from) is therefore checked.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use time::OffsetDateTime;

use crate::extension::BackupOrigin;
use crate::file::BackupFile;
use crate::partial::{PIECE_WITHIN, UNFINISHED, reserve};

const PREFIX: &str = "quorate";

/// Returns the file name for a backup taken at `now`. Names with the same prefix sort by time.
pub fn file_name(prefix: &str, now: OffsetDateTime) -> String {
    let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
    let (hour, minute, second) = now.to_hms();
    format!("{prefix}-{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z.db")
}

/// Whether `name` has the format that [`reserve_next`] generates. Files with other names belong to the user.
fn is_generated(name: &str) -> bool {
    name.replace(|c: char| c.is_ascii_digit(), "0") == format!("{PREFIX}-00000000T000000Z.db")
}

/// Returns the generated backup file names among `names`, newest first.
fn newest_first(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<_> = names.filter(|name| is_generated(name)).collect();
    names.sort_unstable_by(|a, b| b.cmp(a));
    names
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let names = newest_first(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()));
    Ok(names.into_iter().map(|name| directory.join(name)).collect())
}

/// Reads the origin of a backup. If the file does not record its origin, only the revision is set.
fn origin_of(path: &Path) -> Result<BackupOrigin> {
    let file = BackupFile::open(path, true)?;
    match &file.extension().origin {
        Some(origin) => Ok(origin.clone()),
        None => Ok(BackupOrigin { revision: file.live_keys()?.revision(), ..BackupOrigin::default() }),
    }
}

/// Whether the backup `newer` could be a later state of the same data as the backup `older`. This can also be true if
/// the cluster was restored between the two backups.
fn may_descend(newer: &BackupOrigin, older: &BackupOrigin) -> bool {
    let is_restored = newer.incarnation > older.incarnation.max(1);
    let is_related = match older.dataset_id {
        0 => is_restored || [0, newer.cluster_id].contains(&older.cluster_id),
        dataset_id => dataset_id == newer.dataset_id,
    };
    is_related && (is_restored || newer.revision >= older.revision)
}

/// Whether both backups have the same cluster ID, incarnation and dataset ID, and `newer` is at the same or a later
/// revision.
fn supersedes(newer: &BackupOrigin, older: &BackupOrigin) -> bool {
    let history = |origin: &BackupOrigin| (origin.cluster_id, origin.incarnation, origin.dataset_id);
    history(newer) == history(older) && newer.revision >= older.revision
}

/// Returns `path` if it is a file, or the newest backup in it if it is a directory.
///
/// # Errors
/// Fails if the directory has no backups, or has backups of unrelated clusters.
pub fn resolve(path: &Path) -> Result<PathBuf> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    let files = list(path)?;
    let Some((newest, others)) = files.split_first() else {
        bail!(
            "{}: the directory has no file named {PREFIX}-TIME.db: specify the path of a backup file",
            path.display()
        );
    };
    let mut newer = (newest, origin_of(newest).with_context(|| newest.display().to_string())?);
    for older in others.iter().filter_map(|other| Some((other, origin_of(other).ok()?))) {
        ensure!(
            may_descend(&newer.1, &older.1),
            "{} and {} are backups of different clusters: specify the path of one backup file",
            newer.0.display(),
            older.0.display()
        );
        newer = older;
    }
    Ok(newest.clone())
}

/// Reserves a file name for a new backup. If another backup has taken the name with the current timestamp, this waits
/// for the next second.
///
/// # Errors
/// Fails if the directory is not writable.
pub async fn reserve_next(directory: &Path) -> Result<PathBuf> {
    loop {
        let path = directory.join(file_name(PREFIX, OffsetDateTime::now_utc()));
        if reserve(&path).with_context(|| format!("cannot create {}", path.display()))? {
            return Ok(path);
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
}

/// Removes the partial files of interrupted backups. A file counts as abandoned once it has been unmodified for twice
/// [`PIECE_WITHIN`], because a running backup either writes within that timeout or fails.
///
/// # Errors
/// Fails if the directory cannot be read or changed.
pub fn remove_unfinished(directory: &Path, mut report: impl FnMut(String)) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_partial = name.strip_suffix(UNFINISHED).is_some_and(is_generated);
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if is_partial && age().is_some_and(|age| age > 2 * PIECE_WITHIN) {
            fs::remove_file(entry.path())?;
            report(format!("{}: removed because the backup was never finished", entry.path().display()));
        }
    }
    Ok(())
}

/// Keeps the newest `keep` backups that have the same cluster ID, incarnation and dataset ID as `saved`, and removes
/// the older ones.
///
/// # Errors
/// Fails if a file cannot be removed. Also fails if a backup holds the same or an earlier revision of this data, but
/// its file name has a later timestamp than that of `saved`.
pub fn prune(directory: &Path, saved: &Path, keep: usize, mut report: impl FnMut(String)) -> Result<()> {
    let (mut newer, mut count) = (origin_of(saved)?, 1);
    if !newer.warnings.is_empty() {
        report("no old backups are removed, because this backup may be incomplete".to_owned());
        return Ok(());
    }
    for path in list(directory)?.into_iter().filter(|path| path != saved) {
        let shown = path.display();
        let Some(origin) = origin_of(&path).ok().filter(|origin| supersedes(&newer, origin)) else {
            report(format!(
                "{shown}: kept, because it is not known to be an earlier backup of this cluster incarnation"
            ));
            continue;
        };
        ensure!(
            path.as_path() < saved,
            "--keep {keep}: nothing was removed, as {shown} is dated later than this backup: check its name and the system clock"
        );
        (newer, count) = (origin, count + 1);
        if count > keep {
            fs::remove_file(&path).with_context(|| format!("--keep {keep}: cannot remove {shown}"))?;
            report(format!("{shown}: removed, as {keep} newer ones are there"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_file_names_sort_by_time_and_other_files_are_ignored() {
        let noon = OffsetDateTime::from_unix_timestamp(1_766_577_600).unwrap();
        assert_eq!(file_name(PREFIX, noon), "quorate-20251224T120000Z.db");
        let names = ["quorate-20251223T120000Z.db", "quorate-old.db", "a.db", "quorate-20251224T120000Z.db"];
        let found = newest_first(names.iter().map(|&name| name.to_owned()));
        assert_eq!(found, ["quorate-20251224T120000Z.db", "quorate-20251223T120000Z.db"]);
    }

    #[test]
    fn backup_of_a_restored_cluster_descends_from_the_source_backup_but_does_not_supersede_it() {
        let origin = |(cluster_id, incarnation, dataset_id, revision)| BackupOrigin {
            cluster_id,
            incarnation,
            dataset_id,
            revision,
            ..BackupOrigin::default()
        };
        for (what, newer, older, expected) in [
            ("later", (1, 1, 7, 20), (1, 1, 7, 10), (true, true)),
            ("recreated with the same flags", (1, 1, 8, 20), (1, 1, 7, 10), (false, false)),
            ("restored", (2, 99, 7, 99), (1, 1, 7, 10), (true, false)),
            ("upgraded from 0.1", (1, 1, 7, 20), (0, 0, 0, 10), (true, false)),
            ("recreated after 0.1", (1, 1, 7, 2), (0, 0, 0, 10), (false, false)),
            ("another cluster held at 0.1", (2, 1, 0, 20), (1, 1, 0, 10), (false, false)),
        ] {
            let (newer, older) = (origin(newer), origin(older));
            assert_eq!((may_descend(&newer, &older), supersedes(&newer, &older)), expected, "{what}");
        }
    }
}
