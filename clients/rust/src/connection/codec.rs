//! The Protobuf codec of unary calls.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// tonic's default allocates 8 KiB twice for each call. The buffers grow if a message needs more.
const BUFFER_BYTES: usize = 512;
/// Only affects streams.
const YIELD_BYTES: usize = 32 << 10;

pub(super) struct UnaryCodec<Q, R>(pub PhantomData<(Q, R)>);

impl<Q: Message + 'static, R: Message + Default + 'static> Codec for UnaryCodec<Q, R> {
    type Encode = Q;
    type Decode = R;
    type Encoder = ProstEncoder<Q>;
    type Decoder = ProstDecoder<R>;

    fn encoder(&mut self) -> ProstEncoder<Q> {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> ProstDecoder<R> {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
