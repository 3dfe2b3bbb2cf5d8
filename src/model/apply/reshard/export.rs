//! Turns the rows of a parent into what its children import.
//!
//! Promises: the rows of deleted namespaces stay behind. The age of a lease is never overstated.

use bytes::Bytes;

use crate::apply::{ApplyError, MetadataCache, View, records};
use crate::etcd::rows::partition_of_row;
use crate::floor::IndexOffset;
use crate::id::{NamespaceId, Slot, SlotRange};
use crate::lease::{LeaseId, LeaseRow};
use crate::lease_clock::StoredClock;
use crate::reshard::{GroupUsage, MovedLease, MovedRow, Summary};
use crate::rows::{
    DATA, ETCD_PARTITION, ETCD_PAST, IDEMPOTENCY, LEASE, LOCK, RECORD, lease_user_key,
    split_lease_key, split_numbered,
};
use tetrarch_runtime::planted::{self, Bug};

/// Returns the slot of a key or lock, and whether its namespace is ordered; `None` if the namespace is deleted.
pub type Locate<'a> = &'a dyn Fn(NamespaceId, &[u8]) -> Option<(Slot, bool)>;

/// Returns whether children import the rows of this kind.
pub fn is_moved(row_key: &[u8]) -> bool {
    matches!(
        row_key.first(),
        Some(&(DATA | LOCK | IDEMPOTENCY | LEASE | RECORD | ETCD_PARTITION..=ETCD_PAST))
    )
}

/// Returns the namespace of a row that children import, if it has one.
pub fn namespace_of(row_key: &[u8]) -> Option<NamespaceId> {
    let kind = *row_key.first().filter(|kind| **kind != LEASE && is_moved(row_key))?;
    split_numbered(kind, row_key).map(|(number, _)| NamespaceId(number))
}

/// Exports the rows of one parent.
#[derive(Clone, Copy)]
pub struct Exporter<'a> {
    /// The rows of the parent.
    pub view: &'a dyn View,
    /// The namespaces.
    pub locate: Locate<'a>,
    /// Whether every node can read idempotency records of version 3.
    pub allows_records_v3: bool,
    /// Returns the milliseconds since the start of the copy, rounded up; `None` before catalog format 4. With it, the
    /// last import must have a [`MovedRow::CopyTime`].
    pub copy_clock: Option<&'a dyn Fn() -> u64>,
}

impl std::fmt::Debug for Exporter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Exporter").finish_non_exhaustive()
    }
}

impl Exporter<'_> {
    /// Adds a row, or its removal, to the list of the child whose slots it belongs to. Returns the bytes that
    /// the longest list has gained.
    ///
    /// # Errors
    ///
    /// When a row cannot be read.
    pub fn add(
        &self,
        key: &Bytes,
        row: Option<&Bytes>,
        children: &mut [(SlotRange, Vec<MovedRow>)],
    ) -> Result<usize, ApplyError> {
        let mut send = |slot: Slot, moved: MovedRow| {
            let bytes = moved.bytes();
            if let Some((_, rows)) = children.iter_mut().find(|(range, _)| range.contains(slot)) {
                rows.push(moved);
            }
            bytes
        };
        if let Some(id) = split_lease_key(key) {
            let lease = row.map(LeaseRow::decode).transpose()?;
            if self.owns(id)? {
                let lease = lease.filter(|lease| !lease.remote);
                let moved = lease.map(|lease| self.lease(id, &lease)).transpose()?;
                // The clock is read after the age.
                let moved = match (moved, self.copy_clock) {
                    (Some(lease), Some(clock)) => MovedRow::TimedLease(id, lease, clock()),
                    (lease, _) => MovedRow::Lease(id, lease),
                };
                let mut bytes = send(id.slot(), moved);
                if let Some(resumed) = lease.filter(LeaseRow::is_resumed) {
                    bytes += send(id.slot(), MovedRow::FullTtl(id, resumed.full_ttl_ms()));
                }
                return Ok(bytes);
            }
            return Ok(0);
        }
        let Some((namespace, name)) = namespace_of(key).zip(key.get(9..)) else { return Ok(0) };
        let located = (self.locate)(namespace, name);
        // The records of requests for leases belong to no namespace.
        let keeps_record = (located.is_some() || namespace == NamespaceId(0))
            && !planted::active(Bug::RecordsNotCopied);
        Ok(match (key.first(), located, row) {
            (Some(&(DATA | LOCK)), Some((slot, is_ordered)), _) => {
                send(slot, MovedRow::Named { key: key.clone(), row: row.cloned(), is_ordered })
            }
            (Some(ETCD_PARTITION..=ETCD_PAST), Some(_), _) => {
                partition_of_row(key).map_or(0, |id| {
                    send(
                        id.slot,
                        MovedRow::Named { key: key.clone(), row: row.cloned(), is_ordered: false },
                    )
                })
            }
            (Some(&RECORD), _, Some(row)) if keeps_record => {
                match records::export(self.view, (namespace, key), row, self.allows_records_v3)? {
                    (Some(slot), moved) => send(slot, moved),
                    (None, moved) => {
                        children.iter_mut().for_each(|(_, rows)| rows.push(moved.clone()));
                        moved.bytes()
                    }
                }
            }
            // A record of version 1 has no slot.
            (Some(&IDEMPOTENCY), _, Some(row)) if keeps_record => {
                let mut most = 0;
                for (range, rows) in children {
                    let allows = self.allows_records_v3;
                    let converted = records::convert((namespace, name), row, range.first, allows)?;
                    most = most.max(converted.iter().map(MovedRow::bytes).sum());
                    rows.extend(converted);
                }
                most
            }
            _ => 0,
        })
    }

    /// Returns whether the parent owns a lease, or did so before its seal.
    fn owns(&self, id: LeaseId) -> Result<bool, ApplyError> {
        // In this order, because the parent may be sealed meanwhile.
        let mut cache = MetadataCache::default();
        if cache.owned(self.view)?.owns(id.slot()) {
            return Ok(true);
        }
        Ok(match &cache.seal.get(self.view)?.stage {
            crate::reshard::SealStage::Sealed { ranges, .. } => {
                ranges.iter().any(|range| range.contains(id.slot()))
            }
            _ => false,
        })
    }

    fn lease(&self, id: LeaseId, row: &LeaseRow) -> Result<MovedLease, ApplyError> {
        let age_ms = StoredClock::read_for(self.view, row.renewed)?.age_ms(row.renewed);
        let user = if id.is_own() { None } else { self.view.get(&lease_user_key(id))? };
        Ok(MovedLease { ttl_ms: row.ttl_ms, age_ms, is_renewed: row.renewed != row.granted, user })
    }

    /// Returns the usage of the parent.
    ///
    /// # Errors
    ///
    /// When a row cannot be read.
    pub fn usage(&self) -> Result<GroupUsage, ApplyError> {
        MetadataCache::default().all_usage(self.view)
    }

    /// Returns the summary of a sealed parent for the child with these slots.
    ///
    /// # Errors
    ///
    /// When a row cannot be read.
    pub fn summary(&self, child: SlotRange, index: u64) -> Result<Summary, ApplyError> {
        let mut cache = MetadataCache::default();
        let gets =
            |namespace| (self.locate)(namespace, b"").is_some_and(|(slot, _)| child.contains(slot));
        let usage = self.usage()?.into_iter().filter(|(id, usage)| usage.counter > 0 && gets(*id));
        let offset = cache.raise_offset(self.view, IndexOffset(0))?;
        Ok(Summary {
            own_newest: cache.totals(self.view)?.own_newest,
            last_number: if offset.0 == 0 { 0 } else { offset.number(index) },
            records_expired: records::expired(self.view)?,
            decisions: cache.decisions.get(self.view)?.clone(),
            counters: usage.map(|(id, usage)| (id, usage.counter)).collect(),
        })
    }
}
