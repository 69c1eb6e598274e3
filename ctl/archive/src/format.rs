//! The envelope of every archived object: `QLOG`, a version byte, a protobuf message, and the CRC32C of all three.

use bytes::Bytes;
use prost::Message;

use crate::error::{ArchiveError, damaged};

const MAGIC: &[u8] = b"QLOG";
const VERSION: u8 = 1;

pub fn encode_object(message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(MAGIC.len() + 1 + message.encoded_len() + size_of::<u32>());
    bytes.extend(MAGIC);
    bytes.push(VERSION);
    message.encode(&mut bytes).expect("encoding into a Vec cannot run out of space");
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes.into()
}

/// # Errors
/// Fails if the object is damaged or has a newer format.
pub fn decode_object<M: Message + Default>(bytes: &Bytes) -> Result<M, ArchiveError> {
    let intact = bytes.split_last_chunk().filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
    match intact.and_then(|(body, _)| body.strip_prefix(MAGIC)) {
        Some([VERSION, message @ ..]) => M::decode(bytes.slice_ref(message)).map_err(damaged),
        Some([version, ..]) => Err(ArchiveError::Newer(format!("archive format {version}"))),
        Some([]) | None => Err(damaged("an object's checksum or header is wrong")),
    }
}
