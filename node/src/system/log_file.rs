//! A log file that is reopened after another program has moved it, and that can rotate itself.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::clock::utc_text;

/// The form of the time in the name of a rotated file. Names in this form sort by time.
const STAMP_FORM: &str = "0000-00-00T00-00-00.000";
const COMPRESSED_SUFFIX: &str = ".gz";

/// When a log file is rotated, and which rotated files are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRotation {
    pub bytes_max: u64,
    pub files_max: Option<usize>,
    pub age_max: Option<Duration>,
    pub compresses: bool,
}

pub(crate) struct LogFile {
    path: PathBuf,
    rotation: Option<LogRotation>,
    /// The open file. If the path is a named pipe, this is `None` until the first write, because opening a pipe blocks
    /// until it has a reader.
    file: Option<File>,
    /// The thread that deletes and compresses rotated files.
    cleanup: Option<JoinHandle<()>>,
}

impl LogFile {
    pub(crate) fn open(path: &Path, rotation: Option<LogRotation>) -> io::Result<LogFile> {
        let is_pipe = fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
        let file = if is_pipe { None } else { Some(append_to(path)?) };
        Ok(LogFile { path: path.to_owned(), rotation, file, cleanup: None })
    }

    fn rotate(&mut self, rotation: LogRotation) -> io::Result<()> {
        // Choose a file name that is unused even if the clock has not advanced since the last rotation.
        let (names, mut time) = (RotatedNames::of(&self.path), SystemTime::now());
        while ["", COMPRESSED_SUFFIX].iter().any(|suffix| names.path(&stamp(time), suffix).exists()) {
            time += Duration::from_millis(1);
        }
        fs::rename(&self.path, names.path(&stamp(time), ""))?;
        let previous = self.cleanup.take();
        let clean_up = move || {
            drop(previous.map(JoinHandle::join));
            if let Err(error) = names.clean_up(rotation, time) {
                tracing::warn!("cannot delete or compress the rotated log files in {}: {error}", names.dir.display());
            }
        };
        self.cleanup = Some(std::thread::Builder::new().name("log-rotation".to_owned()).spawn(clean_up)?);
        Ok(())
    }
}

impl Write for LogFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let mut at_path = fs::metadata(&self.path).ok();
        if let (Some(rotation), Some(found)) = (self.rotation, &at_path)
            && found.is_file()
            && found.len() > 0
            && found.len() + lines.len() as u64 > rotation.bytes_max
            // If the rotation fails, the file grows beyond its limit, which is better than losing lines.
            && self.rotate(rotation).is_ok()
        {
            at_path = None;
        }
        let identity = |file: Metadata| (file.dev(), file.ino());
        let opened = self.file.as_ref().and_then(|file| file.metadata().ok());
        if opened.is_none() || opened.map(identity) != at_path.map(identity) {
            // If the path cannot be opened, keep writing to the file that was moved away. Lines in a deleted file
            // would be lost without being counted.
            let is_linked = |file: &File| file.metadata().is_ok_and(|found| found.nlink() > 0);
            self.file = append_to(&self.path).ok().or_else(|| self.file.take().filter(is_linked));
        }
        self.file.as_mut().ok_or(io::ErrorKind::NotFound)?.write(lines)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

fn stamp(time: SystemTime) -> String {
    utc_text(time)[..STAMP_FORM.len()].replace(':', "-")
}

/// The names of the rotated files of one log. As in etcd, `member.log` becomes `member-TIME.log`.
struct RotatedNames {
    dir: PathBuf,
    prefix: String,
    extension: String,
}

impl RotatedNames {
    fn of(path: &Path) -> RotatedNames {
        RotatedNames {
            dir: path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned(),
            prefix: format!("{}-", path.file_stem().unwrap_or_default().display()),
            extension: path.extension().map(|extension| format!(".{}", extension.display())).unwrap_or_default(),
        }
    }

    fn path(&self, stamp: &str, suffix: &str) -> PathBuf {
        self.dir.join(format!("{}{stamp}{}{suffix}", self.prefix, self.extension))
    }

    fn stamp_in<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (stamp, rest) = name.strip_prefix(&self.prefix)?.split_at_checked(STAMP_FORM.len())?;
        let has_form = stamp.replace(|letter: char| letter.is_ascii_digit(), "0") == STAMP_FORM;
        (has_form && ["", COMPRESSED_SUFFIX].contains(&rest.strip_prefix(&self.extension)?)).then_some(stamp)
    }

    fn clean_up(&self, rotation: LogRotation, now: SystemTime) -> io::Result<()> {
        let mut stamps = std::collections::BTreeSet::new();
        for entry in fs::read_dir(&self.dir)? {
            stamps.extend(entry?.file_name().to_str().and_then(|name| self.stamp_in(name)).map(str::to_owned));
        }
        let oldest = rotation.age_max.and_then(|age| now.checked_sub(age)).filter(|time| *time > UNIX_EPOCH);
        let oldest = oldest.map(stamp).unwrap_or_default();
        for (newer, stamp) in stamps.iter().rev().enumerate() {
            let (plain, compressed) = (self.path(stamp, ""), self.path(stamp, COMPRESSED_SUFFIX));
            if *stamp < oldest || rotation.files_max.is_some_and(|most| newer >= most) {
                [plain, compressed].iter().filter(|path| path.exists()).try_for_each(fs::remove_file)?;
            } else if rotation.compresses && plain.exists() {
                let mut encoder = GzEncoder::new(File::create(&compressed)?, Compression::fast());
                io::copy(&mut File::open(&plain)?, &mut encoder)?;
                encoder.finish()?.sync_all()?;
                fs::remove_file(&plain)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_log_file_is_reopened_after_it_is_moved() {
        let dir = tempfile::tempdir().unwrap();
        let (path, moved) = (dir.path().join("member.log"), dir.path().join("member.log.1"));
        let mut file = LogFile::open(&path, None).unwrap();
        file.write_all(b"old\n").unwrap();
        fs::rename(&path, &moved).unwrap();
        file.write_all(b"new\n").unwrap();
        assert_eq!([moved, path].map(|path| fs::read_to_string(path).unwrap()), ["old\n", "new\n"]);
    }

    #[test]
    fn writes_fail_while_the_directory_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let mut file = LogFile::open(&path, None).unwrap();
        fs::remove_dir_all(&dir).unwrap();
        assert!(file.write_all(b"lost\n").is_err());
        fs::create_dir(&dir).unwrap();
        file.write_all(b"kept\n").unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "kept\n");
    }

    #[test]
    fn rotation_keeps_and_compresses_the_newest_files_and_ignores_unrelated_files() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["member-2001-01-01T00-00-00.000.log", "member-audit.log"] {
            fs::write(dir.path().join(name), "other\n").unwrap();
        }
        let rotation = LogRotation {
            bytes_max: 4,
            files_max: Some(2),
            age_max: Some(Duration::from_secs(3600)),
            compresses: true,
        };
        let mut file = LogFile::open(&dir.path().join("member.log"), Some(rotation)).unwrap();
        let mut write = |lines: &[&str]| {
            for line in lines {
                file.write_all(line.as_bytes()).unwrap();
                drop(file.cleanup.take().map(JoinHandle::join));
            }
            let mut paths: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
            paths.sort();
            let read = |path: &PathBuf| {
                if path.extension().unwrap() != "gz" {
                    return fs::read_to_string(path).unwrap();
                }
                let mut text = "gz ".to_owned();
                flate2::read::GzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
                text
            };
            paths.iter().map(read).collect::<Vec<_>>()
        };
        assert_eq!(write(&["1\n", "2\n", "3\n"]), ["gz 1\n2\n", "other\n", "3\n"], "the file from 2001 is too old");
        assert_eq!(write(&["444\n", "555\n"]), ["gz 3\n", "gz 444\n", "other\n", "555\n"]);
    }
}
