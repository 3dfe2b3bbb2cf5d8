//! Requests for one key: read, write and delete, each with optional conditions.
//!
//! Promises: a missing key is not an error. A condition that does not hold is an error
//! ([`ClientError::is_precondition_failed`]), and the request then changed nothing.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use std::time::Duration;
//! use tetrarch::client::{Client, Patch, ReadMode, WriteOptions};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let only_new = WriteOptions { if_none_match: Some("*".into()), ..WriteOptions::default() };
//! client.put_with("default", b"counter", "0".into(), &only_new).await?;
//! // The client retries the patch if necessary; the server applies it once.
//! let response = client.patch("default", b"counter", &Patch::Add(5.into())).await?;
//! println!("now {:?}", response.value);
//! // This key expires after 30 seconds.
//! let expiring = WriteOptions { ttl: Some(Duration::from_secs(30)), ..WriteOptions::default() };
//! client.put_with("default", b"online/ada", "".into(), &expiring).await?;
//! // Any replica may serve this read, but the result includes this client's writes.
//! client.get("default", b"counter", ReadMode::Session).await?;
//! client.delete("default", b"counter").await?;
//! # Ok(()) }
//! ```

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use super::call::{Call, Idempotency, Repeat};
use super::encoding::{Query, duration_text, key_path};
use super::retry::Answer;
use super::row::Row;
use super::{Client, ClientError, LogPosition};
use tetrarch_wire as wire;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// The default of the namespace: linearizable, or, in an eventual namespace, the state of the
    /// node that serves the read.
    #[default]
    Usual,
    /// Reflects every write that was acknowledged before the read began. An eventual namespace
    /// refuses such reads.
    Linearizable,
    /// Returns the state of the node that serves the read, without waiting.
    Stale,
    /// As `Stale`, but fails if the node's state is older than this.
    Bounded(Duration),
    /// Any replica may serve the read if its state includes all that this client has read and
    /// written.
    Session,
}

impl ReadMode {
    /// Returns whether a watch in this mode may start from a stale view.
    pub(crate) const fn accepts_stale(self) -> bool {
        matches!(self, Self::Stale | Self::Bounded(_))
    }

    pub(crate) fn add_to(self, query: &mut Query) {
        match self {
            Self::Usual => {}
            Self::Linearizable => query.add("read", "linearizable"),
            Self::Stale => query.add("read", "stale"),
            Self::Bounded(age) => {
                query.add("read", "bounded");
                query.add("max_staleness", duration_text(age));
            }
            Self::Session => query.add("read", "session"),
        }
    }
}

/// The response to a read of an existing key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GetResponse {
    /// The value; empty for a HEAD request.
    pub value: Bytes,
    /// The entity tag of the newest write.
    pub etag: Option<String>,
    /// The revision of the newest write.
    pub revision: Option<u64>,
    /// The number of writes since the key was created, from 1.
    pub version: Option<u64>,
    /// The value's media type.
    pub content_type: Option<String>,
    /// The lease whose end removes the key.
    pub lease: Option<String>,
    /// The consistency of the read, as the server reports it.
    pub read: Option<String>,
    /// In an eventual namespace: the concurrent values, if there are several; `value` is then
    /// their JSON form.
    pub siblings: Option<Vec<wire::Sibling>>,
    /// In an eventual namespace: the causal context of the values, for a write that replaces them.
    pub context: Option<String>,
    /// In an eventual namespace: the receipt of the write that was read.
    pub receipt: Option<String>,
    /// The log position that the response reflects.
    pub place: LogPosition,
}

/// The result of a conditional read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most results are the large variant")]
pub enum Fetched {
    /// The key does not exist.
    Missing,
    /// The key still has the entity tag that the caller knows.
    Unchanged,
    /// The key has another entity tag, or the caller gave none.
    Found(GetResponse),
}

/// The conditions and the other options of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Writes only if the key has one of these entity tags; `*` means any.
    pub if_match: Option<String>,
    /// Writes only if the key has none of these entity tags; `*` means that the key must not exist.
    pub if_none_match: Option<String>,
    /// The time after which the key expires, unless it is written again.
    pub ttl: Option<Duration>,
    /// Whether the key keeps its TTL or lease. `ttl` then applies only to a key without either, so that a counter
    /// becomes a rate limiter with a fixed window.
    pub keep_ttl: bool,
    /// The lease whose end removes the key.
    pub lease: Option<String>,
    /// The value's media type.
    pub content_type: Option<String>,
    /// Whether the response contains the key's previous state.
    pub previous: bool,
    /// In an eventual namespace: the causal context, from a read, of the values to replace.
    pub context: Option<String>,
    /// In an eventual namespace: the number of nodes that must flush the write before the response.
    pub ack: Option<u64>,
    /// The idempotency key, by which the server recognises a retry.
    pub idempotency: Idempotency,
}

/// The response to an acknowledged write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteResponse {
    /// Whether the key existed before.
    pub existed: bool,
    /// The new entity tag.
    pub etag: Option<String>,
    /// The new revision.
    pub revision: Option<u64>,
    /// The value after a patch.
    pub value: Option<Bytes>,
    /// The key's previous state, if it was requested and the key existed.
    pub previous: Option<Row>,
    /// In an eventual namespace: the receipt of the write.
    pub receipt: Option<String>,
    /// In an eventual namespace: the causal context for the next write of this client.
    pub context: Option<String>,
    /// Whether an earlier request with the same idempotency key made the write.
    pub replayed: bool,
    /// The session state that includes this write, for [`Client::get_after`].
    pub session: Option<String>,
    /// The log position of the write.
    pub place: LogPosition,
}

/// The part of a response to `?prev=1` that holds the key's previous state.
#[derive(serde::Deserialize)]
struct PreviousRow {
    previous: Option<Row>,
}

impl Client {
    /// Reads a key; `None` when it does not exist.
    ///
    /// # Errors
    ///
    /// When no endpoint answered within the timeout, or the request was refused.
    pub async fn get(
        &self,
        ns: &str,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<GetResponse>, ClientError> {
        existing(self.read(Method::GET, ns, key, mode, None).await)
    }

    /// Reads a key from a state that includes an earlier write, which `session` identifies
    /// ([`WriteResponse::session`]). The node waits up to `timeout` until its state does.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn get_after(
        &self,
        ns: &str,
        key: &[u8],
        session: &str,
        timeout: Duration,
    ) -> Result<Option<GetResponse>, ClientError> {
        let mut query = Query::after(key_path(ns, key));
        ReadMode::Session.add_to(&mut query);
        let mut call = Call::read(query.path()).target(ns, key);
        (call.timeout, call.try_timeout) = (Some(timeout), Some(timeout));
        call.is_weak_read = true;
        match self.call(call.header(wire::KV_SESSION, session)).await {
            Ok(answer) => Ok(Some(get_response(answer)?)),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads a key's metadata without its value.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn head(
        &self,
        ns: &str,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<GetResponse>, ClientError> {
        existing(self.read(Method::HEAD, ns, key, mode, None).await)
    }

    /// Reads a key unless it still has the entity tag that the caller knows.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn get_if_changed(
        &self,
        ns: &str,
        key: &[u8],
        mode: ReadMode,
        etag: &str,
    ) -> Result<Fetched, ClientError> {
        self.read(Method::GET, ns, key, mode, Some(etag)).await
    }

    /// Reads a key with its value and all its metadata.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn get_row(
        &self,
        ns: &str,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<Row>, ClientError> {
        let call = Self::read_call(Method::GET, ns, key, mode);
        match self.call(call.header("accept", "application/json")).await {
            Ok(answer) => answer.json().map(Some),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn read_call<'a>(
        method: Method,
        ns: &'a str,
        key: &'a [u8],
        mode: ReadMode,
    ) -> Call<'a> {
        let mut query = Query::after(key_path(ns, key));
        mode.add_to(&mut query);
        Call::new(method, query.path(), Repeat::Free).target(ns, key).in_mode(mode)
    }

    async fn read(
        &self,
        method: Method,
        ns: &str,
        key: &[u8],
        mode: ReadMode,
        known: Option<&str>,
    ) -> Result<Fetched, ClientError> {
        let call = Self::read_call(method, ns, key, mode);
        match self.call(call.header_if("if-none-match", known)).await {
            Ok(answer) if answer.status == 304 => Ok(Fetched::Unchanged),
            Ok(answer) => Ok(Fetched::Found(get_response(answer)?)),
            Err(error) if error.is_missing_key() => Ok(Fetched::Missing),
            Err(error) => Err(error),
        }
    }

    /// Writes a key.
    ///
    /// # Errors
    ///
    /// When no endpoint answered within the timeout, or the request was refused.
    /// [`ClientError::outcome`] says whether the write took effect.
    pub async fn put(
        &self,
        ns: &str,
        key: &[u8],
        value: Bytes,
    ) -> Result<WriteResponse, ClientError> {
        self.put_with(ns, key, value, &WriteOptions::default()).await
    }

    /// Writes a key with conditions or other options.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn put_with(
        &self,
        ns: &str,
        key: &[u8],
        value: Bytes,
        options: &WriteOptions,
    ) -> Result<WriteResponse, ClientError> {
        let call = self
            .write(Method::PUT, ns, key, options)
            .body(value)
            .header_if("content-type", options.content_type.as_deref())
            .header_if(wire::KV_LEASE, options.lease.as_deref());
        let answer = self.call(call).await?;
        let previous = previous(&answer, options)?;
        let existed = if options.previous { previous.is_some() } else { answer.status != 201 };
        Ok(WriteResponse { existed, previous, ..write_response(&answer) })
    }

    /// Deletes a key. A missing key is not an error.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete(&self, ns: &str, key: &[u8]) -> Result<WriteResponse, ClientError> {
        self.delete_with(ns, key, &WriteOptions::default()).await
    }

    /// Deletes a key with conditions or other options.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_with(
        &self,
        ns: &str,
        key: &[u8],
        options: &WriteOptions,
    ) -> Result<WriteResponse, ClientError> {
        match self.call(self.write(Method::DELETE, ns, key, options)).await {
            Ok(answer) => {
                let previous = previous(&answer, options)?;
                Ok(WriteResponse { existed: true, etag: None, previous, ..write_response(&answer) })
            }
            Err(error) if error.is_missing_key() => {
                Ok(WriteResponse { place: error.place(), ..WriteResponse::default() })
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn write<'a>(
        &self,
        method: Method,
        ns: &'a str,
        key: &'a [u8],
        options: &WriteOptions,
    ) -> Call<'a> {
        let mut query = Query::after(key_path(ns, key));
        match (options.keep_ttl, options.ttl.map(duration_text)) {
            (false, None) => {}
            (false, Some(ttl)) => query.add("ttl", ttl),
            (true, None) => query.add("ttl", "keep"),
            (true, Some(ttl)) => query.add("ttl", format!("keep,{ttl}")),
        }
        if options.previous {
            query.add("prev", "1");
        }
        if let Some(ack) = options.ack {
            query.add("ack", ack.to_string());
        }
        let needs_body = options.previous || method == Method::PATCH;
        let repeat = options.idempotency.repeat(&self.inner.env);
        let mut call = Call::new(method, query.path(), repeat).target(ns, key);
        call.needs_body = needs_body;
        call.header_if("if-match", options.if_match.as_deref())
            .header_if("if-none-match", options.if_none_match.as_deref())
            .header_if(wire::KV_CONTEXT, options.context.as_deref())
    }
}

pub(super) fn get_response(answer: Answer) -> Result<GetResponse, ClientError> {
    Ok(GetResponse {
        siblings: match answer.status {
            300 if !answer.body.is_empty() => answer.json::<wire::EventualRow>()?.siblings,
            _ => None,
        },
        context: answer.header(wire::KV_CONTEXT),
        receipt: answer.header(wire::KV_RECEIPT),
        etag: answer.etag(),
        revision: answer.number(wire::KV_REVISION),
        version: answer.number(wire::KV_VERSION),
        content_type: answer.header("content-type"),
        lease: answer.header(wire::KV_LEASE),
        read: answer.header(wire::KV_READ),
        place: answer.place(),
        value: answer.body,
    })
}

fn existing(fetched: Result<Fetched, ClientError>) -> Result<Option<GetResponse>, ClientError> {
    Ok(match fetched? {
        Fetched::Found(response) => Some(response),
        Fetched::Missing | Fetched::Unchanged => None,
    })
}

pub(super) fn write_response(answer: &Answer) -> WriteResponse {
    WriteResponse {
        existed: answer.status != 201,
        etag: answer.etag(),
        revision: answer.number(wire::KV_REVISION),
        value: None,
        previous: None,
        receipt: answer.header(wire::KV_RECEIPT),
        context: answer.header(wire::KV_CONTEXT),
        replayed: answer.header(wire::KV_REPLAYED).as_deref() == Some("?1"),
        session: answer.header(wire::KV_SESSION),
        place: answer.place(),
    }
}

fn previous(answer: &Answer, options: &WriteOptions) -> Result<Option<Row>, ClientError> {
    if !options.previous {
        return Ok(None);
    }
    Ok(answer.json::<PreviousRow>()?.previous)
}

pub(super) fn invalid(answer: &Answer) -> ClientError {
    ClientError::Strange { endpoint: answer.endpoint.clone(), status: answer.status }
}
