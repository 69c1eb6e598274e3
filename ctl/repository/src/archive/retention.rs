//! Deletes the expired objects of the archive.

use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind};

use super::folder::ArchiveFolder;
use crate::error::{RepositoryError, Result};
use crate::store::RefusedDeletions;

impl ArchiveFolder {
    /// Deletes the objects that the `expired` names of a summarized listing cover, and returns the objects that are locked.
    pub async fn delete_expired(&self, expired: &ArchiveListing) -> Result<Vec<(ArchiveName, RepositoryError)>> {
        let mut refused = RefusedDeletions::default();
        // Bases are deleted first, so that an interruption leaves no base without its parts or segments.
        let bases = expired.bases().into_iter().map(|base| self.path(base)).collect();
        self.repository.delete_each(bases, &mut refused).await?;
        let locked_bases: Vec<_> = refused.0.iter().filter_map(|(path, _)| ArchiveName::parse(path)).collect();
        let is_expired = |path: &str| {
            ArchiveName::parse(path).is_some_and(|name| match name.kind {
                ArchiveObjectKind::Base => false,
                ArchiveObjectKind::Part(_) if locked_bases.contains(&name.owner()) => false,
                _ => expired.covers(name),
            })
        };
        let last = expired.names.last().map(|name| self.path(*name));
        self.repository.delete_matching(&self.history.log_prefix(), last.as_deref(), is_expired, &mut refused).await?;
        Ok(refused.0.into_iter().filter_map(|(path, error)| Some((ArchiveName::parse(&path)?, error))).collect())
    }
}
