//! Encodes the result of a range or a read-only transaction. A long one is sent in pieces.
//!
//! The *envelope* of a message is its encoding without the keys: the bytes before, between and after the lists of keys.
//!
//! Promises: the pieces add up to the bytes of the message encoded whole. A response that fails midway never looks
//! complete.

use std::io;

use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use serde::Serialize;

use crate::call::{Call, header};
use crate::convert;
use crate::failure::Failure;
use crate::limits::CALL_MAX;
use crate::protocol::Protocol;
use crate::store::{EtcdError, EtcdNamespace, ReadOptions, SizedRead};
use tetrarch_etcd_client::Code;
use tetrarch_etcd_client::messages::{self as wire, RangeResponse, TxnResponse};
use tetrarch_model::etcd::KeyValue;
use tetrarch_service::ErrorCode;
use tetrarch_service::request_counts::RequestKind;

// The numbers of the fields that lead to keys.
const RANGE_KVS: u32 = 2;
const TXN_RESPONSES: u32 = 3;
const STEP_RANGE: u32 = 1;
const STEP_TXN: u32 = 4;

/// The encoded lengths of the keys of the ranges in a message, depth first.
type Lengths<'a> = &'a mut dyn Iterator<Item = usize>;

/// A part of a protobuf message.
pub(super) enum Segment {
    Encoded(Vec<u8>),
    /// A list of keys of this length.
    Keys(usize),
}

fn length_of(segments: &[Segment]) -> usize {
    let length = |segment: &Segment| match segment {
        Segment::Encoded(bytes) => bytes.len(),
        Segment::Keys(length) => *length,
    };
    segments.iter().map(length).sum()
}

/// Turns a message into a field of another one.
fn field(number: u32, mut segments: Vec<Segment>) -> Vec<Segment> {
    let mut head = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut head);
    encode_varint(length_of(&segments) as u64, &mut head);
    segments.insert(0, Segment::Encoded(head));
    segments
}

/// The response to a read.
pub(super) trait ReadResponse: Message + Serialize + Sized {
    fn of(response: TxnResponse) -> Self;

    /// Encodes a response without keys, and leaves room for them.
    fn segments(self, lengths: Lengths<'_>) -> Vec<Segment>;

    /// Puts one empty key where keys will be.
    fn mark(&mut self, lengths: Lengths<'_>);
}

impl ReadResponse for RangeResponse {
    fn of(TxnResponse { header, mut responses, .. }: TxnResponse) -> Self {
        Self { header, ..responses.pop().and_then(|step| step.response_range).unwrap_or_default() }
    }

    fn segments(mut self, lengths: Lengths<'_>) -> Vec<Segment> {
        let head = Self { header: self.header.take(), ..Self::default() };
        let keys = Segment::Keys(lengths.next().unwrap_or(0));
        vec![Segment::Encoded(head.encode_to_vec()), keys, Segment::Encoded(self.encode_to_vec())]
    }

    fn mark(&mut self, lengths: Lengths<'_>) {
        self.kvs.extend((lengths.next() > Some(0)).then(wire::KeyValue::default));
    }
}

impl ReadResponse for TxnResponse {
    fn of(response: TxnResponse) -> Self {
        response
    }

    fn segments(mut self, lengths: Lengths<'_>) -> Vec<Segment> {
        let steps = std::mem::take(&mut self.responses);
        let mut segments = vec![Segment::Encoded(self.encode_to_vec())];
        for step in steps {
            let step = match step.response_range {
                Some(range) => field(STEP_RANGE, range.segments(lengths)),
                None => field(STEP_TXN, step.response_txn.unwrap_or_default().segments(lengths)),
            };
            segments.extend(field(TXN_RESPONSES, step));
        }
        segments
    }

    fn mark(&mut self, lengths: Lengths<'_>) {
        for step in &mut self.responses {
            step.response_range.iter_mut().for_each(|range| range.mark(lengths));
            step.response_txn.iter_mut().for_each(|nested| nested.mark(lengths));
        }
    }
}

/// Returns the bytes before each list of keys that is not empty, and those after the last.
fn envelope(
    protocol: Protocol,
    mut outline: impl ReadResponse,
    lengths: Lengths<'_>,
) -> Vec<Bytes> {
    if protocol == Protocol::Gateway {
        outline.mark(lengths);
        let text = serde_json::to_string(&outline).expect("a message holds only JSON values");
        let text = text.replace(r#""kvs":[{}]"#, "\"kvs\":[\n]");
        return text.lines().map(|part| part.to_owned().into()).collect();
    }
    let (segments, mut parts, mut part) = (outline.segments(lengths), Vec::new(), vec![0]);
    part.put_u32(u32::try_from(length_of(&segments)).unwrap_or(u32::MAX));
    for segment in segments {
        match segment {
            Segment::Encoded(bytes) => part.extend(bytes),
            Segment::Keys(0) => {}
            Segment::Keys(_) => parts.push(std::mem::take(&mut part).into()),
        }
    }
    parts.push(part.into());
    parts
}

fn measure(found: &KeyValue) -> usize {
    message::encoded_len(RANGE_KVS, &convert::key_value(found.clone()))
}

fn protobuf_keys(keys: Vec<KeyValue>, _are_first: bool) -> Vec<u8> {
    let keys: Vec<_> = keys.into_iter().map(convert::key_value).collect();
    let mut encoded = Vec::with_capacity(message::encoded_len_repeated(RANGE_KVS, &keys));
    message::encode_repeated(RANGE_KVS, &keys, &mut encoded);
    encoded
}

fn json_keys(keys: Vec<KeyValue>, are_first: bool) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(keys.iter().map(KeyValue::bytes).sum::<usize>() / 3 * 4);
    for found in keys {
        if !(are_first && encoded.is_empty()) {
            encoded.push(b',');
        }
        serde_json::to_writer(&mut encoded, &convert::key_value(found))
            .expect("a message holds only JSON values");
    }
    encoded
}

pub(super) fn options(is_serializable: bool) -> ReadOptions {
    ReadOptions { is_serializable, measure }
}

/// Clients repeat a read only after `UNAVAILABLE`, so a busy node uses that code.
fn failure(error: EtcdError) -> Failure {
    match error {
        EtcdError::Service(error) if error.error_code() == ErrorCode::Overloaded => {
            Failure::new(Code::UNAVAILABLE, error)
        }
        other => other.into(),
    }
}

/// Waits for a step of a read, unless its call ends first.
pub(super) async fn in_time<T>(
    ended: impl Future<Output = Failure>,
    step: impl Future<Output = Result<T, EtcdError>> + Unpin,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        done = step => done.map_err(failure),
        ended = async { tokio::time::timeout(CALL_MAX, ended).await } => Err(ended.unwrap_or_else(|_late| {
            Failure::new(Code::UNAVAILABLE, "the read takes too long: try again, or read fewer keys")
        })),
    }
}

/// Returns the response with a result.
pub(super) async fn respond<M: ReadResponse>(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    mut sized: SizedRead,
) -> Result<Response, Failure> {
    call.request.count_for(namespace.name(), RequestKind::Read);
    let (protocol, header) = (call.protocol, header(call.service(), namespace, sized.revision));
    if sized.is_short() {
        let (_, whole, _memory) = sized.whole().await.map_err(failure)?;
        return Ok(
            protocol.respond(&M::of(convert::txn_response(header, whole)), call.service().memory())
        );
    }
    let outline = M::of(convert::txn_response(header, std::mem::take(&mut sized.outline)));
    let mut envelope = envelope(protocol, outline, &mut sized.lengths()).into_iter();
    let mut pieces =
        sized.pieces(if protocol == Protocol::Grpc { protobuf_keys } else { json_keys }).boxed();
    // A read queues for its memory before the response begins, while a failure can still have a status.
    let first = in_time(call.ended(), pieces.try_next()).await?;
    let frames = async_stream::try_stream! {
        let (mut last_range, mut failed) = (None, None);
        for await piece in stream::iter(first.map(Ok)).chain(pieces) {
            match piece {
                Ok((range, piece)) => {
                    if last_range.replace(range) != Some(range) {
                        yield Frame::data(envelope.next().unwrap_or_default());
                    }
                    yield Frame::data(piece);
                }
                Err(error) if protocol == Protocol::Gateway => Err(io::Error::other(error))?,
                Err(error) => failed = Some(failure(error)),
            }
        }
        let end = envelope.next().filter(|_| failed.is_none()).map(Frame::data);
        for frame in end.into_iter().chain(protocol.last_frame(failed.as_ref())) {
            yield frame;
        }
    };
    Ok(protocol.with_body(Body::new(StreamBody::new(frames.map(|frame: io::Result<_>| frame)))))
}

#[cfg(test)]
mod tests {
    use tetrarch_etcd_client::frames;
    use tetrarch_model::etcd::{RangeResult, StepResult, TxnResult};

    use super::*;

    fn response(lists: &[Vec<KeyValue>; 3]) -> TxnResponse {
        let [a, b, c] = lists
            .clone()
            .map(|keys| (7, StepResult::Range(RangeResult { keys, count: 9, more: true })));
        let txn = |results| (7, StepResult::Txn(TxnResult { succeeded: false, results }));
        let header = wire::ResponseHeader { revision: 7, ..Default::default() };
        let results = vec![a, txn(vec![txn(vec![]), b]), c];
        convert::txn_response(Some(header), TxnResult { succeeded: true, results })
    }

    fn check<M: ReadResponse>(all: &[Vec<KeyValue>; 3], lists: &[Vec<KeyValue>]) {
        let (whole, mut frame) = (M::of(response(all)), Vec::new());
        frames::write(&whole, &mut frame);
        for (protocol, expected) in
            [(Protocol::Grpc, frame), (Protocol::Gateway, serde_json::to_vec(&whole).unwrap())]
        {
            let encode = if protocol == Protocol::Grpc { protobuf_keys } else { json_keys };
            let mut lengths = lists.iter().map(|keys| keys.iter().map(measure).sum());
            let (mut sent, mut lists) = (Vec::new(), lists.iter().filter(|it| !it.is_empty()));
            for part in envelope(protocol, M::of(response(&Default::default())), &mut lengths) {
                sent.extend(part);
                for (number, keys) in
                    lists.next().into_iter().flat_map(|it| it.chunks(2)).enumerate()
                {
                    sent.extend(encode(keys.to_vec(), number == 0));
                }
            }
            assert_eq!(sent, expected, "{protocol:?}");
        }
    }

    #[test]
    fn pieces_add_up_to_the_whole_message() {
        let key = |n: usize| KeyValue {
            key: "k".into(),
            value: vec![7; n * n * 5_000].into(),
            lease: -1,
            ..KeyValue::default()
        };
        for shape in 0..64 {
            let lists =
                [shape % 4, shape / 4 % 4, shape / 16].map(|keys| (0..keys).map(key).collect());
            check::<TxnResponse>(&lists, &lists);
            check::<RangeResponse>(&lists, &lists[2..]);
        }
    }
}
