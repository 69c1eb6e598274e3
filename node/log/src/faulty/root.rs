//! The root directory of a simulated disk as a [`Disk`], for tests of one log or one register file.

use std::io;

use super::FaultyDisk;
use super::state::FaultyState;
use super::tree::ROOT;
use crate::disk::{Disk, FileId};

impl FaultyDisk {
    fn on_file<T>(&self, file: FileId, work: impl FnOnce(&mut FaultyState, u64) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state();
        let inode = state.inode_of(file)?;
        work(&mut state, inode)
    }
}

impl Disk for FaultyDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let mut state = self.state();
        state.begin_read()?;
        Ok(state.tree.entries(ROOT)?.keys().map(ToString::to_string).collect())
    }

    fn open(&mut self, name: &str) -> io::Result<FileId> {
        let mut state = self.state();
        state.find(name).map(|inode| state.keep_open(inode))
    }

    fn create(&mut self, name: &str, len_bytes: u64) -> io::Result<FileId> {
        let mut state = self.state();
        let inode = state.create(name, false)?;
        state.store(inode, 0, &vec![0; len_bytes as usize])?;
        Ok(state.keep_open(inode))
    }

    fn zero_fill(&mut self, file: FileId, offset_bytes: u64, len_bytes: u64) -> io::Result<()> {
        self.on_file(file, |state, inode| state.zero_fill(inode, offset_bytes, len_bytes))
    }

    fn set_len(&mut self, file: FileId, len_bytes: u64) -> io::Result<()> {
        self.on_file(file, |state, inode| {
            state.set_len(inode, len_bytes);
            Ok(())
        })
    }

    fn len_bytes(&mut self, file: FileId) -> io::Result<u64> {
        self.on_file(file, |state, inode| state.begin_read().map(|()| state.contents(inode).len() as u64))
    }

    fn read_at(&mut self, file: FileId, offset_bytes: u64, buf: &mut [u8]) -> io::Result<()> {
        self.on_file(file, |state, inode| state.read_exact(inode, offset_bytes, buf))
    }

    fn write_at(&mut self, file: FileId, offset_bytes: u64, bytes: &[u8]) -> io::Result<()> {
        self.on_file(file, |state, inode| state.write(inode, offset_bytes, bytes))
    }

    fn datasync(&mut self, file: FileId) -> io::Result<()> {
        self.on_file(file, FaultyState::sync_file)
    }

    fn sync_and_forget(&mut self, file: FileId) -> io::Result<()> {
        self.on_file(file, |state, inode| state.sync_file(inode).map(|()| state.contents(inode).evict()))
    }

    fn close(&mut self, file: FileId) {
        self.state().close(file);
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.state().rename(from, to)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.state().remove(name)
    }

    fn free_bytes(&mut self) -> io::Result<u64> {
        self.state().free_bytes()
    }

    fn copies_on_write(&mut self) -> bool {
        self.state().copies_on_write
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        self.state().sync_dir(ROOT)
    }
}
