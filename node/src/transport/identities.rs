//! This member's durable record of the other members' data directories.
//!
//! [`quorate_member::check_identity`] decides whether a peer's data directory is accepted. A peer that runs on an
//! outdated copy of its data directory must halt. If a member runs on two directories, both processes must halt
//! permanently, because it is unknown which directory has the member's votes and acknowledgements.
//!
//! A member sends the process starts that it has recorded to each peer that connects to it. A new member therefore
//! knows the other members' earlier starts before it answers its first heartbeat, which is before it can be promoted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::{Arc, Mutex, PoisonError, TryLockError};
use std::time::Duration;

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use quorate_datadir::small_files::SmallFile;
use quorate_log::{Boot, DiskCall, DiskCalls, Lineage};
use quorate_member::{IdentityError, check_identity, is_beyond_lineage};
use quorate_raft::types::MemberId;
use quorate_state::ClusterVersion;

use super::Hello;

/// Callers stop waiting for a disk call that has run this long.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// Why a peer's connection is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    pub why: String,
    /// Whether the refused peer must halt, instead of continuing to run with the other members.
    pub halts: bool,
}

impl From<String> for Refused {
    fn from(why: String) -> Refused {
        Refused { why, halts: false }
    }
}

/// The most recent process start of a member, as recorded by a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownStart {
    pub member: MemberId,
    pub boot: Boot,
    pub is_halted: bool,
}

/// The durable record of the peers' data directories. Its file has one line per member, with the member's ID,
/// generation and nonce in hexadecimal. The line ends with `halted` if the member has two data directories. The last
/// line is a checksum of the other lines.
#[derive(Debug)]
pub(crate) struct Identities {
    file: SmallFile,
    /// The current record of the peers. It is read for every incoming frame, so it must not be locked during a disk
    /// write.
    seen: ArcSwap<PeersSeen>,
    /// A lock that is held while a change of the record is written to disk.
    noting: Mutex<()>,
    /// The nonces of this member's own earlier process starts, by generation number.
    own_starts: BTreeMap<u64, u64>,
}

/// The known state of the peers' data directories. Only `boots` and `halted` are stored on disk.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct PeersSeen {
    boots: BTreeMap<MemberId, Boot>,
    /// The members that were seen with two data directories and must therefore halt.
    halted: BTreeSet<MemberId>,
    /// For each member, the list of earlier process starts that it presented when its current start in `boots` was
    /// recorded.
    lineages: BTreeMap<MemberId, Arc<Lineage>>,
    /// The process starts of a member that other peers have reported. The member's next hello must be consistent with
    /// these starts. They do not replace the member's entry in `boots`, because the reporting peer may have admitted a
    /// copy of the member's data directory.
    reported: BTreeSet<(MemberId, Boot)>,
}

impl PeersSeen {
    fn starts_of(&self, member: MemberId) -> impl Iterator<Item = Boot> {
        let reported = self.reported.iter().filter(move |(id, _)| *id == member).map(|(_, boot)| *boot);
        self.boots.get(&member).copied().into_iter().chain(reported)
    }

    fn add_report(&mut self, KnownStart { member, boot, is_halted }: KnownStart) {
        let known = *self.boots.entry(member).or_insert(boot);
        let checked = self.lineages.get(&member).map(|before| check_identity(Some(boot), known, before));
        if is_halted || matches!(checked, Some(Err(IdentityError::Duplicate { .. }))) {
            self.halted.insert(member);
        } else if boot != known && checked != Some(Ok(())) {
            self.reported.insert((member, boot));
        }
    }
}

impl Identities {
    pub(crate) fn open(file: SmallFile) -> Result<Identities> {
        let text = file.read().with_context(|| format!("cannot read {}", file.display()))?;
        let seen = text.map_or_else(|| Ok(PeersSeen::default()), |text| parse(&String::from_utf8_lossy(&text)));
        // Every peer sends its own record when it accepts a connection, as it does to a new member.
        let seen = seen.unwrap_or_else(|error| {
            tracing::error!(
                "{} is damaged ({error}), and is rebuilt from the records of the other members",
                file.display()
            );
            PeersSeen::default()
        });
        Ok(Identities {
            file,
            seen: ArcSwap::from_pointee(seen),
            noting: Mutex::default(),
            own_starts: BTreeMap::new(),
        })
    }

    pub(crate) fn with_own_starts(self, own_starts: BTreeMap<u64, u64>) -> Identities {
        Identities { own_starts, ..self }
    }

    pub(crate) fn own_nonce_at(&self, generation: u64) -> Option<u64> {
        self.own_starts.get(&generation).copied()
    }

    /// Members that are known to have had a data directory.
    pub(crate) fn started(&self) -> Vec<MemberId> {
        self.seen.load().boots.keys().copied().collect()
    }

    pub(crate) fn known_starts(&self) -> Vec<KnownStart> {
        let seen = self.seen.load();
        let known = |(member, boot): (&MemberId, &Boot)| KnownStart {
            member: *member,
            boot: *boot,
            is_halted: seen.halted.contains(member),
        };
        seen.boots.iter().map(known).collect()
    }

    /// Whether a connection must now be closed. `generation` identifies the peer's process start at which the
    /// connection was admitted.
    pub(crate) fn is_revoked(&self, member: MemberId, generation: u64) -> bool {
        let seen = self.seen.load();
        seen.halted.contains(&member) || seen.starts_of(member).any(|boot| boot.generation > generation)
    }

    /// Returns the process start that is recorded for this peer, if an extra request is needed to verify it. The
    /// request is needed if the list of earlier starts in the hello does not reach back to the recorded start. A peer
    /// below the floor is not asked, because it is refused anyway.
    pub(crate) fn start_to_verify(&self, hello: &Hello) -> Option<Boot> {
        let known = self.seen.load().boots.get(&hello.member).copied();
        known.filter(|known| hello.version >= ClusterVersion::FLOOR && is_beyond_lineage(*known, &hello.before))
    }

    /// Checks the process start in a peer's hello and records it durably. May block on the disk.
    pub(crate) fn admit(&self, hello: &Hello) -> Result<(), Refused> {
        let _noting = self.noting.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = self.seen.load_full();
        let (member, presented) = (hello.member, Boot { generation: hello.generation, nonce: hello.boot_nonce });
        if seen.halted.contains(&member) {
            let generation = seen.boots.get(&member).map_or(0, |boot| boot.generation);
            return Err(Refused { why: IdentityError::Duplicate { generation }.to_string(), halts: true });
        }
        if let Some(Boot { generation, .. }) = self.start_to_verify(hello) {
            return Err(format!(
                "the peer's earlier process start (generation {generation}) has not been verified yet"
            )
            .into());
        }
        let mut next = PeersSeen::clone(&seen);
        let checked =
            match seen.starts_of(member).try_for_each(|known| check_identity(Some(known), presented, &hello.before)) {
                Ok(()) => {
                    next.boots.insert(member, presented);
                    next.lineages.insert(member, Arc::new(hello.before));
                    next.reported.retain(|(id, _)| *id != member);
                    Ok(())
                }
                Err(duplicate @ IdentityError::Duplicate { .. }) => {
                    next.halted.insert(member);
                    // Stop accepting messages from both copies of the data directory immediately, without waiting for
                    // the disk write.
                    self.seen.store(Arc::new(next.clone()));
                    Err(Refused { why: duplicate.to_string(), halts: true })
                }
                // The current directory may return, for example if its volume was not mounted, so only the caller
                // halts.
                Err(stale @ IdentityError::StaleCopy { .. }) => {
                    return Err(Refused { why: stale.to_string(), halts: true });
                }
            };
        self.replace(seen, next)?;
        checked
    }

    /// Whether this process of the peer has been admitted. This never waits for the disk.
    pub(super) fn has_admitted(&self, hello: &Hello) -> bool {
        let (seen, presented) = (self.seen.load(), Boot { generation: hello.generation, nonce: hello.boot_nonce });
        seen.boots.get(&hello.member) == Some(&presented) && !seen.halted.contains(&hello.member)
    }

    /// Returns the disk call that keeps this member from admitting any peer, if one has hung for a while.
    pub(super) fn hung_call(&self) -> Option<DiskCall> {
        let is_recording = matches!(self.noting.try_lock(), Err(TryLockError::WouldBlock));
        let oldest = is_recording.then(DiskCalls::of_process)?.running.into_iter().next();
        oldest.filter(|call| call.at.elapsed() >= HUNG_AFTER)
    }

    /// Merges the process starts that a peer has recorded into this member's record. May block on the disk, but only if
    /// the record changes.
    pub(crate) fn merge(&self, starts: &[KnownStart]) -> Result<(), String> {
        let merged = |seen: &PeersSeen| {
            let mut next = seen.clone();
            starts.iter().for_each(|start| next.add_report(*start));
            next
        };
        let seen = self.seen.load_full();
        if merged(&seen) == *seen {
            return Ok(());
        }
        let _noting = self.noting.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = self.seen.load_full();
        let next = merged(&seen);
        self.replace(seen, next)
    }

    /// Writes `next` to disk and makes it the current record. The caller must hold the lock `noting`. If the write
    /// fails, the previous record `seen` stays in effect, so that the next attempt repeats the write.
    fn replace(&self, seen: Arc<PeersSeen>, next: PeersSeen) -> Result<(), String> {
        let is_stored = next.boots == seen.boots && next.halted == seen.halted;
        if !is_stored && let Err(error) = self.file.write(print(&next).as_bytes()) {
            self.seen.store(seen);
            return Err(format!("cannot record a member's generation in {}: {error}", self.file.display()));
        }
        self.seen.store(Arc::new(next));
        Ok(())
    }
}

/// A fuzzing entry point. It parses the text twice, first unchanged and then with a corrected checksum, and checks that
/// the result survives a round trip.
#[cfg(any(test, feature = "test-support"))]
pub(crate) fn reread_identities(text: &str) {
    let _ = parse(text);
    let body = text.rsplit_once('\n').map_or("", |(body, _)| body);
    let lines = if body.is_empty() { String::new() } else { format!("{body}\n") };
    if let Ok(seen) = parse(&format!("{lines}{:08x}\n", crc32c::crc32c(lines.as_bytes()))) {
        assert_eq!(parse(&print(&seen)).expect("the output of print() should parse"), seen);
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
            Some(word) => anyhow::bail!("unexpected {word:?} at the end of a line"),
        }
    }
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::ConnectionPurpose;

    fn open_at(path: std::path::PathBuf) -> Result<Identities> {
        Identities::open(SmallFile::at(quorate_log::DiskPath::real(path)))
    }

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
            version: ClusterVersion::SUPPORTED,
            peer_urls: Vec::new(),
        }
    }

    #[test]
    fn an_outdated_data_directory_copy_is_refused_after_a_restart() {
        let dir = std::env::temp_dir().join(format!("quorate-identities-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a temporary directory");
        let file = dir.join("peers");
        let first = open_at(file.clone()).expect("nothing there yet");
        first.admit(&hello(1, 50)).expect("new");
        first.admit(&hello(1, 50)).expect("again");
        first.admit(&hello(3, 51)).expect("restarted");
        let later = open_at(file.clone()).expect("readable");
        assert_eq!(later.started(), [MemberId(7)]);
        let old = later.admit(&hello(1, 60)).expect_err("an old copy");
        assert!(old.halts, "{old:?}");
        later.admit(&hello(4, 60)).expect("restarted again");
        std::fs::write(&file, "7 1 1\n00000000\n").expect("writable");
        let damaged = open_at(file).expect("a damaged file is rebuilt");
        assert!(damaged.started().is_empty());
        damaged.merge(&later.known_starts()).expect("writable");
        assert!(damaged.admit(&hello(1, 60)).expect_err("an old copy").halts);
        std::fs::remove_dir_all(&dir).expect("removable");
    }

    #[test]
    fn a_hung_write_of_the_identity_file_does_not_block_messages_from_other_members() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("peers");
        let identities = Arc::new(open_at(file.clone()).expect("nothing there yet"));
        // Opening a pipe for writing blocks until it has a reader, which simulates a hung disk.
        let pipe = file.with_extension("tmp");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
        let (done, is_done) = std::sync::mpsc::channel();
        let noting = identities.clone();
        std::thread::spawn(move || done.send(noting.admit(&hello(1, 50))));
        while identities.noting.try_lock().is_ok() {
            std::thread::yield_now();
        }
        assert!(!identities.is_revoked(MemberId(9), 1) && identities.started().is_empty());
        assert!(is_done.try_recv().is_err(), "the peer must not be admitted before its process start is recorded");
        // A pipe cannot be flushed, so the write fails.
        drop(std::fs::File::open(&pipe).expect("the pipe has a writer"));
        is_done.recv().expect("it ends").expect_err("nothing was noted");
        std::fs::remove_file(&pipe).expect("removable");
        identities.admit(&hello(1, 50)).expect("a retry after a failed write succeeds");
    }

    fn report(generation: u64, nonce: u64) -> [KnownStart; 1] {
        [KnownStart { member: MemberId(7), boot: Boot { generation, nonce }, is_halted: false }]
    }

    #[test]
    fn a_new_member_refuses_an_outdated_directory_copy_that_its_peers_reported() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str| open_at(dir.path().join(name)).unwrap();
        open("informed").merge(&report(3, 51)).unwrap();
        assert!(open("informed").admit(&hello(2, 60)).unwrap_err().halts);
        // A process with a copied data directory connects before a peer reports the original's process start.
        let late = open("late");
        late.admit(&hello(2, 60)).unwrap();
        late.merge(&report(3, 51)).unwrap();
        assert!(late.is_revoked(MemberId(7), 2) && late.admit(&hello(2, 60)).is_err());
        let diverged = open("diverged");
        diverged.admit(&Hello { before: Lineage::of([Boot { generation: 3, nonce: 60 }]), ..hello(4, 61) }).unwrap();
        diverged.merge(&report(3, 60)).unwrap();
        assert!(
            !diverged.is_revoked(MemberId(7), 4),
            "an outdated report about the same data directory must not revoke the peer"
        );
        diverged.merge(&report(3, 51)).unwrap();
        assert!(diverged.is_revoked(MemberId(7), 4));
    }

    #[test]
    fn a_process_start_reported_by_a_peer_does_not_admit_a_copied_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let identities = open_at(dir.path().join("peers")).unwrap();
        identities.admit(&hello(3, 51)).unwrap();
        identities.merge(&report(4, 61)).unwrap();
        let copy = Hello { before: Lineage::of([Boot { generation: 3, nonce: 60 }]), ..hello(4, 61) };
        assert!(identities.admit(&copy).unwrap_err().halts);
    }

    #[test]
    fn both_processes_halt_permanently_if_a_member_runs_on_two_copies_of_its_data_directory() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("peers");
        let first = open_at(file.clone()).expect("nothing there yet");
        first.admit(&hello(3, 51)).expect("the one");
        assert!(!first.is_revoked(MemberId(7), 3));
        let twin = first.admit(&hello(3, 52)).expect_err("the other");
        assert!(twin.halts, "{twin:?}");
        assert!(first.is_revoked(MemberId(7), 3), "open connections are closed");
        assert!(first.admit(&hello(3, 51)).expect_err("the one too").halts);
        let later = open_at(file).expect("readable");
        for boot in [(3, 51), (3, 52), (4, 53)] {
            assert!(later.admit(&hello(boot.0, boot.1)).expect_err("for ever").halts, "{boot:?}");
        }
        let other = Hello { member: MemberId(9), ..hello(3, 52) };
        later.admit(&other).expect("others are not concerned");
    }
}
