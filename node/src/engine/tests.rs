//! Tests when the apply thread requests a checkpoint.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use quorate_datadir::checkpoints::Checkpoint;
use quorate_member::encode_proposal;
use quorate_raft::types::{Entry, MemberId, MemberInfo, Membership, Payload, Recovered, SnapshotMeta, Time, Token};
use quorate_raft::{Node, Settings};
use quorate_state::{Command, Machine, Put, StateWriter};

use super::apply::Applier;
use super::shared::Shared;
use crate::mailbox::channels::ApplyInput;
use crate::mailbox::inbox;

const OWN: MemberId = MemberId(1);
const LEADER: MemberId = MemberId(2);
/// A timeout that is reached only if a test hangs.
const HANGS_AFTER: Duration = Duration::from_secs(120);

/// Returns an applier and a burst of entries. The burst is half as large as the threshold that triggers a checkpoint on
/// a busy member.
fn applier_and_burst(dir: &Path) -> (Applier, Vec<Entry>, Receiver<Checkpoint>) {
    let members = [OWN, LEADER].map(|id| (id, MemberInfo::default())).into();
    let config = Membership { voters: [OWN, LEADER].into(), members, ..Membership::default() };
    let meta = SnapshotMeta { config, ..SnapshotMeta::default() };
    let recovered = Recovered { snapshot: meta.clone(), ..Recovered::default() };
    let shared = Arc::new(Shared::of(&Node::restart(Settings::lan(OWN), recovered, Time(0), 1), dir));

    let put = Command::Put(Put { key: "key".into(), value: vec![0_u8; 64 << 10].into(), ..Put::default() });
    let data = encode_proposal(LEADER, Token(1), &put);
    let last = shared.memory.sizing().checkpoint_after.memory / 2 / data.len() as u64;
    let burst = (1..=last).map(|index| Entry { term: 1, index, payload: Payload::Data(data.clone()) }).collect();

    let (sender, checkpoints) = mpsc::channel();
    (Applier::new(&meta, inbox::channel().0, shared, sender, 1_000_000), burst, checkpoints)
}

#[test]
fn a_burst_of_writes_causes_no_checkpoint_while_the_member_is_busy() {
    let dir = tempfile::tempdir().unwrap();
    let (applier, burst, checkpoints) = applier_and_burst(dir.path());
    let (sender, inputs) = mpsc::channel();
    assert!(sender.send(ApplyInput::Entries(burst)).is_ok());
    drop(sender);
    applier.run(StateWriter::new(Machine::new()), &inputs);
    assert!(checkpoints.try_recv().is_err());
}

#[test]
fn a_burst_of_writes_is_checkpointed_once_the_member_is_idle() {
    let dir = tempfile::tempdir().unwrap();
    let (applier, burst, checkpoints) = applier_and_burst(dir.path());
    let count = burst.len();
    let (sender, inputs) = mpsc::channel();
    assert!(sender.send(ApplyInput::Entries(burst)).is_ok());
    let thread = std::thread::spawn(move || applier.run(StateWriter::new(Machine::new()), &inputs));

    let Checkpoint { meta, view, since, changes, .. } = checkpoints.recv_timeout(HANGS_AFTER).unwrap();
    assert_eq!((meta.index, meta.term, view.applied_index()), (count as u64, 1, count as u64));
    assert_eq!((since, changes.len()), (Some(0), count));
    drop(sender);
    thread.join().unwrap();
}

#[test]
fn an_idle_checkpoint_is_throttled_by_a_few_writes_but_not_by_a_new_burst() {
    for is_burst in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (applier, burst, checkpoints) = applier_and_burst(dir.path());
        let later = burst.iter().map(|entry| Entry { index: entry.index + burst.len() as u64, ..entry.clone() });
        let later = later.take(if is_burst { burst.len() } else { 1 }).collect();
        let (sender, inputs) = mpsc::channel();
        assert!(sender.send(ApplyInput::Entries(burst)).is_ok());
        let thread = std::thread::spawn(move || applier.run(StateWriter::new(Machine::new()), &inputs));

        let pace = checkpoints.recv_timeout(HANGS_AFTER).unwrap().pace;
        assert_eq!(pace.take_pause(), None);
        assert!(sender.send(ApplyInput::Entries(later)).is_ok());
        drop(sender);
        thread.join().unwrap();
        assert_eq!(pace.take_pause().is_none(), is_burst);
        assert_eq!(pace.take_pause(), None, "each request causes one pause");
    }
}
