//! Reads and writes one key of an eventual namespace on this node.
//!
//! Each node has its own copy of the namespace, a *shard*, and takes writes without asking the others. The *causal
//! context* of a write names the versions that its client had read, and that the write replaces.
//!
//! Promises: a read returns only flushed writes; an acknowledged write is flushed on this node, and
//! with `ack` on that many nodes. A write is made only when this node has the versions that its causal
//! context names. Relies on the shard for the effect of a write.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::limits::{SMALL_KEY_BYTES, USER_KEYS_LOOKUP};
use crate::memory::{Reservation, view_bytes};
use crate::overload::{Permit, REFUSAL, ReadKind, Resource, Sample};
use crate::request::{Context, IdempotencyKey};
use tetrarch_eventual::limits::KEY_CELLS_MAX;
use tetrarch_eventual::{ReadError, ShardWriteResult, WriteError, WriteRequest, change_bytes};
use tetrarch_model::eventual::limits::SIBLINGS_BYTES_MAX;
use tetrarch_model::eventual::text::Context as Seen;
use tetrarch_model::eventual::{DataType, KeyChange, KeyView, OpRejection, Vector, ViewSize};
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_placement::{Feature, Mode};

use super::EventualNamespace;

/// The state of a key, with the operations that this node had received when it was read.
#[derive(Debug)]
pub struct EventualRead {
    /// The contents of the key.
    pub view: KeyView,
    /// The vector of the operations that the contents reflect, exactly.
    pub vector: Arc<Vector>,
    /// The memory of a large set or map.
    pub memory: Option<Reservation>,
}

/// A write of one key.
#[derive(Clone, Debug)]
pub struct EventualWrite {
    /// The change.
    pub change: KeyChange,
    /// The versions that the client had read.
    pub seen: Option<Seen>,
    /// Whether the response shows the key.
    pub return_view: bool,
    /// The number of nodes that must have flushed the write before the response; this node is the
    /// first.
    pub ack: usize,
}

impl From<KeyChange> for EventualWrite {
    fn from(change: KeyChange) -> Self {
        Self { change, seen: None, return_view: false, ack: 1 }
    }
}

/// The result of a flushed write.
#[derive(Debug)]
pub struct EventualWriteResult {
    /// The result from the shard.
    pub result: ShardWriteResult,
    /// Whether the key did not exist on this node before.
    pub created: bool,
    /// The memory of a large set or map in the result.
    pub memory: Option<Reservation>,
}

/// A write that has passed admission control.
struct AdmittedWrite<'a> {
    permit: Permit<'a>,
    /// Whether the permit also covers the wait for the acknowledgements of other nodes.
    expects_acks: bool,
}

impl EventualNamespace {
    /// Reads a key. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Reads have no effect, so every error but `Internal` may be retried.
    pub async fn get(
        &self,
        key: &Bytes,
        need: Option<&Vector>,
        context: &Context,
    ) -> Result<EventualRead, ServiceError> {
        match self.get_small(key, need, context).await? {
            Some(read) => Ok(read),
            None => {
                Box::pin(self.get_large(key, KEY_CELLS_MAX, self.memory_wait(context), context))
                    .await
            }
        }
    }

    /// Reads a key, unless it is a set or a map that needs a reservation.
    pub(super) async fn get_small(
        &self,
        key: &Bytes,
        need: Option<&Vector>,
        context: &Context,
    ) -> Result<Option<EventualRead>, ServiceError> {
        self.check_key(key)?;
        self.wait_for_vector(need, context).await?;
        let fits =
            |size: &ViewSize| size.cells <= KEY_CELLS_MAX && size.memory_bytes() <= SMALL_KEY_BYTES;
        let permit = self.admit_read(ReadKind::Key, context).await?;
        let small = self.shard.get_if(key, fits).await.map_err(read_failed);
        let small =
            permit.finish(small, |found| found.as_ref().map_or(0, |(view, _)| view_bytes(view)))?;
        Ok(small.map(|(view, vector)| EventualRead { view, vector, memory: None }))
    }

    /// Returns the remaining time of a key whose values all expire.
    pub fn expires_in_ms(&self, view: &KeyView) -> Option<u64> {
        Some(view.deadline_ms()?.saturating_sub(self.shard.expiry_time_ms()))
    }

    /// Returns the bytes to reserve for a write that returns its key. A longer set or map reserves its
    /// own memory, and only siblings from disconnected nodes can have more.
    pub fn view_bytes_max(&self) -> usize {
        match self.data_type() {
            DataType::Counter => 0,
            DataType::Mv => SIBLINGS_BYTES_MAX,
            DataType::Lww | DataType::Set | DataType::Map => VALUE_BYTES_MAX,
        }
    }

    /// Writes a key. Dropping the future does not cancel the write, but ends a deletion in parts.
    ///
    /// # Errors
    ///
    /// [`ServiceError::outcome`] shows whether the write took effect.
    pub async fn write(
        &self,
        key: Bytes,
        write: EventualWrite,
        context: &Context,
    ) -> Result<EventualWriteResult, ServiceError> {
        let shown = write.return_view.then(|| key.clone());
        let mut written = self.write_with_small_view(key, write, context).await?;
        if let Some(key) = shown.filter(|_| written.result.after.is_none()) {
            Box::pin(self.add_large_view(&key, &mut written, self.memory_wait(context), context))
                .await;
        }
        Ok(written)
    }

    /// Writes a key; the result lacks a set or a map that needs a reservation.
    pub(super) async fn write_with_small_view(
        &self,
        key: Bytes,
        write: EventualWrite,
        context: &Context,
    ) -> Result<EventualWriteResult, ServiceError> {
        self.check_key(&key)?;
        if self.was_switched {
            self.coordinator.check_switched(self.id, Mode::Eventual, context)?;
        }
        self.check_ack_count(write.ack)?;
        self.wait_for_seen(&key, write.seen.as_ref(), context).await?;
        let bytes = key.len() + change_bytes(&write.change);
        let AdmittedWrite { permit, expects_acks } =
            self.admit_key_write(bytes, write.ack, context).await?;
        if permit.has_waited || write.ack > 1 {
            self.coordinator.check_admission(&context.admission)?;
        }
        // Only the response to a PUT says whether it created the key.
        let is_put = matches!(write.change, KeyChange::Put { .. } | KeyChange::PutWithTtl { .. });
        let is_new = is_put && !self.shard.exists(&key).map_err(read_failed)?;
        let new_key = is_new.then(|| key.clone());
        let idempotency_key = match context.key_of_user() {
            Some(idempotency_key) => Some(self.hashes(&idempotency_key)?),
            None => None,
        };
        let request = WriteRequest {
            key,
            change: write.change,
            context: write.seen.map(|seen| seen.dots),
            idempotency_key,
            return_view: write.return_view,
            quota: self.quota_for_writes(),
            deadline: context.deadline,
        };
        let result = self.shard.write(request).await;
        let is_late = match &result {
            Ok(result) if expects_acks => {
                Box::pin(self.wait_for_acks(result, write.ack, context)).await.is_err()
            }
            result => matches!(result, Err(WriteError::TimeUp)),
        };
        permit.finish(if is_late { Sample::TimedOut } else { Sample::of(&result) });
        let result = result.map_err(|error| self.write_error(error))?;
        self.wait_for_acks(&result, write.ack, context).await?;
        // A set that was put without elements does not exist.
        let created = match new_key {
            Some(key) => self.shard.exists(&key).map_err(read_failed)?,
            None => false,
        };
        Ok(EventualWriteResult { result, created, memory: None })
    }

    /// Waits for admission. Writes that will wait for other nodes have a queue of their own.
    async fn admit_key_write(
        &self,
        bytes: usize,
        ack: usize,
        context: &Context,
    ) -> Result<AdmittedWrite<'_>, ServiceError> {
        let control = &self.coordinator.admission_control;
        let mut expects_acks = self.can_be_acked(ack);
        let resource = if expects_acks { Resource::Acks(ack) } else { Resource::Shards };
        let mut permit = control.enter(resource, self.id, bytes, context).await;
        if permit.is_none() && expects_acks && !self.can_be_acked(ack) {
            // A partition has begun meanwhile, in which the write is still made here.
            permit = control.enter(Resource::Shards, self.id, bytes, context).await;
            expects_acks = false;
        }
        let permit = permit.ok_or_else(|| control.refuse(self.id, REFUSAL))?;
        Ok(AdmittedWrite { permit, expects_acks })
    }

    /// Returns whether a write needs the acknowledgements of other nodes, and enough of them can be reached.
    fn can_be_acked(&self, ack: usize) -> bool {
        ack > 1 && !self.has_custom_links && self.reachable_members() >= ack
    }

    /// Deletes a key; returns `None` when it does not exist on this node and nothing was written.
    /// With an idempotency key the delete is always written: the first attempt may be the reason
    /// why the key does not exist.
    ///
    /// # Errors
    ///
    /// The errors of [`EventualNamespace::write`].
    pub async fn delete(
        &self,
        key: Bytes,
        write: EventualWrite,
        context: &Context,
    ) -> Result<Option<EventualWriteResult>, ServiceError> {
        if context.idempotency_key.is_none() {
            self.check_key(&key)?;
            self.wait_for_seen(&key, write.seen.as_ref(), context).await?;
            // A key that only the clock of this node hides still exists at the others.
            if !self.shard.with_expired().exists(&key).map_err(read_failed)? {
                return Ok(None);
            }
        }
        self.write(key, write, context).await.map(Some)
    }

    /// Waits for the session, and for the versions of a causal context: a write can replace only
    /// versions that this node has.
    async fn wait_for_seen(
        &self,
        key: &[u8],
        seen: Option<&Seen>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        if seen.is_some_and(|seen| seen.namespace != self.id) {
            let reason = "KV-Context belongs to another namespace".to_owned();
            return Err(ErrorKind::Invalid { reason }.into());
        }
        let need = match seen {
            Some(seen) => {
                let missing = self.shard.missing_versions(key, &seen.dots).map_err(read_failed)?;
                Some(Seen { namespace: self.id, dots: missing }.vector())
            }
            None => None,
        };
        self.wait_for_vector(need.as_ref(), context).await
    }

    fn check_ack_count(&self, ack: usize) -> Result<(), ServiceError> {
        let members = self.shard.members().len();
        if (1..=members).contains(&ack) {
            return Ok(());
        }
        let reason = format!("ack is between 1 and {members}, the number of nodes in the cluster");
        Err(ErrorKind::Invalid { reason }.into())
    }

    /// Returns the number of nodes that can acknowledge a write now, including this one.
    fn reachable_members(&self) -> usize {
        let here = self.coordinator.node;
        let transport = &self.coordinator.transport;
        self.shard
            .members()
            .iter()
            .filter(|member| **member == here || transport.suspicion(**member).is_none())
            .count()
    }

    /// Returns the hashes of an idempotency key and its request as the shard remembers them.
    pub(super) fn hashes(
        &self,
        idempotency_key: &IdempotencyKey,
    ) -> Result<(u64, u64), ServiceError> {
        let shortened = |fingerprint: [u8; 16]| {
            fingerprint.first_chunk().copied().map_or(0, u64::from_le_bytes)
        };
        let strict = shortened(idempotency_key.fingerprint);
        let lenient = shortened(idempotency_key.lenient_fingerprint);
        let hash = self.hash_of_key(idempotency_key, [strict, lenient])?;
        if strict == lenient {
            return Ok((hash, strict));
        }
        // Release 0.6.0 knows only the strict one.
        let routes = self.coordinator.routing_table();
        let is_finalized =
            routes.is_some_and(|routes| routes.catalog.allows(Feature::SyncedRequests));
        let found = self.shard.remembered(hash).map_err(read_failed)?;
        let found = found.filter(|found| [strict, lenient].contains(found));
        Ok((hash, found.unwrap_or(if is_finalized { lenient } else { strict })))
    }

    /// Returns the hash of the idempotency key of a request with one of these hashes. An old record may have it with
    /// its quotes, or without its user.
    fn hash_of_key(
        &self,
        idempotency_key: &IdempotencyKey,
        request: [u64; 2],
    ) -> Result<u64, ServiceError> {
        let IdempotencyKey { key, quoted, user, .. } = idempotency_key;
        let without_user = user.is_some().then_some(key);
        for earlier_form in quoted.iter().chain(without_user) {
            let earlier = xxh3_64(earlier_form);
            // A record of another request may be that of another user.
            let found = self.shard.remembered(earlier).map_err(read_failed)?;
            if found.is_some_and(|found| request.contains(&found) || user.is_none()) {
                return Ok(earlier);
            }
        }
        if let Some(of_user) = self.hash_before_open(idempotency_key, request)? {
            return Ok(of_user);
        }
        Ok(idempotency_key.number_of_user())
    }

    /// Returns the hash under which a user has made the same request, if this one has no user because
    /// the cluster has stopped requiring tokens since.
    fn hash_before_open(
        &self,
        idempotency_key: &IdempotencyKey,
        request: [u64; 2],
    ) -> Result<Option<u64>, ServiceError> {
        let now = self.coordinator.env.clock.now();
        if idempotency_key.user.is_some() {
            *self.coordinator.keyed_by_user_at.lock() = Some(now);
            return Ok(None);
        }
        let since = *self.coordinator.keyed_by_user_at.lock().get_or_insert(now);
        let routes =
            self.coordinator.routing_table().filter(|_| now.since(since) <= USER_KEYS_LOOKUP);
        for user in routes.iter().flat_map(|routes| routes.catalog.access.users.keys()) {
            let user = Some(Bytes::copy_from_slice(user.as_bytes()));
            let hash = IdempotencyKey { user, ..idempotency_key.clone() }.number_of_user();
            let found = self.shard.remembered(hash).map_err(read_failed)?;
            if found.is_some_and(|found| request.contains(&found)) {
                return Ok(Some(hash));
            }
        }
        Ok(None)
    }

    /// Waits until that many nodes have flushed the write.
    async fn wait_for_acks(
        &self,
        result: &ShardWriteResult,
        ack: usize,
        context: &Context,
    ) -> Result<(), ServiceError> {
        if ack <= 1 || self.shard.wait_for_acks(result.dot, ack, context.deadline).await {
            return Ok(());
        }
        let kind = ErrorKind::Unacknowledged { dot: result.dot, nodes: ack };
        Err(ServiceError::from(kind).with_replayed(result.replayed))
    }
}

#[allow(clippy::needless_pass_by_value, reason = "it is what map_err gives")]
pub(super) fn read_failed(error: ReadError) -> ServiceError {
    ErrorKind::Internal { reason: error.to_string() }.into()
}

pub(super) fn rejected(error: WriteError) -> ServiceError {
    let reason = error.to_string();
    let kind = match error {
        WriteError::Refused(rejection) => rejection_kind(&rejection),
        WriteError::IdempotencyMismatch => ErrorKind::IdempotencyMismatch,
        WriteError::TooLarge { .. } => ErrorKind::Rejected { code: ErrorCode::TooLarge, reason },
        WriteError::Quota => ErrorKind::Rejected { code: ErrorCode::QuotaExceeded, reason },
        WriteError::Reader => ErrorKind::Rejected { code: ErrorCode::ReadReplica, reason },
        WriteError::Switching => ErrorKind::Switching,
        WriteError::Restore { .. } => {
            ErrorKind::Rejected { code: ErrorCode::NothingToRestore, reason }
        }
        WriteError::Overloaded | WriteError::DiskFull | WriteError::RecordsFull { .. } => {
            ErrorKind::Overloaded { reason }
        }
        WriteError::Receiving
        | WriteError::Unlinked
        | WriteError::Leaving
        | WriteError::ClockBehind { .. }
        | WriteError::Stopped(_) => ErrorKind::Unavailable { reason },
        WriteError::TimeUp | WriteError::PartlyDeleted { .. } => {
            ErrorKind::OutcomeUnknown { reason }
        }
    };
    kind.into()
}

fn rejection_kind(rejection: &OpRejection) -> ErrorKind {
    let reason = rejection.to_string();
    match rejection {
        OpRejection::Unsupported { .. } => ErrorKind::ModeUnsupported { reason },
        OpRejection::TooLarge { .. } => ErrorKind::Rejected { code: ErrorCode::TooLarge, reason },
        OpRejection::TooMany { .. } | OpRejection::Malformed { .. } => {
            ErrorKind::Patch { conflict: false, reason }
        }
        OpRejection::TooManySiblings { .. } | OpRejection::SiblingsTooLarge { .. } => {
            ErrorKind::Rejected { code: ErrorCode::TooManySiblings, reason }
        }
        OpRejection::Incomplete => ErrorKind::Unavailable { reason },
        OpRejection::Overflow | OpRejection::Holds { .. } => {
            ErrorKind::Patch { conflict: true, reason }
        }
    }
}
