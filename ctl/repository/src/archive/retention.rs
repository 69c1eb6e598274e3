//! Deletes the expired objects of the archive.

use quorate_archive::{ArchiveListing, ArchiveName, ArchiveObjectKind};

use super::folder::ArchiveFolder;
use crate::error::{RepositoryError, Result};
use crate::store::RefusedDeletions;

impl ArchiveFolder {
    /// Deletes the objects that `expired` represents, and returns the objects that could not be deleted because they
    /// are locked. `expired` comes from a summarized listing, so one name can represent many objects.
    pub async fn delete_expired(&self, expired: &ArchiveListing) -> Result<Vec<(ArchiveName, RepositoryError)>> {
        let mut refused = RefusedDeletions::default();
        // Delete the manifests of the base snapshots first, so that an interruption never leaves a base whose parts or
        // segments are missing.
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
