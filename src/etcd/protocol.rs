//! The two encodings of a call: gRPC, and the JSON of the gateway.
//!
//! Promises: a message of the gateway is one chunk of its response, since some clients parse each chunk alone. A long
//! response counts for the memory budget until it is sent.

pub(crate) mod compression;

use std::marker::PhantomData;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use tetrarch_etcd_client::{Code, Status, frames};
use tetrarch_service::limits::MEMORY_UNRESERVED_BYTES;
use tetrarch_service::memory::{MemoryBudget, Purpose, Reservation};

use crate::failure::Failure;
use crate::limits::{
    ERROR_TEXT_BYTES_MAX, SHORT_MESSAGE_BYTES_MAX, STREAM_UNRESERVED_BYTES, TIMEOUT_MAX,
};
use compression::Compression;

/// The encoding of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Gateway,
}

/// A message of a stream, as the gateway has it.
#[derive(Serialize)]
struct Wrapped<M> {
    result: M,
}

pub(crate) fn invalid_json(error: &serde_json::Error) -> Failure {
    Status::new(Code::INVALID_ARGUMENT, error.to_string()).into()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("a message holds only JSON values")
}

fn charged(bytes: Vec<u8>, memory: &MemoryBudget) -> Bytes {
    if bytes.len() > MEMORY_UNRESERVED_BYTES {
        memory.charge(bytes.len()).attach(bytes)
    } else {
        bytes.into()
    }
}

/// Shortens a text that may quote the request.
fn shortened(message: &str) -> String {
    tetrarch_runtime::text::shortened(message, ERROR_TEXT_BYTES_MAX).into_owned()
}

fn trailers(Status { code, message }: &Status) -> HeaderMap {
    Status::new(*code, shortened(message)).trailers()
}

fn add_detail(headers: &mut HeaderMap, failure: &Failure) {
    let text = failure.detail.iter().flat_map(|detail| detail.chars());
    let text: String =
        text.map(|it| if it == ' ' || it.is_ascii_graphic() { it } else { '?' }).collect();
    if let (false, Ok(detail)) = (text.is_empty(), HeaderValue::try_from(shortened(&text))) {
        headers.insert("kv-detail", detail);
    }
}

impl Protocol {
    pub(crate) fn with_body(self, body: Body) -> Response {
        let mut response = Response::new(body);
        let kind = if self == Self::Grpc { "application/grpc" } else { "application/json" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        response
    }

    /// Returns a response with one JSON value.
    pub(crate) fn json(status: u16, value: &serde_json::Value) -> Response {
        let mut response = Self::Gateway.with_body(to_json(value).into());
        *response.status_mut() =
            StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response
    }

    /// Returns the response of a call that has succeeded.
    pub(crate) fn respond(
        self,
        message: &(impl Message + Serialize),
        memory: &MemoryBudget,
    ) -> Response {
        if self == Self::Gateway {
            return self.with_body(charged(to_json(message), memory).into());
        }
        let mut frame = Vec::new();
        frames::write(message, &mut frame);
        let frames = [Frame::data(charged(frame, memory)), Frame::trailers(Status::success())];
        self.with_body(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, !>)))))
    }

    /// Returns the response of a call that has failed.
    pub(crate) fn refuse(self, failure: &Failure) -> Response {
        let Status { code, message } = &failure.status;
        let mut response = match self {
            Self::Grpc => {
                let mut response = self.with_body(Body::empty());
                response.headers_mut().extend(trailers(&failure.status));
                response
                    .headers_mut()
                    .insert("grpc-accept-encoding", HeaderValue::from_static("gzip"));
                response
            }
            Self::Gateway => Self::json(
                code.http_status(),
                &json!({"error": shortened(message), "code": code.0, "message": shortened(message)}),
            ),
        };
        add_detail(response.headers_mut(), failure);
        response
    }

    /// Encodes the messages of a stream.
    pub(crate) fn encode<M: Message + Serialize + 'static>(
        self,
        batches: impl Stream<Item = Result<Vec<M>, Failure>> + Send + 'static,
        memory: MemoryBudget,
    ) -> impl Stream<Item = Result<Bytes, Failure>> + Send + 'static {
        async_stream::try_stream! {
            for await batch in batches {
                let batch = batch?;
                let mut reserved = self.reserve(batch.iter().map(Message::encoded_len).sum(), &memory).await?;
                for chunk in self.chunks(batch) {
                    yield match &mut reserved {
                        Some(reserved) => reserved.split_exactly(chunk.len()).attach(chunk),
                        None => charged(chunk, &memory),
                    };
                }
            }
        }
    }

    /// Returns the bytes that a message still lacks after this piece, or 1 if their number is unknown. A piece never
    /// ends within the prefix of a message.
    fn missing_after(self, mut missing: usize, piece: &[u8]) -> usize {
        if self == Self::Gateway {
            return piece.last().map_or(missing, |last| usize::from(*last != b'\n'));
        }
        while let Some(Ok(Some(length))) =
            piece.get(missing..).map(|rest| frames::length(rest, usize::MAX))
        {
            missing += length;
        }
        missing.saturating_sub(piece.len())
    }

    /// Returns the response of a stream. It ends at the first failure, or between two messages when `ended` is ready.
    pub(crate) fn stream_until(
        self,
        pieces: impl Stream<Item = Result<Bytes, Failure>> + Send + 'static,
        ended: impl Future<Output = Failure> + Send + 'static,
    ) -> Response {
        // Boxed, because the generator would hold them twice.
        let (mut pieces, mut ended) = (pieces.boxed(), Box::pin(ended));
        let frames = async_stream::stream! {
            let mut missing = 0;
            let failure = loop {
                let next = tokio::select! {
                    biased;
                    failure = &mut ended, if missing == 0 => Some(Err(failure)),
                    next = pieces.next() => next,
                };
                match next {
                    Some(Ok(piece)) => {
                        missing = self.missing_after(missing, &piece);
                        yield Frame::data(piece);
                    }
                    Some(Err(failure)) => break Some(failure),
                    None => break None,
                }
            };
            if let Some(frame) = self.last_frame(failure.as_ref()) {
                yield frame;
            }
        };
        self.with_body(Body::new(StreamBody::new(frames.map(Ok::<_, !>))))
    }

    /// Waits for the memory to encode long messages of a stream. A revision is sent whole, however long it is, so one
    /// that exceeds half the budget takes that half.
    async fn reserve(
        self,
        bytes: usize,
        memory: &MemoryBudget,
    ) -> Result<Option<Reservation>, Failure> {
        if bytes <= STREAM_UNRESERVED_BYTES {
            return Ok(None);
        }
        let encoded = if self == Self::Gateway { 2 * bytes } else { bytes };
        let reserved = memory
            .reserve_for(Purpose::LargeResult, encoded.min(memory.limit() / 2), TIMEOUT_MAX)
            .await;
        // A client goes on with its watches only after this code.
        reserved.map(Some).map_err(|error| Failure::new(Code::UNAVAILABLE, error))
    }

    fn chunks(self, batch: Vec<impl Message + Serialize>) -> Vec<Vec<u8>> {
        if self == Self::Gateway {
            return batch
                .into_iter()
                .map(|result| {
                    let mut line = to_json(&Wrapped { result });
                    line.reserve_exact(1);
                    line.push(b'\n');
                    line
                })
                .collect();
        }
        let mut chunk = Vec::new();
        batch.into_iter().for_each(|message| frames::write(&message, &mut chunk));
        vec![chunk]
    }

    pub(crate) fn last_frame(self, failure: Option<&Failure>) -> Option<Frame<Bytes>> {
        match (self, failure) {
            (Self::Grpc, None) => Some(Frame::trailers(Status::success())),
            (Self::Grpc, Some(failure)) => {
                let mut trailers = trailers(&failure.status);
                add_detail(&mut trailers, failure);
                Some(Frame::trailers(trailers))
            }
            (Self::Gateway, None) => None,
            (Self::Gateway, Some(Failure { status: Status { code, message }, .. })) => {
                let error = json!({"grpc_code": code.0, "code": code.0, "http_code": code.http_status(), "message": shortened(message)});
                Some(Frame::data(format!("{}\n", json!({"error": error})).into()))
            }
        }
    }
}

/// The requests of a stream. Its client may stay silent for as long as it likes.
#[derive(Debug)]
pub(crate) struct Incoming<M> {
    protocol: Protocol,
    compression: Compression,
    /// `None` once it has ended.
    body: Option<Body>,
    buffer: BytesMut,
    message: PhantomData<M>,
}

impl<M: Message + Default + DeserializeOwned> Incoming<M> {
    pub(crate) fn new(protocol: Protocol, compression: Compression, body: Body) -> Self {
        Self {
            protocol,
            compression,
            body: Some(body),
            buffer: BytesMut::new(),
            message: PhantomData,
        }
    }

    /// Returns the next request; `None` after the last one. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<M>, Failure> {
        loop {
            if let Some(message) = self.take()? {
                return Ok(Some(message));
            }
            let Some(body) = &mut self.body else {
                return match self.buffer.trim_ascii().is_empty() {
                    true => Ok(None),
                    false => {
                        Err(Failure::new(Code::INVALID_ARGUMENT, "the last request is incomplete"))
                    }
                };
            };
            match body.frame().await {
                Some(Ok(frame)) => {
                    self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
                }
                Some(Err(error)) => return Err(Failure::new(Code::UNAVAILABLE, error)),
                None => self.body = None,
            }
        }
    }

    fn take(&mut self) -> Result<Option<M>, Failure> {
        if self.protocol == Protocol::Grpc {
            let is_compressed = frames::is_compressed(&self.buffer);
            let Some(bytes) = frames::take(&mut self.buffer, SHORT_MESSAGE_BYTES_MAX)? else {
                return Ok(None);
            };
            // A copy, since a watch keeps its keys, and those would keep the whole buffer.
            let mut message = Vec::new();
            if is_compressed {
                self.compression.expand(&bytes, SHORT_MESSAGE_BYTES_MAX, &mut message)?;
            } else {
                message.extend_from_slice(&bytes);
            }
            return Ok(Some(frames::decode(message.into())?));
        }
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter();
        let (message, length) = match values.next() {
            Some(Err(error)) if !error.is_eof() => return Err(invalid_json(&error)),
            Some(Err(_)) if self.buffer.len() > SHORT_MESSAGE_BYTES_MAX => {
                return Err(tetrarch_model::etcd::Refusal::TooLarge.into());
            }
            next => (next.and_then(Result::ok), values.byte_offset()),
        };
        self.buffer.advance(length);
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_errors_fit_into_the_metadata_of_clients() {
        let text = "\u{fffd}".repeat(5_000);
        let failure =
            Failure { detail: Some(text.clone()), ..Failure::new(Code::PERMISSION_DENIED, text) };
        let trailers = Protocol::Grpc.last_frame(Some(&failure)).unwrap().into_trailers().unwrap();
        for headers in [Protocol::Grpc.refuse(&failure).headers(), &trailers] {
            assert!(headers.values().map(HeaderValue::len).sum::<usize>() < 5_000);
            assert!(headers["kv-detail"].to_str().unwrap().contains("bytes omitted"));
        }
    }

    #[tokio::test]
    async fn a_stream_is_ended_only_between_messages() {
        for (protocol, pieces) in [
            (Protocol::Grpc, ["\0\0\0\0\x01a\0\0\0\0\x07b", "\0\0\0\0\x09", "c", "\0\0\0\0\0"]),
            (Protocol::Gateway, ["{", " ", "}\n", "{}\n"]),
        ] {
            let (end, ended) = tokio::sync::oneshot::channel();
            let all = stream::iter(pieces.map(|piece| Ok(Bytes::from(piece))));
            let mut body = protocol.stream_until(all, async { ended.await.unwrap() }).into_body();
            let mut next = async || body.frame().await.unwrap().unwrap();
            next().await;
            end.send(Failure::no_leader(None)).unwrap();
            for piece in &pieces[1..3] {
                assert_eq!(next().await.into_data().unwrap(), piece);
            }
            assert!(format!("{:?}", next().await).contains("no leader"));
        }
    }
}
