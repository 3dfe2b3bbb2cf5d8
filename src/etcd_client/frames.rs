//! The frames of gRPC: one byte that says whether the message is compressed, its length in four bytes, and the
//! message.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::{Code, Status};

/// The bytes before a message.
pub const PREFIX_BYTES: usize = 5;

/// Appends the frame of a message.
pub fn write(message: &impl Message, out: &mut Vec<u8>) {
    let length = message.encoded_len();
    out.reserve(PREFIX_BYTES + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode(out).expect("a vector has room for every message");
}

/// Returns whether the frame that these bytes begin has a compressed message.
pub fn is_compressed(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|flag| *flag != 0)
}

/// Returns the length of the frame that these bytes begin; `None` while its prefix is incomplete.
///
/// # Errors
///
/// When the message is longer than `bytes_max`.
pub fn length(bytes: &[u8], bytes_max: usize) -> Result<Option<usize>, Status> {
    let Some([_, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > bytes_max {
        let message = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
        return Err(Status::new(Code::RESOURCE_EXHAUSTED, message));
    }
    Ok(Some(PREFIX_BYTES + length))
}

/// Removes the first message from a buffer, if it is complete. A server compresses it only for a client that asks.
///
/// # Errors
///
/// As [`length`].
pub fn take(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Status> {
    let Some(length) = length(buffer, bytes_max)?.filter(|length| *length <= buffer.len()) else {
        return Ok(None);
    };
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length - PREFIX_BYTES).freeze()))
}

/// Decodes a message. Its byte strings share the memory of `bytes`.
///
/// # Errors
///
/// When it is malformed.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::new(Code::INVALID_ARGUMENT, format!("grpc: {error}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::messages::PutRequest;

    proptest! {
        #[test]
        fn messages_arrive_however_their_bytes_are_cut(values: Vec<Vec<u8>>, cut in 1_usize..40) {
            let put = |value: Vec<u8>| PutRequest { value: value.into(), ..PutRequest::default() };
            let (sent, mut bytes): (Vec<_>, _) = (values.into_iter().map(put).collect(), Vec::new());
            sent.iter().for_each(|message| write(message, &mut bytes));
            let (mut buffer, mut received) = (BytesMut::new(), Vec::<PutRequest>::new());
            for part in bytes.chunks(cut) {
                buffer.extend_from_slice(part);
                while let Some(message) = take(&mut buffer, 1024).unwrap() {
                    received.push(decode(message).unwrap());
                }
            }
            prop_assert_eq!(received, sent);
        }
    }
}
