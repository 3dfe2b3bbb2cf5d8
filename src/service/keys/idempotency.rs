//! Idempotency keys, which keep a repetition from having a second effect: those of clients, and
//! those that the service derives or generates.
//!
//! Promises: a key derived from a client's key depends on nothing else, so a repetition by the
//! client, at any node, finds the results of the first attempt. Derived and generated keys begin
//! with a zero byte and never equal a client's key, which is printable. A key in quotes equals the
//! key without them, also when a record of version 1 has it with quotes. A key belongs to its user,
//! also while the cluster requires no tokens. Relies on the groups to remember the results.

pub(crate) mod inherited;
pub(crate) mod repeats;

use bytes::Bytes;
use ring::digest;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use tetrarch_model::limits::RECORD_USERS_MAX;
use tetrarch_model::{
    Action, Command, GroupId, NamespaceId, Request, RequestFacts, ScopedIdempotencyKey, Slot,
    end_of_prefix, idempotency_row_key, records,
};

use crate::error::{ErrorKind, ServiceError};
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::replica_read::{PageQuery, Pages, RowFields};
use crate::request::IdempotencyKey;
use crate::routing::forward::{GroupRequest, GroupResponse};
use crate::routing::retry::RoutedRequest;
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator, Service, internal};

/// The longest idempotency key.
const KEY_BYTES_MAX: usize = 255;

/// The first byte of a derived key.
const DERIVED: u8 = 0;

impl IdempotencyKey {
    /// Creates a key that was sent without quotes, and has no user yet.
    pub fn new(key: Bytes, fingerprint: [u8; 16]) -> Self {
        Self { key, fingerprint, lenient_fingerprint: fingerprint, quoted: None, user: None }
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
            Bytes::from([&[DERIVED][..], &xxh3_128(&hashed).to_be_bytes()].concat())
        };
        let (key, quoted) = (derived(&self.key), self.quoted.as_ref().map(derived));
        Self { key, quoted, user: self.user.clone(), ..*self }
    }

    /// Returns this key with a fingerprint that includes the content.
    pub(crate) fn of_content(mut self, content: &[u8]) -> Self {
        let extended = |before: &[u8]| xxh3_128(&[before, content].concat()).to_be_bytes();
        let are_equal = self.fingerprint == self.lenient_fingerprint;
        self.fingerprint = extended(&self.fingerprint);
        self.lenient_fingerprint =
            if are_equal { self.fingerprint } else { extended(&self.lenient_fingerprint) };
        self
    }

    /// Returns a number that depends on the key alone.
    pub(crate) fn number(&self) -> u64 {
        xxh3_64(&self.key)
    }

    /// Returns a number that depends on the key and its user. No other user can choose a key that
    /// has the same number.
    pub(crate) fn number_of_user(&self) -> u64 {
        let Some(user) = &self.user else { return self.number() };
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&(user.len() as u64).to_be_bytes());
        hash.update(user);
        hash.update(&self.key);
        u64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    pub(crate) fn scoped(&self, space: NamespaceId) -> ScopedIdempotencyKey {
        ScopedIdempotencyKey { space, key: self.key.clone(), fingerprint: self.fingerprint }
    }

    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        if self.key.is_empty() || self.key.len() > KEY_BYTES_MAX {
            let reason = format!("an Idempotency-Key has 1 to {KEY_BYTES_MAX} bytes");
            return Err(ErrorKind::Invalid { reason }.into());
        }
        Ok(())
    }
}

impl Context {
    /// Returns the client's idempotency key, with the user to whom it belongs.
    pub(crate) fn key_of_user(&self) -> Option<IdempotencyKey> {
        self.idempotency_key.clone().map(|key| self.with_user(key))
    }

    fn with_user(&self, key: IdempotencyKey) -> IdempotencyKey {
        let user = self.access.user().or_else(|| self.admission.named_user());
        let user = user.map(|user| Bytes::copy_from_slice(user.as_bytes()));
        IdempotencyKey { user, ..key }
    }
}

impl Coordinator {
    /// Returns the key of the request, or a generated one: for commands whose result must be found
    /// again after a lost response.
    pub(crate) fn idempotency_key(&self, context: &Context) -> IdempotencyKey {
        context.key_of_user().unwrap_or_else(|| {
            let mut key = vec![DERIVED];
            key.extend_from_slice(&self.env.rng.next().to_be_bytes());
            key.extend_from_slice(&self.env.rng.next().to_be_bytes());
            context.with_user(IdempotencyKey::new(Bytes::from(key), [0; 16]))
        })
    }

    /// Returns the request for a proposal, routed by this catalog. With an idempotency key it may
    /// be repeated.
    pub fn proposal(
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
        let floor = routes.catalog.floors.get(&scope).map_or(0, |floor| floor.number);
        let allowance = self.usage.allowance_by_id(&routes.catalog, scope);
        let is_lock = matches!(action, Action::Lock(..));
        let is_quota_used_up =
            if is_lock { allowance.refuses_locks } else { allowance.refuses_values };
        let time = self.env.cluster_time();
        // Such writes have keys of their own, and take only the user from this one.
        let own_key = idempotency_key.filter(|_| !matches!(action, Action::KeyedMany(..)));
        let work = action.work().map(|(_, work)| work);
        let queued_for = crate::overload::is_queued(&action).then_some((scope, work));
        let request = Request {
            epoch: routes.catalog.epoch,
            at_ms: time.ms,
            idempotency_key: own_key.map(|key| key.scoped(scope)),
            action,
        };
        let group = idempotency_key.and_then(|_| routes.group_entry(target));
        let facts = RequestFacts {
            user: idempotency_key.and_then(|key| key.user.clone()),
            known_index: group.map_or(0, |(group, _)| self.known_index(group)),
            quoted_key: own_key.and_then(|key| key.quoted.clone()),
            floor,
            is_quota_used_up,
            is_time_unknown: time.known_ms().is_none(),
        };
        let command = Command::for_request(request, slot_of_target(target), facts);
        let request = GroupRequest::Propose(command.encode());
        Ok(RoutedRequest { target, request, repeatable: idempotency_key.is_some(), queued_for })
    }
}

impl Service {
    /// Returns whether the group has a record by which it answers a request with this key, instead of
    /// executing it.
    pub(crate) async fn has_record(
        &self,
        target: Target,
        scope: NamespaceId,
        key: &IdempotencyKey,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let scoped = key.scoped(scope);
        let read =
            |row: Bytes| async move { self.coordinator.read_record(target, &row, context).await };
        let (own, row) = read(records::row_key(&scoped, key.user.as_deref())).await?;
        if row.is_some() {
            return Ok(true);
        }
        for form in key.quoted.clone().into_iter().chain([key.key.clone()]) {
            if read(idempotency_row_key(scope, &form)).await?.1.is_some() {
                return Ok(true);
            }
        }
        // Authentication may have been switched on or off since the first attempt.
        if key.user.is_some() {
            let (result, row) = read(records::row_key(&scoped, None)).await?;
            return row.map_or(Ok(false), |row| is_record_of(&scoped, &row, result.group));
        }
        let GroupResponse::Read { index, .. } = own.response else {
            return Err(internal(own.group, "a read of a record got a response of another kind"));
        };
        self.has_record_of_any_user(own.group, index, &scoped, context).await
    }

    /// Returns whether some user has made this request, by a replica that has applied `at_least`.
    async fn has_record_of_any_user(
        &self,
        group: GroupId,
        at_least: u64,
        key: &ScopedIdempotencyKey,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let reader = self.query_context.reader.as_ref();
        // The row keys of the users' records begin with that of the record without a user.
        let from = records::row_key(key, None);
        let to = end_of_prefix(&from).expect("the kind byte is not 0xff");
        let first = PageQuery {
            limit: RECORD_USERS_MAX,
            bytes_max: SCAN_PAGE_BYTES_MAX,
            fields: RowFields::Rows,
            ..PageQuery::of_keys((from, to), at_least)
        };
        let mut pages = Pages::new(reader, group, first, context.deadline);
        while let Some(items) = pages.next().await? {
            for row in items.iter().filter_map(|item| item.row.as_ref()) {
                if is_record_of(key, row, group)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns whether a record is that of the same request.
fn is_record_of(
    key: &ScopedIdempotencyKey,
    row: &Bytes,
    group: GroupId,
) -> Result<bool, ServiceError> {
    let found = records::fingerprint(row).map_err(|error| internal(group, &error.to_string()))?;
    Ok(found == key.fingerprint)
}

/// Returns the slot of a request; 0 for one that belongs to no slot.
const fn slot_of_target(target: Target) -> Slot {
    if let Target::Slot(slot) = target { slot } else { Slot::of_hash(0) }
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
