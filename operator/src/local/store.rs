//! The on-disk state of local mode: one file for the cluster, one for each member record, and one directory for each
//! volume.
//!
//! ```text
//! DIR/lock                    held while a command runs the cluster
//! DIR/cluster.json            identity, generation, the bootstrapped mark
//! DIR/records/NAME.json       a member record
//! DIR/volumes/NAME/           volume.json beside the member's data/
//! DIR/logs/NAME.log
//! DIR/status.json, endpoints  for people and scripts; read back for the history only
//! ```
//!
//! Files are replaced atomically (write, flush, rename), so a crash leaves either the old or the new version.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use quorate_plan::{MemberId, RetireReason, Retirement, Running, StartAs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ports::Ports;
use crate::clock;

/// Cluster-wide state, which Kubernetes would store in the resource and its shared objects.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(super) struct ClusterFile {
    pub name: String,
    pub uid: String,
    pub generation: i64,
    /// The text of the manifest at `generation`.
    pub manifest: String,
    pub has_finalizer: bool,
    pub objects_hash: Option<String>,
    #[serde(default)]
    pub policy_hash: Option<String>,
    pub budget_min_available: Option<u32>,
    /// The cluster ID, set once bootstrap is durable.
    pub bootstrapped: Option<u64>,
}

/// The settings with which a member process starts, like a pod template. Only the planner changes them.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(super) struct Template {
    pub hash: String,
    pub image: String,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// The storage quota. It is set only in member records from older releases, which have no `flags`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The flags from `spec.options`.
    #[serde(default)]
    pub flags: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_cluster_version: Option<String>,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordFile {
    pub name: String,
    pub uid: String,
    pub version: u64,
    pub member_id: Option<u64>,
    pub start: Option<StartMode>,
    pub is_running: bool,
    pub template: Template,
    pub retirement: Option<RetirementFile>,
    pub created_ms: u64,
    pub ports: Ports,
}

#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    Seed,
    Member,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(super) struct RetirementFile {
    pub member_id: Option<u64>,
    pub incarnation: u64,
    pub term: u64,
    pub index: u64,
    pub reason: String,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
pub(super) struct VolumeFile {
    pub record: String,
    pub uid: String,
    pub version: u64,
    pub record_uid: String,
    pub size_bytes: u64,
}

impl From<StartAs> for StartMode {
    fn from(start: StartAs) -> StartMode {
        match start {
            StartAs::Seed => StartMode::Seed,
            StartAs::Member => StartMode::Member,
        }
    }
}

impl From<StartMode> for StartAs {
    fn from(start: StartMode) -> StartAs {
        match start {
            StartMode::Seed => StartAs::Seed,
            StartMode::Member => StartAs::Member,
        }
    }
}

impl RecordFile {
    pub fn running(&self) -> Running {
        if self.is_running { Running::Started } else { Running::Stopped }
    }

    pub fn retirement(&self) -> Option<Retirement> {
        let file = self.retirement.as_ref()?;
        Some(Retirement {
            member_id: file.member_id.map(MemberId),
            config_at: quorate_plan::ConfigId { incarnation: file.incarnation, term: file.term, index: file.index },
            reason: RetireReason::parse(&file.reason)?,
        })
    }
}

#[derive(Debug)]
pub(super) struct LocalStore {
    pub dir: PathBuf,
    pub cluster: Option<ClusterFile>,
    pub records: BTreeMap<String, RecordFile>,
    _lock: File,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub(super) struct Taken {
    dir: PathBuf,
    lock: File,
}

/// Locks a data directory.
///
/// # Errors
/// Fails if another process holds the lock.
pub(super) fn take(dir: &Path) -> Result<Taken> {
    Ok(Taken { dir: dir.to_path_buf(), lock: lock(dir)? })
}

impl Taken {
    /// Loads the local cluster's directory. If `fresh` is set, the directory is cleared first, and the caller must
    /// ensure that no member is still running in it.
    ///
    /// # Errors
    /// Fails if a file cannot be read or removed.
    pub fn open(self, fresh: bool) -> Result<LocalStore> {
        let Taken { dir, lock } = self;
        if fresh {
            clear(&dir)?;
        }
        for part in ["records", "volumes", "logs"] {
            fs::create_dir_all(dir.join(part))?;
        }
        let mut records = BTreeMap::new();
        for entry in fs::read_dir(dir.join("records"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == "json") {
                let record: RecordFile = read(&path)?.with_context(|| format!("{} vanished", path.display()))?;
                records.insert(record.name.clone(), record);
            }
        }
        Ok(LocalStore { cluster: read(&dir.join("cluster.json"))?, records, dir, _lock: lock })
    }
}

impl LocalStore {
    pub fn save_cluster(&self) -> Result<()> {
        write_json(&self.dir.join("cluster.json"), &self.cluster)
    }

    pub fn save_record(&mut self, record: RecordFile) -> Result<()> {
        write_json(&self.dir.join("records").join(format!("{}.json", record.name)), &record)?;
        self.records.insert(record.name.clone(), record);
        Ok(())
    }

    pub fn drop_record(&mut self, name: &str) -> Result<()> {
        fs::remove_file(self.dir.join("records").join(format!("{name}.json")))?;
        self.records.remove(name);
        Ok(())
    }

    pub fn volume_dir(&self, record: &str) -> PathBuf {
        self.dir.join("volumes").join(record)
    }

    /// Lists the volumes. A volume whose data directory was deleted counts as missing.
    pub fn volumes(&self) -> Result<Vec<VolumeFile>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(self.dir.join("volumes"))? {
            let dir = entry?.path();
            if let Some(volume) = read::<VolumeFile>(&dir.join("volume.json"))?
                && dir.join("data").is_dir()
            {
                found.push(volume);
            }
        }
        found.sort_by(|a, b| a.record.cmp(&b.record));
        Ok(found)
    }

    pub fn volume(&self, record: &str) -> Result<Option<VolumeFile>> {
        Ok(self.volumes()?.into_iter().find(|v| v.record == record))
    }

    pub fn create_volume(&self, record: &RecordFile, size_bytes: u64) -> Result<()> {
        let dir = self.volume_dir(&record.name);
        fs::create_dir_all(dir.join("data"))?;
        let volume = VolumeFile {
            record: record.name.clone(),
            uid: clock::uuid()?,
            version: 1,
            record_uid: record.uid.clone(),
            size_bytes,
        };
        write_json(&dir.join("volume.json"), &volume)
    }

    pub fn save_volume(&self, volume: &VolumeFile) -> Result<()> {
        write_json(&self.volume_dir(&volume.record).join("volume.json"), volume)
    }

    pub fn delete_volume(&self, record: &str) -> Result<()> {
        Ok(fs::remove_dir_all(self.volume_dir(record))?)
    }

    /// Moves a volume and its data to `released/`, where the cluster no longer manages it.
    pub fn release_volume(&self, record: &str) -> Result<()> {
        let released = self.dir.join("released");
        fs::create_dir_all(&released)?;
        Ok(fs::rename(self.volume_dir(record), released.join(record))?)
    }
}

fn lock(dir: &Path) -> Result<File> {
    let path = dir.join("lock");
    let file = File::options().create(true).append(true).open(&path);
    let file = file.with_context(|| format!("cannot open {}", path.display()))?;
    if rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!(
            "--data-dir {}: another quorate-operator runs a cluster there; stop that operator or use another directory",
            dir.display()
        );
    }
    Ok(file)
}

/// Removes the files that local mode creates and leaves all others.
fn clear(dir: &Path) -> Result<()> {
    for part in ["records", "volumes", "logs", "released"] {
        let path = dir.join(part);
        if path.is_dir() {
            fs::remove_dir_all(&path).with_context(|| format!("--fresh: cannot remove {}", path.display()))?;
        }
    }
    for part in ["cluster.json", "status.json", "endpoints"] {
        let path = dir.join(part);
        if path.exists() {
            fs::remove_file(&path).with_context(|| format!("--fresh: cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(text) => {
            let value = serde_json::from_slice(&text);
            value.with_context(|| format!("{} is damaged: restore it, or start over with --fresh", path.display()))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let mut json = serde_json::to_vec_pretty(value)?;
    json.push(b'\n');
    write_whole(path, &json)
}

pub(super) fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|known| known == text) {
        return Ok(());
    }
    write_whole(path, text.as_bytes())
}

/// Atomically replaces a file. The new content is durable when this function returns.
pub(super) fn write_whole(path: &Path, bytes: &[u8]) -> Result<()> {
    let dir = path.parent().with_context(|| format!("{} has no directory", path.display()))?;
    let temporary = path.with_extension("new");
    let write = || -> std::io::Result<()> {
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::rename(&temporary, path)?;
        File::open(dir)?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn record(name: &str) -> RecordFile {
        let template = Template {
            max_cluster_version: None,
            hash: "t".into(),
            image: "i".into(),
            heartbeat_ms: 50,
            election_ms: 150,
            quota_bytes: None,
            flags: Vec::new(),
        };
        RecordFile {
            name: name.into(),
            uid: format!("uid-{name}"),
            version: 1,
            member_id: Some(u64::MAX),
            start: Some(StartMode::Member),
            is_running: true,
            template,
            retirement: None,
            created_ms: 5,
            ports: Ports { client: 1, peer: 2, admin: 3 },
        }
    }

    fn open(dir: &Path, fresh: bool) -> Result<LocalStore> {
        take(dir)?.open(fresh)
    }

    #[test]
    fn member_records_and_volumes_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path(), false).unwrap();
        store.save_record(record("a")).unwrap();
        store.create_volume(&record("a"), 7).unwrap();
        drop(store);
        let store = open(dir.path(), false).unwrap();
        assert_eq!(store.records["a"], record("a"));
        let volume = store.volume("a").unwrap().unwrap();
        assert_eq!((volume.record_uid.as_str(), volume.size_bytes), ("uid-a", 7));
    }

    #[test]
    fn data_directory_lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let _held = open(dir.path(), false).unwrap();
        let error = open(dir.path(), false).unwrap_err().to_string();
        assert!(error.contains("another quorate-operator"), "{error}");
    }

    #[test]
    fn volume_without_a_data_directory_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), false).unwrap();
        store.create_volume(&record("a"), 7).unwrap();
        fs::remove_dir_all(store.volume_dir("a").join("data")).unwrap();
        assert_eq!(store.volume("a").unwrap(), None);
    }

    #[test]
    fn fresh_flag_does_not_delete_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("mine.txt"), "keep").unwrap();
        let mut store = open(dir.path(), false).unwrap();
        store.save_record(record("a")).unwrap();
        drop(store);
        let store = open(dir.path(), true).unwrap();
        assert!(store.records.is_empty());
        assert!(dir.path().join("mine.txt").exists());
    }

    #[test]
    fn a_load_error_names_the_damaged_state_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cluster.json"), "{").unwrap();
        let error = format!("{:#}", open(dir.path(), false).unwrap_err());
        assert!(error.contains("cluster.json is damaged"), "{error}");
    }
}
