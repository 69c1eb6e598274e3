//! The list of checkpoint files that begins a snapshot transfer.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_datadir::checkpoints::{RUNS_MAX, RunFile, RunKind};
use quorate_state::RunEnd;

use super::PeerFrameError;
use super::fields::{u8_of, u64_of};

pub(super) fn put_runs(runs: &[RunFile], out: &mut BytesMut) {
    out.put_u8(u8::try_from(runs.len()).expect("few runs"));
    for RunFile { kind, end, chunks, bytes } in runs {
        out.put_u8(u8::from(*kind == RunKind::Changes));
        out.put_u64_le(end.index);
        out.put_u32_le(end.crc);
        out.put_u32_le(*chunks);
        out.put_u64_le(*bytes);
    }
}

pub(super) fn runs(body: &mut Bytes) -> Result<Vec<RunFile>, PeerFrameError> {
    let count = usize::from(u8_of(body)?);
    if count > RUNS_MAX {
        return Err(PeerFrameError::Runs { count });
    }
    let u32_of = |body: &mut Bytes| body.try_get_u32_le().map_err(|_| PeerFrameError::Short);
    let run = |body: &mut Bytes| {
        let kind = match u8_of(body)? {
            0 => RunKind::Whole,
            1 => RunKind::Changes,
            other => return Err(PeerFrameError::Kind(other)),
        };
        let end = RunEnd { index: u64_of(body)?, crc: u32_of(body)? };
        Ok(RunFile { kind, end, chunks: u32_of(body)?, bytes: u64_of(body)? })
    };
    (0..count).map(|_| run(body)).collect()
}
