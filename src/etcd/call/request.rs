//! Reads and decodes the requests of a call, within the memory budget and the limits of its listener.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_LENGTH;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde::de::DeserializeOwned;

use tetrarch_etcd_client::messages::{
    AuthenticateRequest, HealthCheckRequest, HealthWatchRequest, Request, RequestOp, TxnRequest,
};
use tetrarch_etcd_client::{Code, frames};
use tetrarch_model::etcd::Refusal;
use tetrarch_service::ServiceError;
use tetrarch_service::limits::{MEMORY_SMALL_BYTES, MEMORY_UNRESERVED_BYTES};
use tetrarch_service::memory::Purpose;

use super::Call;
use crate::failure::Failure;
use crate::limits::{
    JSON_TXN_DEPTH_MAX, MESSAGE_OVERHEAD_BYTES, SHORT_MESSAGE_BYTES_MAX, TXN_DEPTH_MAX,
    TXN_ITEMS_MAX,
};
use crate::protocol::compression::Compression;
use crate::protocol::{Incoming, Protocol, invalid_json};

/// The items of a transaction that are decoded without a reservation.
const UNRESERVED_ITEMS: usize = MEMORY_SMALL_BYTES / size_of::<RequestOp>();

impl Call<'_> {
    /// Reads the only request of the call.
    pub(crate) async fn message<Q: Request + DeserializeOwned>(&mut self) -> Result<Q, Failure> {
        // Anybody may make these calls.
        let is_short =
            [AuthenticateRequest::PATH, HealthCheckRequest::PATH, HealthWatchRequest::PATH]
                .contains(&Q::PATH);
        let bytes_max = if is_short { SHORT_MESSAGE_BYTES_MAX } else { self.message_bytes_max() };
        let body = std::mem::take(&mut self.body);
        let bytes = match self.protocol {
            Protocol::Gateway => self.request.read_body(&self.head, body, bytes_max).await?,
            Protocol::Grpc => self.frame(body, bytes_max).await?,
        };
        if Q::PATH == TxnRequest::PATH && bytes.len() > 2 * UNRESERVED_ITEMS {
            Box::pin(self.reserve_items(&bytes)).await?;
        }
        decode(self.protocol, bytes)
    }

    fn message_bytes_max(&self) -> usize {
        let bytes = self.listener.options.request_bytes_max + MESSAGE_OVERHEAD_BYTES;
        // Room for base64.
        if self.protocol == Protocol::Gateway { bytes / 2 * 3 } else { bytes }
    }

    fn remaining(&self) -> Duration {
        self.context().deadline.since(self.service().env().clock.now())
    }

    /// Refuses an encoded transaction with too many items, and waits for the memory to decode them.
    async fn reserve_items(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let max = TXN_ITEMS_MAX.max(3 * self.listener.options.txn_ops_max);
        let items = match self.protocol {
            // A step is two objects.
            Protocol::Gateway => bytes.iter().filter(|byte| **byte == b'{').count() / 2,
            Protocol::Grpc => count_items(bytes, max),
        };
        if items > max {
            let detail = format!(
                "a transaction has at most {max} comparisons and operations, with all that it nests"
            );
            return Err(Failure { detail: Some(detail), ..Refusal::TooManyOperations.into() });
        }
        if items > UNRESERVED_ITEMS {
            // Not `Parsing`, of which a decompressed message holds some.
            let memory = self.service().memory().reserve_for(
                Purpose::Batch,
                items * size_of::<RequestOp>(),
                self.remaining(),
            );
            self.items = Some(memory.await.map_err(ServiceError::from)?);
        }
        Ok(())
    }

    /// Reads one gRPC message. Its prefix says how much memory it needs.
    async fn frame(&mut self, mut body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
        let incomplete = || Failure::new(Code::INVALID_ARGUMENT, "the request is incomplete");
        let mut first = Bytes::new();
        let length = loop {
            if let Some(length) = frames::length(&first, bytes_max)? {
                break length;
            }
            let frame = tokio::time::timeout(self.remaining(), body.frame()).await.ok().flatten();
            let data =
                frame.and_then(|frame| frame.ok()?.into_data().ok()).ok_or_else(incomplete)?;
            first = if first.is_empty() { data } else { [first, data].concat().into() };
        };
        if first.len() != length || length > MEMORY_UNRESERVED_BYTES {
            self.head.headers.insert(CONTENT_LENGTH, length.into());
            let whole = Body::from_stream(stream::iter([Ok(first)]).chain(body.into_data_stream()));
            first = Box::pin(self.request.read_body(&self.head, whole, length)).await?;
        }
        if first.len() != length {
            return Err(incomplete());
        }
        let message = first.slice(frames::PREFIX_BYTES..);
        if !frames::is_compressed(&first) {
            return Ok(message);
        }
        let compression = Compression::of(&self.head.headers);
        Box::pin(compression.expand_within(message, bytes_max, self.service(), self.remaining()))
            .await
    }

    /// Returns the requests of a stream.
    pub(crate) async fn messages<Q: Request + DeserializeOwned>(
        &mut self,
    ) -> Result<Incoming<Q>, Failure> {
        let mut body = std::mem::take(&mut self.body);
        // Such a client sends all before it reads the response.
        if self.protocol == Protocol::Gateway && self.head.headers.contains_key(CONTENT_LENGTH) {
            body = self.request.read_body(&self.head, body, self.message_bytes_max()).await?.into();
        }
        Ok(Incoming::new(self.protocol, Compression::of(&self.head.headers), body))
    }
}

fn decode<Q: Request + DeserializeOwned>(protocol: Protocol, bytes: Bytes) -> Result<Q, Failure> {
    let (decoded, depth) = match protocol {
        Protocol::Grpc => (frames::decode(bytes).map_err(Failure::from), TXN_DEPTH_MAX),
        Protocol::Gateway if bytes.trim_ascii().is_empty() => return Ok(Q::default()),
        Protocol::Gateway => (
            serde_json::from_slice(&bytes).map_err(|error| invalid_json(&error)),
            JSON_TXN_DEPTH_MAX,
        ),
    };
    decoded.map_err(|failure| {
        // Both decoders show this case only in their text.
        if Q::PATH != TxnRequest::PATH || !failure.status.message.contains("recursion limit") {
            return failure;
        }
        let text = format!(
            "txn request is nested too deeply: use at most {depth} levels of nested transactions"
        );
        Failure::new(Code::INVALID_ARGUMENT, text)
    })
}

/// Counts the comparisons and steps of a transaction without decoding it, until they exceed `max`.
fn count_items(message: &[u8], max: usize) -> usize {
    // The messages that are still to be examined, and whether each is a transaction or a step.
    let (mut open, mut items) = (vec![(message, true)], 0);
    while let Some((mut rest, is_txn)) = open.pop() {
        while !rest.is_empty()
            && let Some((tag, field)) = next_field(&mut rest)
        {
            items += usize::from(is_txn);
            match (is_txn, tag) {
                _ if items > max => return items,
                (true, 2 | 3) | (false, 4) => open.push((field, !is_txn)),
                _ => {}
            }
        }
    }
    items
}

/// Removes the next field of a message; returns its number, and its bytes if it has a length. `None` if it is
/// malformed, which the decoder will report.
fn next_field<'m>(message: &mut &'m [u8]) -> Option<(u32, &'m [u8])> {
    let (tag, kind) = decode_key(message).ok()?;
    if kind != WireType::LengthDelimited {
        prost::encoding::skip_field(kind, tag, message, prost::encoding::DecodeContext::default())
            .ok()?;
        return Some((tag, &[]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((tag, message.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tetrarch_etcd_client::messages::PutRequest;

    use super::*;

    #[test]
    fn items_of_nested_transactions_are_counted() {
        let nested = |steps| {
            let inner =
                TxnRequest { failure: vec![RequestOp::default(); steps], ..TxnRequest::default() };
            let step = RequestOp { request_txn: Some(inner), ..RequestOp::default() };
            TxnRequest { success: vec![step], ..TxnRequest::default() }.encode_to_vec()
        };
        assert_eq!(count_items(&nested(99), 100), 100);
        assert_eq!(count_items(&nested(500), 100), 101);
        // The decoder would build all items before it finds the damage.
        assert_eq!(count_items(&[nested(500), vec![0xff]].concat(), 100), 101);
    }

    #[test]
    fn nesting_works_up_to_the_limit_that_its_error_names() {
        let txn = |step| TxnRequest { success: vec![step], ..TxnRequest::default() };
        let wrap = |inner, _| txn(RequestOp { request_txn: Some(inner), ..RequestOp::default() });
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        for (protocol, max) in
            [(Protocol::Grpc, TXN_DEPTH_MAX), (Protocol::Gateway, JSON_TXN_DEPTH_MAX)]
        {
            let decoded = |levels| {
                let nested = (0..levels).fold(txn(put.clone().into()), wrap);
                let bytes = match protocol {
                    Protocol::Grpc => nested.encode_to_vec(),
                    Protocol::Gateway => serde_json::to_vec(&nested).unwrap(),
                };
                decode::<TxnRequest>(protocol, bytes.into())
            };
            decoded(max).unwrap();
            let text = decoded(max + 1).unwrap_err().status.message;
            assert!(text.contains(&format!("at most {max} levels")), "{text}");
        }
    }
}
