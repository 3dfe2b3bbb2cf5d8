//! Typed channels: one constant binds the number of a channel to its priority and to the types of its
//! messages, for the node that sends and the node that serves.
//!
//! Promises: a reply that cannot be decoded is [`PeerError::Unknown`], since the request was delivered.
//! A request that cannot be decoded is rejected before its handler runs. Relies on the modules above to
//! give each number out once.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Channel, PeerError, PeerStream, Priority, Rejected, Transport};
use tetrarch_model::NodeId;
use tetrarch_model::codec::{self, CodecError};

/// The rejection of a request that the node does not know. Nodes compare the text, so it never changes.
pub const UNKNOWN_CHANNEL: &str = "unknown channel";

const WHAT: &str = "peer message";

/// How a message is written as bytes.
#[derive(Debug)]
pub struct Encoding<T> {
    /// The first bytes, which tell a request from the other requests on its channel.
    prefix: &'static [u8],
    encode: fn(&T) -> Bytes,
    decode: fn(&Bytes) -> Result<T, CodecError>,
}

impl<T> Encoding<T> {
    /// Creates an encoding from its two functions.
    pub const fn new(encode: fn(&T) -> Bytes, decode: fn(&Bytes) -> Result<T, CodecError>) -> Self {
        Self { prefix: &[], encode, decode }
    }

    /// Declares the bytes with which each of these requests begins, and no other on its channel.
    pub const fn starting_with(self, prefix: &'static [u8]) -> Self {
        Self { prefix, ..self }
    }
}

impl Encoding<()> {
    /// No bytes. Those that a later release may send are ignored.
    pub const EMPTY: Self = Self::new(|()| Bytes::new(), |_| Ok(()));
}

impl<T: Serialize + DeserializeOwned> Encoding<T> {
    /// A version byte and postcard. Fields that a later release appends are ignored.
    pub const POSTCARD: Self =
        Self::new(|message| codec::encode(message, &[]), |bytes| Ok(codec::decode(WHAT, bytes)?.0));

    /// Like [`Self::POSTCARD`], but nothing may be appended.
    pub const POSTCARD_EXACT: Self =
        Self::new(|message| codec::encode(message, &[]), |bytes| codec::decode_whole(WHAT, bytes));

    /// Like [`Self::POSTCARD_EXACT`], with a tag after the version, for one of several requests on a
    /// channel. These are the bytes of the variant number `TAG` of an enum.
    pub const fn tagged<const TAG: u8>() -> Self {
        assert!(TAG < 0x80, "postcard needs two bytes for the number of a later variant");
        Self {
            prefix: const { &[codec::VERSION, TAG] },
            encode: |message| codec::encode(&(TAG, message), &[]),
            decode: |bytes| Ok(codec::decode_whole::<(u8, T)>(WHAT, bytes)?.1),
        }
    }
}

/// The bytes of a message, for a caller that encodes or decodes at another time than it calls.
#[derive(Debug)]
pub struct Encoded<T> {
    bytes: Bytes,
    decode: fn(&Bytes) -> Result<T, CodecError>,
}

impl<T> Encoded<T> {
    /// Decodes the message.
    pub fn decode(&self) -> Result<T, CodecError> {
        (self.decode)(&self.bytes)
    }

    /// Returns the bytes.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

/// A call: a request of type `Q` on a channel, and its reply of type `R`.
#[derive(Debug)]
pub struct CallChannel<Q, R> {
    number: Channel,
    priority: Priority,
    request: Encoding<Q>,
    reply: Encoding<R>,
}

impl<Q: Serialize + DeserializeOwned, R: Serialize + DeserializeOwned> CallChannel<Q, R> {
    /// Declares a call whose request and reply are in [`Encoding::POSTCARD`].
    pub const fn postcard(number: u8, priority: Priority) -> Self {
        Self::new(number, priority, Encoding::POSTCARD, Encoding::POSTCARD)
    }
}

impl<Q, R> CallChannel<Q, R> {
    /// Declares a call.
    pub const fn new(
        number: u8,
        priority: Priority,
        request: Encoding<Q>,
        reply: Encoding<R>,
    ) -> Self {
        Self { number: Channel(number), priority, request, reply }
    }

    /// Returns the number of the channel.
    pub const fn number(&self) -> Channel {
        self.number
    }

    /// Sends a request and waits for its reply, as [`Transport::call`] does.
    pub fn call<'a>(
        &'a self,
        transport: &'a dyn Transport,
        to: NodeId,
        request: &Q,
        timeout: Duration,
    ) -> impl Future<Output = Result<R, PeerError>> + use<'a, Q, R> {
        let request = self.encode_request(request);
        async move {
            let reply = self.call_encoded(transport, to, request, timeout).await?;
            reply.decode().map_err(|error| undecodable(to, self.number, &error))
        }
    }

    /// Calls like [`Self::call`], with a timeout that is meant for a near node and grows with the round trip. It is for
    /// background work: the deadline of a request does not grow.
    pub fn call_at_any_distance<'a>(
        &'a self,
        transport: &'a dyn Transport,
        to: NodeId,
        request: &Q,
        near_timeout: Duration,
    ) -> impl Future<Output = Result<R, PeerError>> + use<'a, Q, R> {
        let timeout =
            transport.time_limit(&[to], near_timeout, crate::limits::PEER_CALL_ROUND_TRIPS);
        self.call(transport, to, request, timeout)
    }

    /// Calls like [`Self::call`], but leaves encoding and decoding to the caller.
    pub async fn call_encoded(
        &self,
        transport: &dyn Transport,
        to: NodeId,
        request: Encoded<Q>,
        timeout: Duration,
    ) -> Result<Encoded<R>, PeerError> {
        let bytes = transport.call(to, self.number, self.priority, request.bytes, timeout).await?;
        Ok(self.encoded_reply(bytes))
    }

    /// Returns the bytes of a reply that has come another way.
    pub fn encoded_reply(&self, bytes: Bytes) -> Encoded<R> {
        Encoded { bytes, decode: self.reply.decode }
    }

    /// Encodes a request.
    pub fn encode_request(&self, request: &Q) -> Encoded<Q> {
        Encoded { bytes: (self.request.encode)(request), decode: self.request.decode }
    }

    /// Returns whether a request that has arrived is this call.
    pub fn accepts(&self, channel: Channel, body: &[u8]) -> bool {
        channel == self.number && body.starts_with(self.request.prefix)
    }

    /// Decodes a request that has arrived.
    pub fn decode_request(&self, body: &Bytes) -> Result<Q, Rejected> {
        (self.request.decode)(body).map_err(|error| malformed(self.number, &error))
    }

    /// Encodes a reply.
    pub fn encode_reply(&self, reply: &R) -> Bytes {
        (self.reply.encode)(reply)
    }

    /// Decodes a reply.
    pub fn decode_reply(&self, reply: &Bytes) -> Result<R, CodecError> {
        (self.reply.decode)(reply)
    }
}

/// A stream that begins with a header of type `H`.
#[derive(Debug)]
pub struct StreamChannel<H> {
    number: Channel,
    header: Encoding<H>,
}

impl<H> StreamChannel<H> {
    /// Declares a stream.
    pub const fn new(number: u8, header: Encoding<H>) -> Self {
        Self { number: Channel(number), header }
    }

    /// Returns the number of the channel.
    pub const fn number(&self) -> Channel {
        self.number
    }

    /// Opens the stream, as [`Transport::open_stream`] does.
    pub async fn open(
        &self,
        transport: &dyn Transport,
        to: NodeId,
        header: &H,
    ) -> Result<PeerStream, PeerError> {
        transport.open_stream(to, self.number, Priority::Data, self.encode_header(header)).await
    }

    /// Encodes a header.
    pub fn encode_header(&self, header: &H) -> Bytes {
        (self.header.encode)(header)
    }

    /// Decodes a header that has arrived.
    pub fn decode_header(&self, header: &Bytes) -> Result<H, CodecError> {
        (self.header.decode)(header)
    }
}

/// A bulk transfer with a header of type `H`, and its reply of type `R`.
#[derive(Debug)]
pub struct BulkChannel<H, R>(CallChannel<H, R>);

impl<H, R> BulkChannel<H, R> {
    /// Declares a bulk transfer.
    pub const fn new(number: u8, header: Encoding<H>, reply: Encoding<R>) -> Self {
        Self(CallChannel::new(number, Priority::Data, header, reply))
    }

    /// Returns the number of the channel.
    pub const fn number(&self) -> Channel {
        self.0.number
    }

    /// Sends a body and waits for the reply, as [`Transport::send_bulk`] does.
    pub async fn send(
        &self,
        transport: &dyn Transport,
        to: NodeId,
        header: &H,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<R, PeerError> {
        let header = self.0.encode_request(header).bytes;
        let reply = transport.send_bulk(to, self.number(), header, body).await?;
        self.0.decode_reply(&reply).map_err(|error| undecodable(to, self.number(), &error))
    }

    /// Decodes a header that has arrived.
    pub fn decode_header(&self, header: &Bytes) -> Result<H, Rejected> {
        self.0.decode_request(header)
    }

    /// Encodes a reply.
    pub fn encode_reply(&self, reply: &R) -> Bytes {
        self.0.encode_reply(reply)
    }
}

impl Rejected {
    /// Logs and returns the rejection of a request that this release does not know.
    pub fn unknown_channel(from: NodeId, channel: Channel) -> Self {
        tracing::warn!(%from, channel = channel.0, "a request on an unknown channel");
        Self::new(UNKNOWN_CHANNEL)
    }
}

fn malformed(channel: Channel, error: &CodecError) -> Rejected {
    Rejected::new(format!("cannot decode the request on channel {}: {error}", channel.0))
}

fn undecodable(node: NodeId, channel: Channel, error: &CodecError) -> PeerError {
    tracing::warn!(%node, channel = channel.0, %error, "cannot decode the reply of a node");
    PeerError::unknown(format!("cannot decode the reply on channel {}: {error}", channel.0))
}

/// Serves a call in [`PeerRequestHandler::call`](crate::PeerRequestHandler::call). An arm
/// `CALL(request) => reply,` names a [`CallChannel`], binds its decoded request and gives its reply; it may
/// reject with `?`. The first call that accepts the request serves it.
#[macro_export]
macro_rules! serve_calls {
    ($from:expr, $channel:expr, $body:expr, { $($call:ident($request:pat) => $reply:expr,)+ }) => {
        $(if $call.accepts($channel, $body) {
            let $request = $call.decode_request($body)?;
            let reply = $reply;
            Ok($call.encode_reply(&reply))
        } else)+ {
            Err($crate::Rejected::unknown_channel($from, $channel))
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: CallChannel<(), u8> =
        CallChannel::new(7, Priority::Data, Encoding::tagged::<0>(), Encoding::POSTCARD);
    const SECOND: CallChannel<(u64, bool), u64> =
        CallChannel::new(7, Priority::Data, Encoding::tagged::<1>(), Encoding::POSTCARD);
    const PLAIN: CallChannel<u8, ()> = CallChannel::postcard(8, Priority::Data);

    fn serve(channel: u8, body: &'static [u8]) -> Result<Bytes, Rejected> {
        serve_calls!(NodeId(2), Channel(channel), &Bytes::from_static(body), {
            FIRST(()) => 9,
            SECOND((number, _)) => number + 1,
            PLAIN(number) => assert_eq!(number, 5),
        })
    }

    #[test]
    fn tagged_requests_have_the_bytes_of_an_enum() {
        #[derive(Serialize)]
        enum Request {
            First,
            Second { number: u64, flag: bool },
        }
        assert_eq!(FIRST.encode_request(&()).bytes, codec::encode(&Request::First, &[]));
        let second = codec::encode(&Request::Second { number: 300, flag: true }, &[]);
        assert_eq!(SECOND.encode_request(&(300, true)).bytes, second);
        assert_eq!(SECOND.decode_request(&second), Ok((300, true)));
    }

    #[test]
    fn request_is_served_by_the_call_with_its_number_and_tag() {
        assert_eq!(serve(7, &[1, 0]).unwrap(), [1, 9][..]);
        assert_eq!(serve(7, &[1, 1, 4, 0]).unwrap(), [1, 5][..]);
        assert_eq!(serve(8, &[1, 5, 77]).unwrap(), [1][..], "appended fields are ignored");
        assert_eq!(serve(7, &[1, 2]).unwrap_err().reason, UNKNOWN_CHANNEL);
        assert_eq!(serve(9, &[1, 0]).unwrap_err().reason, UNKNOWN_CHANNEL);
        for (channel, body) in [(7, &[1, 1][..]), (7, &[1, 0, 0]), (8, &[]), (8, &[2, 5])] {
            assert!(serve(channel, body).unwrap_err().reason.starts_with("cannot decode"));
        }
    }
}
