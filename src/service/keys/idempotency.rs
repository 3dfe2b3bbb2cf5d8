//! Idempotency keys, which keep a repetition from having a second effect: those of clients, and
//! those that the service derives or generates.
//!
//! Promises: a key derived from a client's key depends on nothing else, so a repetition by the
//! client, at any node, finds the results of the first attempt. Derived and generated keys begin
//! with a zero byte and never equal a client's key, which is printable. A key in quotes equals the
//! key without them, also when an earlier release remembers it with quotes. Relies on the groups to
//! remember the results.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use tetrarch_model::{
    Action, Command, NamespaceId, Request, ScopedIdempotencyKey, Slot, idempotency_row_key,
};

use crate::error::{ErrorKind, ServiceError};
use crate::request::IdempotencyKey;
use crate::routing::forward::{GroupRequest, GroupResponse, RowRead, StalenessBound};
use crate::routing::retry::{QuotedKeyRequest, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};

/// The longest idempotency key.
const KEY_BYTES_MAX: usize = 255;

/// The first byte of a derived key.
const DERIVED: u8 = 0;

impl IdempotencyKey {
    /// Creates a key that every release remembers by these bytes.
    pub fn new(key: Bytes, fingerprint: [u8; 16]) -> Self {
        Self { key, fingerprint, quoted: None }
    }

    /// Derives the key of one part of a request from the purpose of the part and its number.
    pub(crate) fn part(&self, what: &str, number: u64) -> Self {
        let derived = |from: &Bytes| {
            let mut hashed = Vec::with_capacity(from.len() + what.len() + 16);
            hashed.extend_from_slice(from);
            hashed.push(0);
            hashed.extend_from_slice(what.as_bytes());
            hashed.push(0);
            hashed.extend_from_slice(&number.to_be_bytes());
            let mut key = vec![DERIVED];
            key.extend_from_slice(&xxh3_128(&hashed).to_be_bytes());
            Bytes::from(key)
        };
        let (key, quoted) = (derived(&self.key), self.quoted.as_ref().map(derived));
        Self { key, fingerprint: self.fingerprint, quoted }
    }

    /// Returns this key with a fingerprint that includes the content.
    pub(crate) fn of_content(mut self, content: &[u8]) -> Self {
        let mut hashed = self.fingerprint.to_vec();
        hashed.extend_from_slice(content);
        self.fingerprint = xxh3_128(&hashed).to_be_bytes();
        self
    }

    /// Returns a number that depends on the key alone.
    pub(crate) fn number(&self) -> u64 {
        xxh3_64(&self.key)
    }

    fn check(&self) -> Result<(), ServiceError> {
        if self.key.is_empty() || self.key.len() > KEY_BYTES_MAX {
            let reason = format!("an Idempotency-Key has 1 to {KEY_BYTES_MAX} bytes");
            return Err(ErrorKind::Invalid { reason }.into());
        }
        Ok(())
    }
}

impl Coordinator {
    /// Returns the key of the request, or a generated one: for commands whose result must be found
    /// again after a lost response.
    pub(crate) fn idempotency_key(&self, context: &Context) -> IdempotencyKey {
        context.idempotency_key.clone().unwrap_or_else(|| {
            let mut key = vec![DERIVED];
            key.extend_from_slice(&self.env.rng.next().to_be_bytes());
            key.extend_from_slice(&self.env.rng.next().to_be_bytes());
            IdempotencyKey::new(Bytes::from(key), [0; 16])
        })
    }

    /// Returns the request for a proposal, routed by this catalog. With an idempotency key it may
    /// be repeated.
    pub(crate) fn proposal(
        &self,
        routes: &RoutingTable,
        target: Target,
        scope: NamespaceId,
        action: Action,
        idempotency_key: Option<&IdempotencyKey>,
    ) -> Result<RoutedRequest, ServiceError> {
        if let Some(idempotency_key) = idempotency_key {
            idempotency_key.check()?;
        }
        let named = |key: &Bytes, idempotency_key: &IdempotencyKey| ScopedIdempotencyKey {
            space: scope,
            key: key.clone(),
            fingerprint: idempotency_key.fingerprint,
        };
        let mut command = Command::Request(Request {
            epoch: routes.catalog.epoch,
            at_ms: self.env.clock.wall_ms(),
            idempotency_key: idempotency_key
                .map(|idempotency_key| named(&idempotency_key.key, idempotency_key)),
            action,
        });
        let request = GroupRequest::Propose(command.encode());
        let earlier = idempotency_key.and_then(|idempotency_key| {
            let quoted = idempotency_key.quoted.as_ref()?;
            if let Command::Request(request) = &mut command {
                request.idempotency_key = Some(named(quoted, idempotency_key));
            }
            let request = GroupRequest::Propose(command.encode());
            Some(Box::new(QuotedKeyRequest { row: idempotency_row_key(scope, quoted), request }))
        });
        Ok(RoutedRequest { target, request, repeatable: idempotency_key.is_some(), earlier })
    }

    /// Returns whether an earlier release has executed a request, and remembers it under its key in
    /// quotes.
    pub(crate) async fn has_stored_result(
        &self,
        target: Target,
        earlier: &QuotedKeyRequest,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let slot = if let Target::Slot(slot) = target { slot } else { Slot::of_hash(0) };
        let (key, staleness) = (&earlier.row, StalenessBound::Linearizable);
        let router = |_: &RoutingTable| {
            let row_read = RowRead { slot, key: key.clone(), staleness, min_index: 0 };
            Ok(RoutedRequest::read(target, GroupRequest::Read(row_read)))
        };
        // Boxed, because the future is recursive.
        let result = Box::pin(execute_with_retry(self, context, &router)).await?;
        Ok(matches!(result.response, GroupResponse::Read { row: Some(_), .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_keys_differ_by_purpose_and_number() {
        let idempotency_key = IdempotencyKey::new(Bytes::from_static(b"abc"), [1; 16]);
        let parts = [
            idempotency_key.part("op", 1),
            idempotency_key.part("op", 2),
            idempotency_key.part("lease", 1),
        ];
        for (n, part) in parts.iter().enumerate() {
            assert_eq!(part.key.first(), Some(&DERIVED));
            assert_eq!(parts.iter().filter(|other| other.key == part.key).count(), 1, "part {n}");
        }
        assert_eq!(idempotency_key.part("op", 1), parts[0].clone(), "equal at every node");
        assert_ne!(
            idempotency_key.clone().of_content(b"x"),
            idempotency_key.clone().of_content(b"y")
        );
    }

    #[test]
    fn idempotency_key_length_is_checked() {
        let check = |len| IdempotencyKey::new(vec![b'k'; len].into(), [0; 16]).check();
        assert_eq!([0, 1, 255, 256].map(|len| check(len).is_ok()), [false, true, true, false]);
    }
}
