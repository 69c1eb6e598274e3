//! What was left of leases that nobody had renewed for long, so that the next leader goes on from there and not from their whole time.
//!
//! A leader notes it, and takes the note back before it acknowledges a renewal. Its commands may overtake each other on their way to the
//! log, so each has a number: a note that comes after something was taken back by a later command is ignored. To take a note back is right
//! at any time. Both hold in the term of their leader only.

use bytes::{Bytes, BytesMut};

use super::codec::{DecodeError, get_i64, get_len, get_u64, put_i64, put_u64};

/// Most leases of one command: a few tens of kilobytes.
pub const REMAINDERS_MAX: usize = 1_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseRemainders {
    pub term: u64,
    /// Rises with each command of a leader.
    pub number: u64,
    pub remainders: Vec<LeaseRemainder>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRemainder {
    pub id: i64,
    /// Tells which lease is meant, as ids are used again.
    pub granted_at: u64,
    /// 0: it was renewed, and its whole time is left.
    pub seconds: u64,
}

impl LeaseRemainders {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let LeaseRemainders { term, number, remainders } = self;
        put_u64(out, *term);
        put_u64(out, *number);
        put_u64(out, remainders.len() as u64);
        for LeaseRemainder { id, granted_at, seconds } in remainders {
            put_i64(out, *id);
            put_u64(out, *granted_at);
            put_u64(out, *seconds);
        }
    }

    pub(crate) fn get(input: &mut Bytes) -> Result<LeaseRemainders, DecodeError> {
        let (term, number) = (get_u64(input, "term")?, get_u64(input, "number")?);
        let remainder = |input: &mut Bytes| {
            Ok(LeaseRemainder {
                id: get_i64(input, "lease")?,
                granted_at: get_u64(input, "index of the grant")?,
                seconds: get_u64(input, "remaining seconds")?,
            })
        };
        let remainders = (0..get_len(input, "remainders")?).map(|_| remainder(input)).collect::<Result<_, _>>()?;
        Ok(LeaseRemainders { term, number, remainders })
    }
}
