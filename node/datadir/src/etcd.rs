//! Recognizes a directory that `etcdutl snapshot restore` has written, and distinguishes it from one in which etcd has
//! run.
//!
//! The database of a directory in which etcd has run can lack acknowledged writes that are only in etcd's log, so it
//! must not be taken for a snapshot. The two differ in that log: etcdutl writes one configuration entry for each
//! member, all in term 1, and then records a Raft snapshot at the last of them. etcd appends to the log before it
//! acknowledges anything.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use prost::Message;
use quorate_log::{DiskPath, OpenMode};

use crate::layout::ETCD_MEMBER;

const FIRST_LOG_FILE: &str = "0000000000000000-0000000000000000.wal";
/// etcdutl writes a few hundred bytes for each member. The rest of the file is preallocated.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// The only member that etcdutl lists if it is given no member flags.
const DEFAULT_MEMBER: (&str, &str) = ("default", "http://localhost:2380");

const ENTRY_RECORD: i64 = 2;
const STATE_RECORD: i64 = 3;
const SNAPSHOT_RECORD: i64 = 5;
const CONFIGURATION_ENTRY: i32 = 1;

/// The files of etcd in a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EtcdFiles {
    None,
    /// The complete output of etcdutl.
    Restored(EtcdutlOutput),
    /// etcdutl has failed, or the log is in another directory.
    WithoutLog,
    /// etcd has run in the directory.
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdutlOutput {
    pub database: PathBuf,
    /// The peer URLs of each member of etcdutl's `--initial-cluster`, by name. `None` if etcdutl was run without member
    /// flags.
    pub members: Option<BTreeMap<String, Vec<String>>>,
}

/// The path of etcd's database in a data directory.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join(ETCD_MEMBER).join("snap").join("db")
}

impl EtcdFiles {
    /// Examines a data directory without changing it.
    pub fn find(data_dir: &Path) -> Result<EtcdFiles> {
        let member = DiskPath::real(data_dir).join(ETCD_MEMBER);
        let find = || -> io::Result<EtcdFiles> {
            if names_in(&member)?.is_empty() {
                return Ok(EtcdFiles::None);
            }
            let (database, logs) = (database(data_dir), member.join("wal"));
            let mut names = names_in(&logs)?;
            names.retain(|name| Path::new(name).extension().is_some_and(|extension| extension == "wal"));
            if names.is_empty() {
                return Ok(EtcdFiles::WithoutLog);
            }
            if names != [FIRST_LOG_FILE] || !DiskPath::real(&database).is_present()? {
                return Ok(EtcdFiles::Other);
            }
            let mut log = Vec::new();
            logs.join(FIRST_LOG_FILE).open(OpenMode::Read)?.take(LOG_BYTES_MAX).read_to_end(&mut log)?;
            let Some(members) = restored_members(&log) else { return Ok(EtcdFiles::Other) };
            let (name, url) = DEFAULT_MEMBER;
            let is_default = members == BTreeMap::from([(name.to_owned(), vec![url.to_owned()])]);
            Ok(EtcdFiles::Restored(EtcdutlOutput { database, members: (!is_default).then_some(members) }))
        };
        find().with_context(|| format!("cannot read {}", member.display()))
    }
}

fn names_in(dir: &DiskPath) -> io::Result<Vec<String>> {
    match dir.list() {
        Ok(entries) => Ok(entries.iter().map(|entry| entry.name().to_owned()).collect()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

#[derive(Message)]
struct EtcdLogRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// The CRC-32C of the data of this record and all earlier ones.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes, tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct EtcdLogEntry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(bytes, tag = "4")]
    data: Vec<u8>,
}

#[derive(Message)]
struct EtcdMemberChange {
    /// The member as JSON.
    #[prost(bytes, tag = "4")]
    context: Vec<u8>,
}

/// The first field of a record: the term of a hard state, or the index of a snapshot.
#[derive(Message)]
struct EtcdLogNumber {
    #[prost(uint64, tag = "1")]
    value: u64,
}

/// Returns the members in a log that etcdutl has completed and etcd has not extended.
fn restored_members(mut log: &[u8]) -> Option<BTreeMap<String, Vec<String>>> {
    let (mut members, mut crc, mut snapshot_index) = (BTreeMap::new(), 0, 0);
    loop {
        // The header has the record's length in its low 56 bits, and the length of the padding in the next three.
        let header = u64::from_le_bytes(*log.split_off(..8)?.first_chunk()?);
        if header == 0 {
            return (snapshot_index > 0 && snapshot_index == members.len() as u64).then_some(members);
        }
        let record = EtcdLogRecord::decode(log.split_off(..usize::try_from(header << 8 >> 8).ok()?)?).ok()?;
        log.split_off(..usize::from(header.to_le_bytes()[7] & 7))?;
        crc = crc32c::crc32c_append(crc, &record.data);
        let number = || EtcdLogNumber::decode(&record.data[..]).ok().map(|number| number.value);
        match record.kind {
            _ if record.crc != crc => return None,
            ENTRY_RECORD => {
                let entry = EtcdLogEntry::decode(&record.data[..]).ok()?;
                let is_initial = (entry.kind, entry.term, snapshot_index) == (CONFIGURATION_ENTRY, 1, 0);
                let change = EtcdMemberChange::decode(&entry.data[..]).ok().filter(|_| is_initial)?;
                let member: serde_json::Value = serde_json::from_slice(&change.context).ok()?;
                let urls = member["peerURLs"].as_array()?.iter().map(|url| url.as_str().map(str::to_owned));
                members.insert(member["name"].as_str()?.to_owned(), urls.collect::<Option<_>>()?);
            }
            STATE_RECORD if number()? > 1 => return None,
            SNAPSHOT_RECORD => snapshot_index = number()?,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_of(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
        let (mut log, mut crc) = (Vec::new(), 0);
        for (kind, data) in records {
            crc = crc32c::crc32c_append(crc, data);
            let record = EtcdLogRecord { kind: *kind, crc, data: data.clone() }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            let flags = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
            log.extend((record.len() as u64 | flags).to_le_bytes());
            log.extend(record.into_iter().chain(vec![0; padding]));
        }
        log.extend([0; 8]);
        log
    }

    #[test]
    fn only_a_complete_log_that_etcd_has_not_extended_counts_as_restored() {
        let number = |kind, value| (kind, EtcdLogNumber { value }.encode_to_vec());
        let context = br#"{"id":1,"peerURLs":["http://a:1"],"name":"a"}"#.to_vec();
        let entry = |kind, term| {
            let data = EtcdMemberChange { context: context.clone() }.encode_to_vec();
            (ENTRY_RECORD, EtcdLogEntry { kind, term, data }.encode_to_vec())
        };
        let restored = [entry(CONFIGURATION_ENTRY, 1), number(STATE_RECORD, 1), number(SNAPSHOT_RECORD, 1)];
        let log = log_of(&restored);
        assert_eq!(restored_members(&log), Some([("a".to_owned(), vec!["http://a:1".to_owned()])].into()));
        assert_eq!(restored_members(&log_of(&restored[..2])), None, "etcdutl was interrupted");
        for appended in [number(STATE_RECORD, 2), entry(0, 1), entry(CONFIGURATION_ENTRY, 1)] {
            assert_eq!(restored_members(&log_of(&[&restored[..], &[appended]].concat())), None);
        }
        assert!((0..log.len()).all(|end| restored_members(&log[..end]).is_none()));
        let mut damaged = log.clone();
        damaged[log.windows(3).position(|text| text == b"a:1").unwrap()] = b'b';
        assert_eq!(restored_members(&damaged), None);
    }
}
