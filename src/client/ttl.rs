//! Reads and changes the remaining time of a key.

use std::time::Duration;

use hyper::Method;

use super::call::{Call, Idempotency};
use super::encoding::{Query, duration_text, key_path};
use super::keys::{get_response, write_response};
use super::{Client, ClientError, GetResponse, ReadMode, WriteResponse};
use tetrarch_wire as wire;

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key has no TTL and no lease.
    Never,
    /// The key expires in about this time, unless it is written or its lease is renewed.
    In(Duration),
}

impl Client {
    /// Returns when a key expires; `None` if there is no such key.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn expiry(&self, ns: &str, key: &[u8]) -> Result<Option<Expiry>, ClientError> {
        let answer =
            match self.call(Self::read_call(Method::GET, ns, key, ReadMode::default())).await {
                Err(error) if error.is_missing_key() => return Ok(None),
                answer => answer?,
            };
        let ms = match (answer.number(wire::KV_EXPIRES_IN), answer.header(wire::KV_LEASE)) {
            (Some(ms), _) => ms,
            (None, None) => return Ok(Some(Expiry::Never)),
            (None, Some(lease)) => match self.lease(&lease).await {
                Err(error) if error.is_missing_lease() => 0,
                lease => lease.map(|lease| lease.expires_in_ms.unwrap_or(lease.ttl_ms))?,
            },
        };
        Ok(Some(Expiry::In(Duration::from_millis(ms))))
    }

    /// Reads a key, and its remaining time if it has a TTL.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn get_with_ttl(
        &self,
        ns: &str,
        key: &[u8],
        read: ReadMode,
    ) -> Result<Option<(GetResponse, Option<Duration>)>, ClientError> {
        let answer = match self.call(Self::read_call(Method::GET, ns, key, read)).await {
            Err(error) if error.is_missing_key() => return Ok(None),
            answer => answer?,
        };
        let ttl = answer.number(wire::KV_EXPIRES_IN).map(Duration::from_millis);
        Ok(Some((get_response(answer)?, ttl)))
    }

    /// Sets the TTL of a key without sending its value; `None` removes its TTL or lease. This is a write: the entity
    /// tag changes, and watches see a put. Returns `None` if there is no such key.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; 412 `precondition_failed` unless the key has the entity tag `if_match`; 422
    /// `mode_unsupported` in an eventual namespace.
    pub async fn set_ttl(
        &self,
        ns: &str,
        key: &[u8],
        ttl: Option<Duration>,
        if_match: Option<&str>,
    ) -> Result<Option<WriteResponse>, ClientError> {
        let mut query = Query::after(key_path(ns, key));
        query.add("ttl", ttl.map_or_else(|| "none".to_owned(), duration_text));
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let call = Call::new(Method::PATCH, query.path(), repeat).target(ns, key);
        match self.call(call.header_if("if-match", if_match)).await {
            Ok(answer) => Ok(Some(write_response(&answer))),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(error),
        }
    }
}
