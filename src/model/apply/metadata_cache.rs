//! A cache of small rows for one batch of log entries: each is decoded once and written once.
//!
//! Every write reads the group's ownership and changes the namespace's usage. Without the cache
//! each write would cost two more reads and one more change.
//!
//! Promises: the result of [`MetadataCache::flush`] depends only on the entries, not on how they
//! were divided into batches, as long as it becomes visible before the applied index advances.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::records::CountsCache;
use super::{ApplyError, View};
use crate::codec;
use crate::command::Ownership;
use crate::floor::IndexOffset;
use crate::id::NamespaceId;
use crate::lease_log::LeaseLogStart;
use crate::reshard::{GroupUsage, Imports, SealState};
use crate::rows::{
    ABORTS_KEY, DECISIONS_KEY, FIGURES, IMPORTS_KEY, LEASE_LOG_KEY, LOCKS_KEY, OFFSET_KEY,
    OWNED_KEY, SEAL_KEY, TOTALS_KEY, kind_rows, overhead_key, split_usage_key, usage_key,
};
use crate::transaction::{Aborts, Decisions, LockTable, decode_table};
use crate::usage::{GroupTotals, NamespaceUsage};
use tetrarch_runtime::Effect;

/// Decoded rows of a group for a batch of entries.
#[derive(Debug, Default)]
pub struct MetadataCache {
    owned: Option<Ownership>,
    usage: BTreeMap<NamespaceId, CachedRow<NamespaceUsage>>,
    totals: Option<CachedRow<GroupTotals>>,
    offset: Option<CachedRow<IndexOffset>>,
    pub(super) records: CountsCache,
    pub(super) locks: CachedTable<LockTable>,
    pub(super) decisions: CachedTable<Decisions>,
    pub(super) aborts: CachedTable<Aborts>,
    pub(super) seal: CachedTable<SealState>,
    pub(super) imports: CachedTable<Imports>,
    pub(super) lease_log: CachedTable<LeaseLogStart>,
    /// The list of an earlier entry's effects, whose memory the next entry uses. Its content is ignored.
    pub spare_effects: Vec<Effect>,
}

/// A row of the transactions across groups, a resharding or the lease log, which is absent while it has its default value.
pub(super) trait Table: Default + PartialEq + Serialize + DeserializeOwned {
    const KEY: &'static [u8];
}

impl Table for LockTable {
    const KEY: &'static [u8] = LOCKS_KEY;
}

impl Table for Decisions {
    const KEY: &'static [u8] = DECISIONS_KEY;
}

impl Table for Aborts {
    const KEY: &'static [u8] = ABORTS_KEY;
}

impl Table for SealState {
    const KEY: &'static [u8] = SEAL_KEY;
}

impl Table for Imports {
    const KEY: &'static [u8] = IMPORTS_KEY;
}

impl Table for LeaseLogStart {
    const KEY: &'static [u8] = LEASE_LOG_KEY;
}

/// Such a row, once it was read.
#[derive(Debug, Default)]
pub(super) struct CachedTable<T> {
    now: Option<T>,
    is_changed: bool,
}

impl<T: Table> CachedTable<T> {
    pub(super) fn get(&mut self, view: &dyn View) -> Result<&T, ApplyError> {
        self.load(view).map(|table| &*table)
    }

    pub(super) fn get_mut(&mut self, view: &dyn View) -> Result<&mut T, ApplyError> {
        self.is_changed = true;
        self.load(view)
    }

    fn load(&mut self, view: &dyn View) -> Result<&mut T, ApplyError> {
        if self.now.is_none() {
            self.now = Some(decode_table(view.get(T::KEY)?.as_ref())?);
        }
        Ok(self.now.get_or_insert_default())
    }

    fn flush(&mut self) -> Option<Effect> {
        let now = self.now.as_ref().filter(|_| std::mem::take(&mut self.is_changed))?;
        let row = (*now != T::default()).then(|| codec::encode(now, &[]));
        Some(Effect::plain(Bytes::from_static(T::KEY), row))
    }
}

/// A row as it was read, and as it is now.
#[derive(Clone, Copy, Debug, Default)]
struct CachedRow<T> {
    stored: T,
    now: T,
}

impl MetadataCache {
    /// Returns the group's ownership; the default value if none is stored.
    pub(crate) fn owned(&mut self, view: &dyn View) -> Result<&Ownership, ApplyError> {
        let owned = match self.owned.take() {
            Some(owned) => owned,
            None => match view.get(OWNED_KEY)? {
                Some(bytes) => Ownership::decode(&bytes)?,
                None => Ownership::default(),
            },
        };
        Ok(self.owned.insert(owned))
    }

    /// Sets the group's ownership in the cache. The caller writes the row.
    pub(crate) fn set_owned(&mut self, owned: Ownership) {
        self.owned = Some(owned);
    }

    /// Returns the usage of a namespace.
    pub(crate) fn usage(
        &mut self,
        view: &dyn View,
        namespace: NamespaceId,
    ) -> Result<NamespaceUsage, ApplyError> {
        if let Some(page) = self.usage.get(&namespace) {
            return Ok(page.now);
        }
        let mut stored = match view.get(&usage_key(namespace))? {
            Some(bytes) => NamespaceUsage::decode(&bytes)?,
            None => NamespaceUsage::default(),
        };
        if let Some(bytes) = view.get(&overhead_key(namespace))? {
            stored.overhead = NamespaceUsage::decode_overhead(&bytes)?;
        }
        self.usage.insert(namespace, CachedRow { stored, now: stored });
        Ok(stored)
    }

    /// Returns the usage of every namespace that has any, without the overhead.
    pub(crate) fn all_usage(&self, view: &dyn View) -> Result<GroupUsage, ApplyError> {
        let ((from, to), mut all) = (kind_rows(FIGURES), GroupUsage::new());
        for (key, row) in view.scan(&from, &to, usize::MAX)? {
            all.extend(split_usage_key(&key).zip(Some(NamespaceUsage::decode(&row)?)));
        }
        for (namespace, cached) in &self.usage {
            all.insert(*namespace, cached.now.without_overhead());
        }
        all.retain(|_, usage| *usage != NamespaceUsage::default());
        Ok(all)
    }

    /// Sets the usage of a namespace. The caller has read it before.
    pub(crate) fn set_usage(&mut self, namespace: NamespaceId, usage: NamespaceUsage) {
        self.usage.entry(namespace).or_default().now = usage;
    }

    /// Returns the group's totals.
    pub(crate) fn totals(&mut self, view: &dyn View) -> Result<GroupTotals, ApplyError> {
        if let Some(page) = &self.totals {
            return Ok(page.now);
        }
        let stored = match view.get(TOTALS_KEY)? {
            Some(bytes) => GroupTotals::decode(&bytes)?,
            None => GroupTotals::default(),
        };
        self.totals = Some(CachedRow { stored, now: stored });
        Ok(stored)
    }

    /// Sets the group's totals. The caller has read them before.
    pub(crate) fn set_totals(&mut self, totals: GroupTotals) {
        self.totals.get_or_insert_default().now = totals;
    }

    /// Raises the group's offset to `least` if it is lower, and returns it.
    pub(crate) fn raise_offset(
        &mut self,
        view: &dyn View,
        least: IndexOffset,
    ) -> Result<IndexOffset, ApplyError> {
        let CachedRow { stored, now } = match self.offset {
            Some(cached) => cached,
            None => {
                let row = view.get(OFFSET_KEY)?;
                let stored = row.as_ref().map(IndexOffset::decode).transpose()?.unwrap_or_default();
                CachedRow { stored, now: stored }
            }
        };
        Ok(self.offset.insert(CachedRow { stored, now: now.max(least) }).now)
    }

    /// Returns whether the group has intents or decisions, if the batch has changed that.
    pub fn has_transactions(&mut self, view: &dyn View) -> Result<Option<bool>, ApplyError> {
        if !self.locks.is_changed && !self.decisions.is_changed {
            return Ok(None);
        }
        Ok(Some(!self.locks.get(view)?.locks.is_empty() || !self.decisions.get(view)?.is_empty()))
    }

    /// Returns the changed rows, to be written before the applied index advances. Usage and totals
    /// that are all zero have no row, so that it makes no difference whether one was written in
    /// between.
    pub fn flush(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (namespace, page) in &mut self.usage {
            let stored = std::mem::replace(&mut page.stored, page.now);
            let (usage, overhead) = (page.now.without_overhead(), page.now.overhead);
            if usage != stored.without_overhead() {
                let row = (usage != NamespaceUsage::default()).then(|| usage.encode());
                effects.push(Effect::plain(usage_key(*namespace), row));
            }
            if overhead != stored.overhead {
                let row = (overhead > 0).then(|| codec::encode(&overhead, &[]));
                effects.push(Effect::plain(overhead_key(*namespace), row));
            }
        }
        if let Some(page) = &mut self.totals
            && page.now != page.stored
        {
            page.stored = page.now;
            let row = (page.now != GroupTotals::default()).then(|| page.now.encode());
            effects.push(Effect::plain(Bytes::from_static(TOTALS_KEY), row));
        }
        if let Some(page) = &mut self.offset
            && page.now != page.stored
        {
            page.stored = page.now;
            effects.push(Effect::plain(Bytes::from_static(OFFSET_KEY), Some(page.now.encode())));
        }
        self.records.flush(&mut effects);
        effects.extend(
            [self.locks.flush(), self.decisions.flush(), self.aborts.flush()].into_iter().flatten(),
        );
        effects.extend(
            [self.seal.flush(), self.imports.flush(), self.lease_log.flush()].into_iter().flatten(),
        );
        effects
    }
}
