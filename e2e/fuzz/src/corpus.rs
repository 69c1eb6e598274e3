//! The corpus archive of a fuzz target. It is a single file with one line of hexadecimal digits per input, sorted and
//! without duplicates.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub type Inputs = BTreeSet<Vec<u8>>;

pub fn archive_of(corpus: &Path, target: &str) -> PathBuf {
    corpus.join(format!("{target}.hex"))
}

/// Reads a corpus archive. A missing file counts as an empty corpus, as is the case for a new target.
pub fn read(archive: &Path) -> Result<Inputs> {
    let text = match fs::read_to_string(archive) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        other => other.with_context(|| format!("cannot read {}", archive.display()))?,
    };
    let parse = |(number, line): (u32, &str)| {
        let bytes = (0..line.len()).step_by(2).map(|at| u8::from_str_radix(line.get(at..at + 2)?, 16).ok());
        let input: Option<Vec<u8>> = bytes.collect();
        input.with_context(|| format!("{}:{number}: expected pairs of hexadecimal digits", archive.display()))
    };
    (1..).zip(text.lines()).map(parse).collect()
}

pub fn write(archive: &Path, inputs: &Inputs) -> Result<()> {
    let text: String = inputs.iter().map(|input| hex(input) + "\n").collect();
    fs::write(archive, text).with_context(|| format!("cannot write {}", archive.display()))
}

/// Writes each input into a file of its own, as libFuzzer expects.
pub fn unpack(archive: &Path, dir: &Path) -> Result<()> {
    for (line, input) in (1..).zip(read(archive)?) {
        let file = dir.join(format!("line-{line:04}"));
        fs::write(&file, input).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Replaces the inputs of an archive with the files in `dir`.
pub fn pack(archive: &Path, dir: &Path) -> Result<()> {
    let inputs = fs::read_dir(dir).and_then(|files| files.map(|file| fs::read(file?.path())).collect());
    write(archive, &inputs.with_context(|| format!("cannot read the files in {}", dir.display()))?)
}

pub(crate) fn hex(input: &[u8]) -> String {
    input.iter().map(|byte| format!("{byte:02x}")).collect()
}
