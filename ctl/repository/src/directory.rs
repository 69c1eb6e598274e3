//! Lists a repository in a directory.
//!
//! `object_store` skips entries that it cannot read, which could turn a failing volume into "no backup". It also hides
//! the temporary files of killed writers, and fails on the `lost+found` of a volume's root.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::store::StoredObject;

/// Bounded, because a busy folder or a dangling link adds a name to every listing.
const LISTINGS_MAX: usize = 3;

/// The entries of `folder`, which is empty or ends with a slash. Paths are relative to `root`, which must exist.
pub(crate) fn children(root: &Path, folder: &str) -> io::Result<Vec<(String, Metadata)>> {
    fs::metadata(root)?;
    let mut found = BTreeMap::new();
    // One pass can miss both an object that is deleted meanwhile and its successor, so repeat until a pass adds nothing.
    for _ in 0..LISTINGS_MAX {
        let mut is_stable = true;
        for entry in if_present(fs::read_dir(root.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let path = format!("{folder}{}", entry.file_name().to_string_lossy());
            if entry.file_name() != "lost+found" && !found.contains_key(&path) {
                is_stable = false;
                found.extend(if_present(fs::metadata(entry.path()))?.map(|metadata| (path, metadata)));
            }
        }
        if is_stable {
            break;
        }
    }
    Ok(found.into_iter().collect())
}

pub(crate) fn walk(root: &Path, folder: &str) -> io::Result<Vec<StoredObject>> {
    let mut objects = Vec::new();
    for (path, metadata) in children(root, folder)? {
        if metadata.is_dir() {
            objects.extend(walk(root, &format!("{path}/"))?);
        } else {
            let modified = metadata.modified()?.try_into().map_err(io::Error::other)?;
            objects.push(StoredObject { path, size: metadata.len(), modified });
        }
    }
    Ok(objects)
}

pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
