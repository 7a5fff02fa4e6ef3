//! A protobuf codec with bounded memory use.
//!
//! Buffers start small, whereas tonic's own take 8 KiB in each direction of every stream, even an idle one. Only bodies
//! may make a message large, because the two bytes of an empty list entry become hundreds when they are decoded.

use std::any::{Any, TypeId};
use std::marker::PhantomData;

use prost::bytes::{Buf as _, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

const INITIAL_BYTES: usize = 256;
/// Messages of a stream that are ready at the same time are written together, up to this size.
const CHUNK_BYTES: usize = 32 * 1024;
/// The size limit of a message, excluding bodies.
const FIELD_BYTES_MAX: usize = 4 << 20;
/// The overhead that is counted for each nested entry that leads to a body, in addition to its bytes.
const ENTRY_BYTES: usize = 64;

#[derive(Default)]
pub(crate) struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T: prost::Message + 'static, U: prost::Message + Default + 'static> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Bounded<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(INITIAL_BYTES, CHUNK_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        Bounded(ProstDecoder::new(BufferSettings::new(INITIAL_BYTES, CHUNK_BYTES)))
    }
}

pub(crate) struct Bounded<U>(ProstDecoder<U>);

impl<U: prost::Message + Default + 'static> Decoder for Bounded<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        check_size::<U>(buffer.chunk())?;
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Decodes a message without copying its bodies.
///
/// # Errors
/// Fails if the message is not valid protobuf, or if its other fields are too large.
#[inline]
pub fn decode<U: prost::Message + Default + 'static>(encoded: Bytes) -> Result<U, Status> {
    check_size::<U>(&encoded)?;
    let mut message = U::default();
    // Most sends have one message, and the list would start with room for four.
    if let Some(send) = (&mut message as &mut dyn Any).downcast_mut::<crate::SendMessageRequest>() {
        send.messages = Vec::with_capacity(1);
    }
    message.merge(encoded).map_err(|error| Status::internal(error.to_string()))?;
    Ok(message)
}

fn check_size<U: 'static>(encoded: &[u8]) -> Result<(), Status> {
    let may_be_over = encoded.len() > FIELD_BYTES_MAX / ENTRY_BYTES;
    if may_be_over && field_bytes(encoded, path_to_body::<U>()).is_none_or(|bytes| bytes > FIELD_BYTES_MAX) {
        let text =
            format!("the message is not valid protobuf, or exceeds {FIELD_BYTES_MAX} bytes excluding its bodies");
        return Err(Status::resource_exhausted(text));
    }
    Ok(())
}

/// The field numbers that lead from a message to a body.
fn path_to_body<U: 'static>() -> &'static [u32] {
    macro_rules! is {
        ($message:ident) => {
            TypeId::of::<U>() == TypeId::of::<crate::$message>()
        };
    }
    if is!(SendMessageRequest) {
        &[1, 4]
    } else if is!(ReceiveMessageResponse) || is!(PullMessageResponse) {
        &[2, 4]
    } else if is!(TelemetryCommand) {
        &[5, 1, 4]
    } else {
        &[]
    }
}

/// The size of an encoded message without the bodies at `path`. `None` if it is malformed.
fn field_bytes(mut encoded: &[u8], path: &[u32]) -> Option<usize> {
    let mut bytes = encoded.len();
    let Some((&next, further)) = path.split_first() else { return Some(bytes) };
    while !encoded.is_empty() {
        let (number, wire_type) = encoding::decode_key(&mut encoded).ok()?;
        if (number, wire_type) != (next, WireType::LengthDelimited) {
            encoding::skip_field(wire_type, number, &mut encoded, DecodeContext::default()).ok()?;
            continue;
        }
        let length = prost::decode_length_delimiter(&mut encoded).ok()?;
        let inner = encoded.split_off(..length)?;
        bytes = bytes - length + if further.is_empty() { 0 } else { ENTRY_BYTES + field_bytes(inner, further)? };
    }
    Some(bytes)
}
