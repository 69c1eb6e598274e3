//! gRPC message compression, for the messages that bypass tonic's codec.

use std::io::{Read, Write};

use flate2::{Compression, bufread, write};
use http::HeaderMap;
use tonic::Status;

pub(super) const ENCODING: &str = "grpc-encoding";

#[derive(Clone, Copy, Debug)]
pub(crate) enum MessageEncoding {
    Gzip,
    Deflate,
}

impl MessageEncoding {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }

    pub(super) fn of_request(headers: &HeaderMap) -> Option<Self> {
        let name = headers.get(ENCODING)?;
        [Self::Gzip, Self::Deflate].into_iter().find(|encoding| name == encoding.name())
    }

    pub(super) fn is_accepted(self, headers: &HeaderMap) -> bool {
        let accepted = headers.get("grpc-accept-encoding").and_then(|names| names.to_str().ok()).unwrap_or_default();
        accepted.split(',').any(|name| name.trim() == self.name())
    }

    /// Appends the decompressed message to `out`.
    pub(super) fn decompress(self, message: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), Status> {
        let limit = bytes_max as u64 + 1;
        let read = match self {
            Self::Gzip => bufread::GzDecoder::new(message).take(limit).read_to_end(out),
            Self::Deflate => bufread::ZlibDecoder::new(message).take(limit).read_to_end(out),
        };
        match read {
            Ok(length) if length <= bytes_max => Ok(()),
            Ok(_) => Err(Status::resource_exhausted(format!(
                "grpc: received message after decompression larger than max {bytes_max}"
            ))),
            Err(error) => Err(Status::internal(format!("grpc: failed to decompress the received message: {error}"))),
        }
    }

    pub(crate) fn compress(self, chunks: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
        let mut out = Vec::new();
        let mut encoder: Box<dyn Write> = match self {
            Self::Gzip => Box::new(write::GzEncoder::new(&mut out, Compression::default())),
            Self::Deflate => Box::new(write::ZlibEncoder::new(&mut out, Compression::default())),
        };
        chunks.for_each(|chunk| encoder.write_all(&chunk).expect("writing to a Vec cannot fail"));
        // Dropping the encoder writes the end of the stream.
        drop(encoder);
        out
    }
}
