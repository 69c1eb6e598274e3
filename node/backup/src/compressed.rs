//! Unpacks a compressed backup into a temporary file, because its pages are read in random order.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use flate2::bufread::MultiGzDecoder;
use zip::ZipArchive;

use crate::file::BackupError;

/// Opens the file, or an unpacked copy that is deleted when it is closed.
pub(crate) fn open(path: &Path) -> Result<File, BackupError> {
    let (file, mut magic) = (File::open(path)?, [0; 4]);
    let length = file.read_at(&mut magic, 0)?;
    let other = |format: &str, command: &str| {
        Err(BackupError::Compressed(format!("it is compressed with {format}: decompress it with {command} first")))
    };
    match &magic[..length] {
        [0x1f, 0x8b, ..] => unpack(MultiGzDecoder::new(BufReader::new(file)), path),
        b"PK\x03\x04" => unzip(file, path),
        [0x28, 0xb5, 0x2f, 0xfd] => other("Zstandard", "unzstd"),
        b"\xfd7zX" => other("xz", "unxz"),
        [b'B', b'Z', b'h', _] => other("bzip2", "bunzip2"),
        _ => Ok(file),
    }
}

fn unzip(file: File, path: &Path) -> Result<File, BackupError> {
    let invalid = |error| BackupError::Compressed(format!("{error}: extract the ZIP archive with unzip first"));
    let mut archive = ZipArchive::new(file).map_err(invalid)?;
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index).map_err(invalid)?;
        // macOS adds the attributes of each file in a folder of this name.
        if !entry.is_dir() && !entry.name_raw().starts_with(b"__MACOSX/") {
            files.push(index);
        }
    }
    let [index] = files[..] else {
        return Err(BackupError::Compressed(format!(
            "the ZIP archive has {} files: extract the snapshot first",
            files.len()
        )));
    };
    unpack(archive.by_index(index).map_err(invalid)?, path)
}

/// Writes the content to `TMPDIR`, or next to `source` if that fails, as in a container with a read-only root.
fn unpack(mut content: impl Read, source: &Path) -> Result<File, BackupError> {
    let unwritable = |error: io::Error| {
        BackupError::Compressed(format!("{error}: set TMPDIR to a writable directory with space for the unpacked file"))
    };
    let beside = |_| tempfile::tempfile_in(std::path::absolute(source)?.with_file_name(""));
    let mut unpacked = tempfile::tempfile().or_else(beside).map_err(unwritable)?;
    match io::copy(&mut content, &mut unpacked) {
        Ok(_) => Ok(unpacked),
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Err(unwritable(error))
        }
        Err(error) if error.raw_os_error().is_some() => Err(error.into()),
        Err(_) => Err(BackupError::Changed),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Seek, Write};

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    fn opened(bytes: &[u8]) -> Result<String, String> {
        let stored = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&stored, bytes).unwrap();
        let mut file = open(stored.path()).map_err(|error| error.to_string())?;
        file.rewind().unwrap();
        Ok(io::read_to_string(file).unwrap())
    }

    fn zipped(names: &[&str]) -> Vec<u8> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for name in names {
            archive.start_file(*name, SimpleFileOptions::default()).unwrap();
            archive.write_all(name.as_bytes()).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    #[test]
    fn gzip_and_zip_are_unpacked_and_other_formats_are_named() {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(b"snapshot").unwrap();
        let gzip = gzip.finish().unwrap();
        for bytes in [&gzip[..], &zipped(&["__MACOSX/._snapshot", "snapshot"]), b"snapshot"] {
            assert_eq!(opened(bytes).as_deref(), Ok("snapshot"));
        }
        for (bytes, expected) in [
            (&gzip[..gzip.len() - 3], "truncated"),
            (&zipped(&["monday", "tuesday"]), "has 2 files"),
            (&[0x28, 0xb5, 0x2f, 0xfd, 0], "unzstd"),
        ] {
            assert!(opened(bytes).unwrap_err().contains(expected), "{expected}");
        }
    }
}
