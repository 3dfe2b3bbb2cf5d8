//! Makes the deletion of a range safe to repeat with its idempotency key.
//!
//! ```text
//!   first try:   note the cutoff ---> delete the keys up to it ---> note their number
//!   repetition:  get that cutoff ---> delete what is left of them ---> get that number, or note its own
//! ```
//!
//! A deletion in steps may take longer than a note is kept. So each step notes the cutoff again for the next one.
//!
//! Promises: all tries use one cutoff, and every later write of a key lies above it. No clock is involved. Relies
//! on the numbers of the writes of a slot to grow, also across reshardings, and on idempotency records for the notes.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_model::floor::IndexOffset;
use tetrarch_model::rows::OFFSET_KEY;
use tetrarch_model::{Action, CodecError, GroupId, NamespaceId, Reply, Slot, SlotRange, codec};
use tetrarch_placement::{Mode, slot_of};

use crate::error::{ErrorKind, ServiceError};
use crate::limits::SCAN_PARALLEL_MAX;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::request::IdempotencyKey;
use crate::routing::forward::{GroupRequest, GroupResponse, RowRead, StalenessBound};
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::scan::{KeyRange, Scan, ScanRequest};
use crate::{Context, Coordinator, ReadMode, Service, internal};

/// The newest write of each slot that a deletion may remove.
#[derive(Debug)]
pub(super) struct Cutoff {
    notes: Notes,
    /// The slots of the groups of that time in ascending order, each with the number of its newest write.
    newest: Vec<(SlotRange, u64)>,
}

/// Where the notes of a deletion are.
#[derive(Debug)]
struct Notes {
    namespace: NamespaceId,
    slot: Slot,
    /// The key of the cutoff; that of the number is derived from it.
    key: IdempotencyKey,
}

pub(crate) fn key_of_count(key: &IdempotencyKey) -> IdempotencyKey {
    key.part("deleted", 0)
}

fn key_of_step(key: &IdempotencyKey, number: u64) -> IdempotencyKey {
    key.part("step", number)
}

fn damaged(error: &CodecError) -> ServiceError {
    internal(GroupId::SYSTEM, &error.to_string())
}

impl Cutoff {
    /// Returns whether the write with this number in a slot is from before the cutoff.
    pub(super) fn covers(&self, slot: Slot, write_index: u64) -> bool {
        let at = self.newest.partition_point(|(range, _)| range.last < slot);
        self.newest
            .get(at)
            .is_some_and(|(range, last)| range.contains(slot) && write_index <= *last)
    }

    /// Returns the namespace whose writes it numbers.
    pub(super) const fn namespace(&self) -> NamespaceId {
        self.notes.namespace
    }
}

/// Fails if the name of the namespace in which a deletion has begun now belongs to another one.
pub(super) fn check_same_namespace(
    begun_in: NamespaceId,
    present: NamespaceId,
) -> Result<(), ServiceError> {
    if begun_in == present {
        return Ok(());
    }
    let reason = "the namespace was replaced during the deletion".to_owned();
    Err(ErrorKind::Unavailable { reason }.into())
}

impl Service {
    /// Returns the cutoff of the first try with the request's idempotency key; `None` if there is no key. A later step
    /// finds it in the note that the step before has made.
    pub(super) async fn first_cutoff(
        &self,
        name: &str,
        range: &KeyRange,
        step_note: Option<u64>,
        context: &Context,
    ) -> Result<Option<Cutoff>, ServiceError> {
        let Some(key) = context.key_of_user() else { return Ok(None) };
        let routes = self.coordinator.linearizable_routing_table(name, context).await?;
        let entry = routes.writable(name)?;
        if entry.switch.is_some() {
            self.coordinator.check_deletion_before_switch(entry.id, context)?;
        }
        let slot = slot_of(entry.id, entry.layout, &range.row_bounds(entry.id).0);
        let notes = Notes { namespace: entry.id, slot, key };
        let (key, present) = match step_note {
            Some(number) => (key_of_step(&notes.key, number), Vec::new()),
            None => (notes.key.clone(), self.newest_writes(&routes, name, context).await?),
        };
        let (first, _) =
            self.note(name, &notes, &key, codec::encode(&present, &[]), context).await?;
        let newest: Vec<(SlotRange, u64)> =
            codec::decode_whole("cutoff of a deletion", &first).map_err(|error| damaged(&error))?;
        if step_note.is_some() && newest.is_empty() {
            let reason = "the cursor of the deletion has expired: start the deletion again";
            return Err(ErrorKind::InvalidCursor { reason: reason.to_owned() }.into());
        }
        Ok(Some(Cutoff { notes, newest }))
    }

    /// Notes the cutoff for the next step, and returns the number of that note.
    pub(super) async fn keep_cutoff(
        &self,
        name: &str,
        Cutoff { notes, newest }: &Cutoff,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        let number = self.env().rng.next();
        let key = key_of_step(&notes.key, number);
        self.note(name, notes, &key, codec::encode(newest, &[]), context).await?;
        Ok(number)
    }

    /// Notes that a deletion is complete. Returns the number of keys that an earlier try has noted, if one has.
    pub(super) async fn earlier_count(
        &self,
        name: &str,
        Cutoff { notes, .. }: &Cutoff,
        keys: u64,
        context: &Context,
    ) -> Result<Option<u64>, ServiceError> {
        let (key, own) = (key_of_count(&notes.key), codec::encode(&keys, &[]));
        let (first, replayed) = self.note(name, notes, &key, own, context).await?;
        let keys = codec::decode_whole("number of deleted keys", &first);
        Ok(replayed.then_some(keys.map_err(|error| damaged(&error))?))
    }

    /// Returns the slots of each group of a namespace, with a number that no completed write there exceeds, and
    /// that every write exceeds which begins later.
    async fn newest_writes(
        &self,
        routes: &RoutingTable,
        name: &str,
        context: &Context,
    ) -> Result<Vec<(SlotRange, u64)>, ServiceError> {
        let namespace = &NamespaceGroups::of(&routes.catalog, name)?;
        let has_floor = routes.catalog.floors.get(&namespace.id).is_some_and(|it| it.number > 0);
        let request = &ScanRequest { read: ReadMode::Linearizable, ..ScanRequest::default() };
        let scan = Scan { query_context: &self.query_context, namespace, request };
        let mut ranges = Vec::new();
        for (group, index) in scan.min_indexes(context).await? {
            let owned = routes.catalog.groups.get(&group).into_iter().flat_map(|it| &it.ranges);
            ranges.extend(owned.map(|range| (*range, index)));
        }
        ranges.sort_unstable();
        // The read also shows that the group still has its slots.
        let of_range = move |(range, min_index): (SlotRange, u64)| async move {
            let router = |newest: &RoutingTable| {
                newest.check_same_groups(routes)?;
                let (slot, key) = (range.first, Bytes::from_static(OFFSET_KEY));
                let read = RowRead { slot, key, staleness: StalenessBound::Stale, min_index };
                Ok(RoutedRequest::read(Target::Slot(slot), GroupRequest::Read(read)))
            };
            let result = execute_with_retry(&self.coordinator, context, &router).await?;
            let GroupResponse::Read { index, row, .. } = result.response else {
                return Err(internal(result.group, "a read got a response of another kind"));
            };
            let offset = row.filter(|_| has_floor).as_ref().map(IndexOffset::decode).transpose();
            Ok((range, offset.map_err(|error| damaged(&error))?.unwrap_or_default().number(index)))
        };
        stream::iter(ranges).map(of_range).buffered(SCAN_PARALLEL_MAX).try_collect().await
    }

    /// Stores bytes under an idempotency key. Returns the first ones that were, and whether these are older.
    async fn note(
        &self,
        name: &str,
        notes: &Notes,
        key: &IdempotencyKey,
        bytes: Bytes,
        context: &Context,
    ) -> Result<(Bytes, bool), ServiceError> {
        let Notes { namespace, slot, .. } = *notes;
        let router = |routes: &RoutingTable| {
            check_same_namespace(namespace, routes.writable(name)?.id)?;
            let action = Action::Note(slot, bytes.clone());
            self.coordinator.proposal(routes, Target::Slot(slot), namespace, action, Some(key))
        };
        let result = execute_with_retry(&self.coordinator, context, &router).await;
        // A note changes no key.
        let result = result.map_err(ServiceError::of_read)?.proposal_result()?;
        match &result.reply {
            Reply::Note(first) => Ok((first.clone(), result.replayed)),
            _ => Err(result.unexpected()),
        }
    }
}

impl Coordinator {
    /// Refuses a deletion that was begun before the namespace was switched: the switch has written all keys anew.
    pub(crate) fn check_deletion_before_switch(
        &self,
        namespace: NamespaceId,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let check = |context: &Context| self.check_switched(namespace, Mode::Linearizable, context);
        match check(context) {
            Err(ServiceError { kind: ErrorKind::ResultNotKept { .. }, .. }) => {}
            other => return other,
        }
        let idempotency_key = context.idempotency_key.as_ref().map(key_of_count);
        check(&Context { idempotency_key, ..context.clone() })?;
        let reason = "the deletion was begun before the mode was switched, and cannot be continued: list the \
                      keys, and use a new Idempotency-Key to delete all of them";
        Err(ErrorKind::OutcomeUnknown { reason: reason.to_owned() }.into())
    }
}
