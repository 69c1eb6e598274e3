//! The files and directories of a simulated disk, and the durability of their names.
//!
//! A change of a name is durable after a flush of its directory. A power loss keeps any subset of the other changes.
//! A rename is atomic, also between directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::contents::FileContents;

pub(super) const ROOT: u64 = 0;

/// A directory and a name in it.
type NamePlace = (u64, Arc<str>);

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub is_dir: bool,
    pub contents: FileContents,
    pub entries: BTreeMap<Arc<str>, u64>,
    durable_entries: BTreeMap<Arc<str>, u64>,
    /// The current name, or the last one of a removed file.
    pub name: Arc<str>,
    pub is_linked: bool,
    pub handles: u32,
}

/// A creation, rename or removal.
#[derive(Clone, Debug)]
struct NameChange {
    inode: u64,
    from: Option<NamePlace>,
    to: Option<NamePlace>,
}

impl NameChange {
    fn dirs(&self) -> impl Iterator<Item = u64> {
        self.from.iter().chain(&self.to).map(|(dir, _)| *dir)
    }
}

#[derive(Clone, Debug)]
pub(super) struct FileTree {
    pub inodes: BTreeMap<u64, Box<Inode>>,
    unflushed: Vec<NameChange>,
    last_inode: u64,
}

impl Default for FileTree {
    fn default() -> FileTree {
        let root = Box::new(Inode { is_dir: true, is_linked: true, ..Inode::default() });
        FileTree { inodes: [(ROOT, root)].into(), unflushed: Vec::new(), last_inode: ROOT }
    }
}

impl FileTree {
    pub fn inode(&mut self, id: u64) -> &mut Inode {
        self.inodes.get_mut(&id).expect("an inode exists while a name or a handle refers to it")
    }

    pub fn find(&self, path: &str) -> io::Result<u64> {
        let mut names = path.split('/').filter(|name| !matches!(*name, "" | "."));
        names.try_fold(ROOT, |dir, name| Ok(*self.entries(dir)?.get(name).ok_or(ErrorKind::NotFound)?))
    }

    pub fn entries(&self, dir: u64) -> io::Result<&BTreeMap<Arc<str>, u64>> {
        let inode = &self.inodes[&dir];
        if inode.is_dir { Ok(&inode.entries) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    /// Returns where `path` is, and what has that name.
    fn place(&self, path: &str) -> io::Result<(NamePlace, Option<u64>)> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let dir = self.find(parent)?;
        Ok(((dir, name.into()), self.entries(dir)?.get(name).copied()))
    }

    /// `path` and everything below it, with each directory after its entries.
    pub fn walk(&self, path: &str) -> Vec<String> {
        let Ok(id) = self.find(path) else { return Vec::new() };
        let below = |name| self.walk(format!("{path}/{name}").trim_start_matches('/'));
        self.inodes[&id].entries.keys().flat_map(below).chain([path.to_owned()]).collect()
    }

    pub fn used_bytes(&self) -> u64 {
        self.inodes.values().filter(|inode| inode.is_linked).map(|inode| inode.contents.len() as u64).sum()
    }

    pub fn bytes_below(&self, id: u64) -> u64 {
        let inode = &self.inodes[&id];
        inode.contents.len() as u64 + inode.entries.values().map(|id| self.bytes_below(*id)).sum::<u64>()
    }

    pub fn create(&mut self, path: &str, is_dir: bool) -> io::Result<u64> {
        let (place, None) = self.place(path)? else { return Err(ErrorKind::AlreadyExists.into()) };
        self.last_inode += 1;
        if self.last_inode.is_multiple_of(32) {
            self.free_unreachable();
        }
        self.inodes.insert(self.last_inode, Box::new(Inode { is_dir, ..Inode::default() }));
        self.change(NameChange { inode: self.last_inode, from: None, to: Some(place) });
        Ok(self.last_inode)
    }

    pub fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let ((from, inode), (to, replaced)) = (self.place(from)?, self.place(to)?);
        let inode = inode.ok_or(ErrorKind::NotFound)?;
        replaced.map_or(Ok(()), |replaced| self.require_empty(replaced))?;
        self.change(NameChange { inode, from: Some(from), to: Some(to) });
        Ok(())
    }

    /// Removes a file or an empty directory.
    pub fn remove(&mut self, path: &str) -> io::Result<()> {
        let (place, Some(inode)) = self.place(path)? else { return Err(ErrorKind::NotFound.into()) };
        self.require_empty(inode)?;
        self.change(NameChange { inode, from: Some(place), to: None });
        Ok(())
    }

    /// Removes a file or a directory so that no power loss brings it back.
    pub fn erase(&mut self, path: &str) -> io::Result<()> {
        let inode = self.find(path)?;
        self.walk(path).iter().try_for_each(|path| self.remove(path))?;
        self.persist_if(|change| change.inode == inode);
        Ok(())
    }

    fn require_empty(&self, id: u64) -> io::Result<()> {
        if self.inodes[&id].entries.is_empty() { Ok(()) } else { Err(ErrorKind::DirectoryNotEmpty.into()) }
    }

    fn change(&mut self, change: NameChange) {
        if let Some((dir, name)) = &change.from {
            self.inode(*dir).entries.remove(name);
        }
        if let Some((dir, name)) = &change.to {
            if let Some(replaced) = self.inode(*dir).entries.insert(name.clone(), change.inode) {
                self.inode(replaced).is_linked = false;
            }
            self.inode(change.inode).name = name.clone();
        }
        self.inode(change.inode).is_linked = change.to.is_some();
        self.unflushed.push(change);
    }

    fn persist_if(&mut self, mut is_kept: impl FnMut(&NameChange) -> bool) {
        for NameChange { inode, from, to } in self.unflushed.extract_if(.., |change| is_kept(change)) {
            if let Some((dir, name)) = from
                && let Some(Inode { durable_entries, .. }) = self.inodes.get_mut(&dir).map(Box::as_mut)
            {
                if to.is_none() || durable_entries.get(&name) == Some(&inode) {
                    durable_entries.remove(&name);
                } else {
                    // An earlier change was lost, so the file may have an older name.
                    durable_entries.retain(|_, id| *id != inode);
                }
            }
            if let Some((dir, name)) = to
                && let Some(dir) = self.inodes.get_mut(&dir)
            {
                dir.durable_entries.insert(name, inode);
            }
        }
    }

    pub fn sync_dir(&mut self, dir: u64) {
        // A file that has moved between directories takes its other changes along, so that it never has two names.
        let changed = self.unflushed.iter().filter(|change| change.dirs().any(|other| other == dir));
        let changed: Vec<u64> = changed.map(|change| change.inode).collect();
        self.persist_if(|change| changed.contains(&change.inode));
    }

    /// Keeps the durable names, and each other change for which `survives` returns true.
    pub fn lose_power(&mut self, mut survives: impl FnMut() -> bool) {
        self.persist_if(|_| survives());
        self.unflushed.clear();
        self.inodes.values_mut().for_each(|inode| inode.is_linked = false);
        let mut found = vec![(Arc::default(), ROOT)];
        while let Some((name, id)) = found.pop() {
            let inode = self.inode(id);
            (inode.name, inode.is_linked, inode.entries) = (name, true, inode.durable_entries.clone());
            found.extend(inode.entries.clone());
        }
        self.inodes.retain(|_, inode| inode.is_linked);
    }

    /// Frees the inodes that are not open, and that no power loss could bring back.
    fn free_unreachable(&mut self) {
        let used = self.inodes.iter().filter(|(_, inode)| inode.is_linked || inode.handles > 0);
        let (mut found, mut reached) = (used.map(|(id, _)| *id).collect::<Vec<u64>>(), BTreeSet::new());
        while let Some(id) = found.pop() {
            if reached.insert(id) && self.inodes[&id].is_dir {
                found.extend(self.inodes[&id].durable_entries.values());
                let changes = self.unflushed.iter().filter(|change| change.dirs().any(|dir| dir == id));
                found.extend(changes.map(|change| change.inode));
            }
        }
        self.inodes.retain(|id, _| reached.contains(id));
        self.unflushed.retain(|change| change.dirs().any(|dir| reached.contains(&dir)));
    }
}
