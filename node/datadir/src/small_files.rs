//! The small files that a start reads. A running member remembers their contents, so it can write a damaged or deleted
//! file again.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_log::{DiskPath, is_shortage, unless_absent};

use crate::durable_file::write_durably;
use crate::layout;

/// Whether a failed read means that the data is damaged, as opposed to a wrong permission or an exhausted limit.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() != ErrorKind::PermissionDenied && !is_shortage(error)
}

/// A file that is always replaced as a whole. Clones share what they remember.
#[derive(Clone, Debug)]
pub struct SmallFile {
    path: DiskPath,
    /// What the file held when it was first read or last written. The lock also orders the writes.
    contents: Arc<Mutex<Option<Vec<u8>>>>,
}

impl SmallFile {
    pub fn at(path: DiskPath) -> SmallFile {
        SmallFile { path, contents: Arc::default() }
    }

    pub fn display(&self) -> std::path::Display<'_> {
        self.path.display()
    }

    fn contents(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the file is missing. A file with an unreadable sector counts as empty, which is a form of
    /// damage that every reader handles.
    pub fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let mut contents = self.contents();
        let found = match self.path.read().or_else(|_| self.path.read()) {
            Err(error) if is_damage(&error) => return Ok(self.path.is_present()?.then(Vec::new)),
            read => unless_absent(read)?,
        };
        if contents.is_none() {
            contents.clone_from(&found);
        }
        Ok(found)
    }

    /// Replaces the file atomically and durably.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let mut contents = self.contents();
        write_durably(&self.path, bytes)?;
        *contents = Some(bytes.to_vec());
        Ok(())
    }

    /// Writes the file again if two readings from the device differ from what it should hold. Returns whether they did.
    pub(crate) fn repair(&self) -> io::Result<bool> {
        let contents = self.contents();
        let Some(wanted) = &*contents else { return Ok(false) };
        if (0..2).any(|_| self.path.read().is_ok_and(|found| found == *wanted)) {
            return Ok(false);
        }
        write_durably(&self.path, wanted).map(|()| true)
    }
}

#[derive(Clone, Debug)]
pub struct SmallFiles {
    pub peers: SmallFile,
    pub starts: SmallFile,
    pub promise: SmallFile,
    pub activated: SmallFile,
    pub cluster_version: SmallFile,
    pub has_registers: SmallFile,
    pub restore_agreement: SmallFile,
}

impl SmallFiles {
    pub fn of(data_dir: &DiskPath) -> SmallFiles {
        let file = |name| SmallFile::at(data_dir.join(name));
        SmallFiles {
            peers: file(layout::PEERS),
            starts: file(layout::STARTS),
            promise: file(layout::PROMISE),
            activated: file(layout::ACTIVATED),
            cluster_version: file(layout::CLUSTER_VERSION),
            has_registers: file(layout::HAS_REGISTERS),
            restore_agreement: file(layout::RESTORE_AGREEMENT),
        }
    }

    pub(crate) fn all(&self) -> [&SmallFile; 7] {
        let SmallFiles { peers, starts, promise, activated, cluster_version, has_registers, restore_agreement } = self;
        [peers, starts, promise, activated, cluster_version, has_registers, restore_agreement]
    }
}
