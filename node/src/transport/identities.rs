//! What this member remembers about the data directories of others, durably.
//!
//! The rule is [`quorate_member::check_identity`]'s. An old copy is refused. Two directories of one member are both told to halt, now
//! and for ever: nobody can know which of them keeps the member's promises, so the member comes back under a new id.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use quorate_datadir::durable_file;
use quorate_log::Boot;
use quorate_member::{IdentityError, check_identity};
use quorate_raft::types::MemberId;

use super::Hello;

/// Why a peer is not welcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    pub why: String,
    /// The peer must stop: it may not even go on with others.
    pub halts: bool,
}

impl From<String> for Refused {
    fn from(why: String) -> Refused {
        Refused { why, halts: false }
    }
}

/// One line per member: id, generation, nonce, all in hexadecimal, and `halted` for one that was seen twice; the last
/// line is a checksum of those above.
#[derive(Debug)]
pub(crate) struct Identities {
    file: PathBuf,
    /// Read for every frame that comes, so nobody waits here for a disk.
    seen: ArcSwap<PeersSeen>,
    /// Held while a change is made durable.
    noting: Mutex<()>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct PeersSeen {
    boots: BTreeMap<MemberId, Boot>,
    /// Members with two data directories.
    halted: BTreeSet<MemberId>,
}

impl Identities {
    /// Reads what an earlier run noted.
    pub(crate) fn open(file: PathBuf) -> Result<Identities> {
        let seen = match std::fs::read_to_string(&file) {
            Ok(text) => parse(&text).with_context(|| {
                format!(
                    "{} is damaged: replace this member under a new id, its peers' identities are lost",
                    file.display()
                )
            })?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => PeersSeen::default(),
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
        };
        Ok(Identities { file, seen: ArcSwap::from_pointee(seen), noting: Mutex::default() })
    }

    /// Members that have introduced themselves at some time: they have had a data directory.
    pub(crate) fn started(&self) -> Vec<MemberId> {
        self.seen.load().boots.keys().copied().collect()
    }

    /// Whether nothing more may be taken from this member: two data directories speak for it.
    pub(crate) fn is_halted(&self, member: MemberId) -> bool {
        self.seen.load().halted.contains(&member)
    }

    /// Notes who introduces itself, durably, before it is welcomed. May block on the disk.
    pub(crate) fn admit(&self, hello: &Hello) -> Result<(), Refused> {
        let _noting = self.noting.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = self.seen.load_full();
        let told = Boot { generation: hello.generation, nonce: hello.boot_nonce };
        let known = seen.boots.get(&hello.member).copied();
        if seen.halted.contains(&hello.member) {
            let generation = known.map_or(0, |boot| boot.generation);
            return Err(Refused { why: IdentityError::Duplicate { generation }.to_string(), halts: true });
        }
        let mut next = PeersSeen::clone(&seen);
        let judged = match check_identity(known, told, &hello.before) {
            Ok(()) if known == Some(told) => return Ok(()),
            Ok(()) => {
                next.boots.insert(hello.member, told);
                Ok(())
            }
            Err(twin @ IdentityError::Duplicate { .. }) => {
                next.halted.insert(hello.member);
                // Nothing more is taken from either, also while this is being written.
                self.seen.store(Arc::new(next.clone()));
                Err(Refused { why: twin.to_string(), halts: true })
            }
            Err(old @ IdentityError::StaleCopy { .. }) => return Err(old.to_string().into()),
        };
        if let Err(error) = durable_file::write_durably(&self.file, print(&next).as_bytes()) {
            // The next attempt judges anew.
            self.seen.store(seen);
            return Err(format!("cannot note its generation in {}: {error}", self.file.display()).into());
        }
        self.seen.store(Arc::new(next));
        judged
    }
}

/// Reads a file as it stands and with its checksum put right; what is read is written the same again.
#[doc(hidden)]
pub(crate) fn reread_identities(text: &str) {
    let _ = parse(text);
    let body = text.rsplit_once('\n').map_or("", |(body, _)| body);
    let lines = if body.is_empty() { String::new() } else { format!("{body}\n") };
    if let Ok(seen) = parse(&format!("{lines}{:08x}\n", crc32c::crc32c(lines.as_bytes()))) {
        assert_eq!(parse(&print(&seen)).expect("what was written can be read"), seen);
    }
}

fn print(seen: &PeersSeen) -> String {
    let mut text = String::new();
    for (id, boot) in &seen.boots {
        let halted = if seen.halted.contains(id) { " halted" } else { "" };
        writeln!(text, "{:x} {:x} {:x}{halted}", id.0, boot.generation, boot.nonce)
            .expect("writing to a string does not fail");
    }
    let crc = crc32c::crc32c(text.as_bytes());
    writeln!(text, "{crc:08x}").expect("writing to a string does not fail");
    text
}

fn parse(text: &str) -> Result<PeersSeen> {
    let body = text.trim_end_matches('\n');
    let at = body.rfind('\n').map_or(0, |newline| newline + 1);
    let crc = u32::from_str_radix(&body[at..], 16).context("no checksum")?;
    anyhow::ensure!(crc32c::crc32c(&text.as_bytes()[..at]) == crc, "the checksum is wrong");
    let number = |word: Option<&str>| Ok::<_, anyhow::Error>(u64::from_str_radix(word.context("a short line")?, 16)?);
    let mut seen = PeersSeen::default();
    for line in text[..at].lines() {
        let mut words = line.split(' ');
        let id = MemberId(number(words.next())?);
        let boot = Boot { generation: number(words.next())?, nonce: number(words.next())? };
        seen.boots.insert(id, boot);
        match words.next() {
            None => {}
            Some("halted") => {
                seen.halted.insert(id);
            }
            Some(word) => anyhow::bail!("{word:?} at the end of a line"),
        }
    }
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use quorate_state::ClusterVersion;

    use super::*;
    use crate::transport::ConnectionPurpose;

    fn hello(generation: u64, boot_nonce: u64) -> Hello {
        Hello {
            purpose: ConnectionPurpose::Control,
            cluster_id: 1,
            incarnation: 1,
            member: MemberId(7),
            generation,
            boot_nonce,
            before: quorate_log::Lineage::default(),
            to: MemberId(8),
            token_hash: 0,
            version: ClusterVersion::SPOKEN,
            peer_urls: Vec::new(),
        }
    }

    #[test]
    fn a_lost_disk_and_an_old_copy_are_refused_even_by_a_later_run() {
        let dir = std::env::temp_dir().join(format!("quorate-identities-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a temporary directory");
        let file = dir.join("peers");
        let first = Identities::open(file.clone()).expect("nothing there yet");
        first.admit(&hello(1, 50)).expect("new");
        first.admit(&hello(1, 50)).expect("again");
        first.admit(&hello(3, 51)).expect("restarted");
        let later = Identities::open(file.clone()).expect("readable");
        assert_eq!(later.started(), [MemberId(7)]);
        let old = later.admit(&hello(1, 60)).expect_err("an old copy");
        assert!(!old.halts, "{old:?}");
        later.admit(&hello(4, 60)).expect("restarted again");
        std::fs::write(&file, "7 1 1\n00000000\n").expect("writable");
        assert!(Identities::open(file).is_err());
        std::fs::remove_dir_all(&dir).expect("removable");
    }

    #[test]
    fn a_disk_that_hangs_while_one_member_is_noted_keeps_nobody_from_hearing_the_others() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("peers");
        let identities = Arc::new(Identities::open(file.clone()).expect("nothing there yet"));
        // Opening a pipe for writing waits for a reader, as a write waits for a disk that hangs.
        let pipe = file.with_extension("tmp");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
        let (done, is_done) = std::sync::mpsc::channel();
        let noting = identities.clone();
        std::thread::spawn(move || done.send(noting.admit(&hello(1, 50))));
        while identities.noting.try_lock().is_ok() {
            std::thread::yield_now();
        }
        assert!(!identities.is_halted(MemberId(9)) && identities.started().is_empty());
        assert!(is_done.try_recv().is_err(), "it is not welcome before it is noted");
        // The pipe cannot be flushed, which is an error and no more.
        drop(std::fs::File::open(&pipe).expect("somebody writes"));
        is_done.recv().expect("it ends").expect_err("nothing was noted");
        std::fs::remove_file(&pipe).expect("removable");
        identities.admit(&hello(1, 50)).expect("the next try is as good as the first");
    }

    #[test]
    fn two_directories_of_one_member_are_both_halted_for_ever() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("peers");
        let first = Identities::open(file.clone()).expect("nothing there yet");
        first.admit(&hello(3, 51)).expect("the one");
        assert!(!first.is_halted(MemberId(7)));
        let twin = first.admit(&hello(3, 52)).expect_err("the other");
        assert!(twin.halts, "{twin:?}");
        assert!(first.is_halted(MemberId(7)), "what comes over open connections counts no more");
        assert!(first.admit(&hello(3, 51)).expect_err("the one too").halts);
        let later = Identities::open(file).expect("readable");
        for boot in [(3, 51), (3, 52), (4, 53)] {
            assert!(later.admit(&hello(boot.0, boot.1)).expect_err("for ever").halts, "{boot:?}");
        }
        let other = Hello { member: MemberId(9), ..hello(3, 52) };
        later.admit(&other).expect("others are not concerned");
    }
}
