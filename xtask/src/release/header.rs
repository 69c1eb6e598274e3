//! Reads the platform and the linkage of a program from its ELF or Mach-O header.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};

use super::platform::{DARWIN_AMD64, DARWIN_ARM64, LINUX_AMD64, LINUX_ARM64, ReleasePlatform};

/// The number of bytes to read from the start of a program. This is enough because linkers put the ELF program headers
/// directly after the file header.
const HEADER_BYTES_MAX: u64 = 64 << 10;
/// The magic numbers of 64-bit little-endian files.
const ELF: &[u8] = b"\x7fELF\x02\x01";
const MACH_O: &[u8] = b"\xcf\xfa\xed\xfe";
const PT_INTERP: u32 = 3;

#[derive(PartialEq, Eq, Debug)]
pub struct ProgramHeader {
    pub platform: ReleasePlatform,
    /// True for a Linux program that needs a dynamic loader.
    pub needs_loader: bool,
}

pub fn read(program: &Path) -> Result<ProgramHeader> {
    let mut bytes = Vec::new();
    File::open(program)
        .and_then(|file| file.take(HEADER_BYTES_MAX).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", program.display()))?;
    parse(&bytes).with_context(|| format!("{} is not an executable for a supported platform", program.display()))
}

fn parse(bytes: &[u8]) -> Option<ProgramHeader> {
    if bytes.starts_with(MACH_O) {
        let platform = match u32::from_le_bytes(field(bytes, 4)?) {
            0x0100_0007 => DARWIN_AMD64,
            0x0100_000c => DARWIN_ARM64,
            _ => return None,
        };
        return Some(ProgramHeader { platform, needs_loader: false });
    }
    if !bytes.starts_with(ELF) {
        return None;
    }
    let short = |offset| field(bytes, offset).map(u16::from_le_bytes).map(usize::from);
    let platform = match short(18)? {
        62 => LINUX_AMD64,
        183 => LINUX_ARM64,
        _ => return None,
    };
    let table = bytes.get(usize::try_from(u64::from_le_bytes(field(bytes, 32)?)).ok()?..)?;
    let (entry_bytes, entries) = (short(54)?, short(56)?);
    let mut needs_loader = false;
    for entry in 0..entries {
        needs_loader |= u32::from_le_bytes(field(table, entry * entry_bytes)?) == PT_INTERP;
    }
    Some(ProgramHeader { platform, needs_loader })
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::release::platform::PLATFORMS;

    /// Builds the header of a program without code, for tests.
    pub fn example(platform: ReleasePlatform, needs_loader: bool) -> Vec<u8> {
        let is_arm = platform.arch == "arm64";
        if !platform.is_linux() {
            return [MACH_O, &[if is_arm { 12 } else { 7 }, 0, 0, 1]].concat();
        }
        let mut bytes = ELF.to_vec();
        bytes.resize(124, 0);
        let second_segment = if needs_loader { 3 } else { 1 };
        for (offset, value) in [(18, if is_arm { 183 } else { 62 }), (32, 64), (54, 56), (56, 2), (120, second_segment)]
        {
            bytes[offset] = value;
        }
        bytes
    }

    #[test]
    fn the_platform_is_recognized_from_an_executable_header_unless_it_is_truncated() {
        for platform in PLATFORMS {
            let bytes = example(platform, false);
            assert_eq!(parse(&bytes), Some(ProgramHeader { platform, needs_loader: false }));
            assert!((0..bytes.len()).all(|length| parse(&bytes[..length]).is_none()), "{platform}");
        }
        assert_eq!(parse(b"#!/bin/sh\n"), None);
    }

    #[test]
    fn the_system_shell_is_detected_as_dynamically_linked_for_the_host_platform() {
        let expected = ProgramHeader { platform: ReleasePlatform::host().unwrap(), needs_loader: true };
        assert_eq!(read(Path::new("/bin/sh")).unwrap(), expected);
    }
}
