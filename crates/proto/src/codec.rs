//! Protobuf encoding and decoding for gRPC, on contiguous memory.
//!
//! tonic's own codec lets prost work directly on its buffer wrappers. prost writes a varint one byte at a time, and
//! each byte then costs a call of `BytesMut::put_slice`, which a build that is optimised for size does not inline. Here
//! prost writes into a plain slice, and reads from [`Bytes`]. The bytes on the wire are the same (ADR-0071).
//!
//! # Not here
//! - The type erasure of unary methods: see `unary.rs`.

use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The codec of a streaming method, which sends messages of type `Out` and receives those of type `In`.
pub(crate) struct StreamCodec<Out, In>(PhantomData<fn(Out) -> In>);

/// Appends the encoding of `message` to `buffer`.
#[expect(unsafe_code, reason = "tonic has no safe way to write into its buffer's spare capacity")]
pub(crate) fn encode(message: &impl Message, buffer: &mut EncodeBuf<'_>) {
    buffer.reserve(message.encoded_len());

    // SAFETY: The slice is used only as a `BufMut`, which neither reads it nor stores uninitialised bytes in it.
    let mut spare = unsafe { buffer.chunk_mut().as_uninit_slice_mut() };
    let capacity = spare.len();
    // prost hides this method from its docs, but `Message::encode` would compute the length a second time. A write past
    // the end panics.
    message.encode_raw(&mut spare);
    let written = capacity - spare.len();

    // SAFETY: A `BufMut` advances only over bytes that have been initialised.
    unsafe { buffer.advance_mut(written) };
}

/// Passes the message in `buffer` to `parse`.
pub(crate) fn decode<M>(
    buffer: &mut DecodeBuf<'_>,
    parse: fn(Bytes) -> Result<M, DecodeError>,
) -> Result<Option<M>, Status> {
    // Despite its name, this shares the buffer's memory.
    let bytes = buffer.copy_to_bytes(buffer.remaining());
    // gRPC prescribes this status code for a message that cannot be parsed.
    parse(bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
}

impl<Out, In> Default for StreamCodec<Out, In> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<Out: Message + 'static, In: Message + Default + 'static> Codec for StreamCodec<Out, In> {
    type Encode = Out;
    type Decode = In;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<Out: Message, In> Encoder for StreamCodec<Out, In> {
    type Item = Out;
    type Error = Status;

    fn encode(&mut self, message: Out, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        encode(&message, buffer);
        Ok(())
    }
}

impl<Out, In: Message + Default> Decoder for StreamCodec<Out, In> {
    type Item = In;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<In>, Status> {
        decode(buffer, In::decode)
    }
}

#[cfg(test)]
mod tests {
    use tonic::Streaming;
    use tonic::codec::EncodeBody;
    use tonic::codegen::tokio_stream;
    use tonic_prost::ProstCodec;

    use super::*;

    /// Sends messages around the size of tonic's initial buffer (8 KiB) through one stream.
    async fn check(
        encoder: impl Encoder<Item = Bytes, Error = Status> + Send + 'static,
        decoder: impl Decoder<Item = Bytes, Error = Status> + Send + 'static,
    ) {
        let lengths = [0, 1, 127, 128].into_iter().chain(8170..8200).chain([0, 1 << 20, 0]);
        let sent: Vec<Bytes> = lengths.map(|length| (0..=250).cycle().take(length).collect()).collect();

        let source = tokio_stream::iter(sent.clone().into_iter().map(Ok));
        let body = EncodeBody::new_client(encoder, source, None, None);
        let mut stream = Streaming::new_request(decoder, body, None, None);
        for message in sent {
            assert_eq!(stream.message().await.expect("the message is valid"), Some(message));
        }
        assert_eq!(stream.message().await.expect("nothing is left over"), None);
    }

    #[tokio::test]
    async fn the_codec_is_compatible_with_that_of_tonic() {
        let mut ours = StreamCodec::<Bytes, Bytes>::default();
        let mut theirs = ProstCodec::<Bytes, Bytes>::default();
        check(ours.encoder(), theirs.decoder()).await;
        check(theirs.encoder(), ours.decoder()).await;
    }
}
