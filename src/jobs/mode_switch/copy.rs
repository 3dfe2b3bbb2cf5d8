//! Copies the keys of a namespace to its new mode.
//!
//! Why it exists: the node that copies may crash at any moment, or lose the leadership without
//! knowing it, and then another node copies from the beginning. So a repetition must have the same
//! result, and a late one must do no harm. Promises: rows for a linearizable namespace are routed
//! by a catalog in which the job is copying, and the groups reject them once their minimum epoch is
//! that of the next phase. Seed operations for an eventual namespace are equal whichever node
//! generates them, and known ones are skipped. The copy is read back and compared. Relies on
//! [`freeze`](super::freeze): nothing changes meanwhile, except that keys expire; see
//! [`ttls`](super::ttls).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::JobError;
use super::convert::{ContentDigest, PlainValue, SeedSettings, to_plain_value};
use super::freeze::context;
use super::key_reader::{KeyReader, StoredKey};
use super::ttls::key_expiry;
use crate::limits::SWITCH_ENTRY_KEYS;
use tetrarch_model::eventual::Vector;
use tetrarch_model::{
    Action, GroupId, KeyOp, KeyReply, Precondition, Reply, ReturnRow, Row, WriteOp,
};
use tetrarch_placement::{
    Mode, ModeSwitch, ModeSwitchPhase, ModeSwitchStep, NamespaceEntry, Siblings, slot_of,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::error::ErrorKind;
use tetrarch_service::eventual::contexts::seed_actor;
use tetrarch_service::limits::BATCH_ENTRY_BYTES_MAX;
use tetrarch_service::request::namespace_spec;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::{Service, ServiceError, check_key, no_catalog};

/// One run of the copy phase of a job.
pub(super) struct CopyJob<'a> {
    pub(super) service: &'a Service,
    pub(super) routes: Arc<RoutingTable>,
    pub(super) name: &'a str,
    pub(super) switch: &'a ModeSwitch,
    pub(super) from: &'a NamespaceEntry,
    /// Whether this run has replaced the hidden namespace, so that no other run fills it.
    pub(super) owns_target: bool,
    /// Called with the number of keys copied so far.
    pub(super) progress: &'a (dyn Fn(u64) + Send + Sync),
}

impl CopyJob<'_> {
    /// Copies all records and keys, reads the keys back and compares. Returns the next step.
    pub(super) async fn run(&self) -> Result<ModeSwitchStep, JobError> {
        if self.owns_target {
            self.wait_for_target().await?;
        } else if self.switch.is_target_replaced() {
            return self.replace_target().await;
        }
        self.copy_records().await?;
        let catalog = &*self.routes.catalog;
        let mut pages = KeyReader::of(self.service, catalog, self.name, self.from).await?;
        if let KeyReader::Shard { shard, .. } = &mut pages
            && shard.stats().expiring > 0
        {
            *shard = shard.as_of(*self.agreed_time_ms()?.start());
        }
        let mut digest = ContentDigest::default();
        loop {
            let page = pages.next(self.service).await?;
            if page.is_empty() {
                break;
            }
            match self.switch.to.mode {
                Mode::Linearizable => self.put(page, &mut digest).await?,
                Mode::Eventual
                    if !self.owns_target && page.iter().any(|(_, it)| self.carries_ttl(it)) =>
                {
                    return self.replace_target().await;
                }
                Mode::Eventual => self.seed(page, &pages.view(), &mut digest).await?,
            }
            (self.progress)(digest.keys);
        }
        let copied = self.read_back().await?;
        if copied != digest.total() {
            let (keys, found) = (digest.total().0, copied.0);
            return Err(JobError::Wait(format!(
                "the copy differs from the source: {found} of {keys} keys were read back"
            )));
        }
        let (target, keys) = (self.switch.to.id, digest.keys);
        Ok(match self.owns_target {
            true => ModeSwitchStep::SealTarget { target, keys },
            false => ModeSwitchStep::Seal { keys },
        })
    }

    async fn read_back(&self) -> Result<(u64, u128), JobError> {
        let catalog = &*self.routes.catalog;
        let mut pages = KeyReader::of(self.service, catalog, self.name, &self.switch.to).await?;
        let mut digest = ContentDigest::default();
        loop {
            let page = pages.next(self.service).await?;
            if page.is_empty() {
                return Ok(digest.total());
            }
            for (key, stored) in page {
                match stored {
                    StoredKey::Row(Row { lease: Some(_), .. }) => {}
                    StoredKey::Row(Row { value, content_type, .. }) => {
                        digest.add(&key, &PlainValue { value, content_type, lifetime: None });
                    }
                    StoredKey::View(view) => {
                        if let Some(plain) = blocked(&key, to_plain_value(view, Siblings::Refuse))?
                        {
                            digest.add(&key, &plain);
                        }
                    }
                }
            }
        }
    }

    /// Copies a page of keys to a linearizable namespace.
    async fn put(
        &self,
        page: Vec<(Bytes, StoredKey)>,
        digest: &mut ContentDigest,
    ) -> Result<(), JobError> {
        let mut groups: BTreeMap<GroupId, Vec<(Bytes, PlainValue)>> = BTreeMap::new();
        for (key, stored) in page {
            let StoredKey::View(view) = stored else { continue };
            let Some(plain) = blocked(&key, to_plain_value(view, self.switch.siblings))? else {
                continue;
            };
            blocked(&key, check_limits(&self.switch.to, &key, &plain))?;
            digest.add(&key, &plain);
            let slot = slot_of(self.switch.to.id, self.switch.to.layout, &key);
            let group = self.routes.group(slot).ok_or_else(no_catalog)?;
            groups.entry(group).or_default().push((key, plain));
        }
        let groups = groups.into_values().map(|rows| async move {
            for rows in entries(&rows, |(key, plain)| key.len() + plain.value.len()) {
                self.put_entry(rows).await?;
            }
            Ok::<_, JobError>(())
        });
        join_all(groups).await.into_iter().collect()
    }

    /// Writes rows of one group in one log entry.
    async fn put_entry(&self, rows: &[(Bytes, PlainValue)]) -> Result<(), JobError> {
        let coordinator = &self.service.coordinator;
        let has_ttl = rows.iter().any(|(_, plain)| plain.lifetime.is_some());
        let now_ms = if has_ttl { *self.agreed_time_ms()?.start() } else { 0 };
        let router = |routes: &RoutingTable| {
            let to = self.copy_target(routes)?;
            let op = |(key, plain): &(Bytes, PlainValue)| KeyOp {
                slot: slot_of(to.id, to.layout, key),
                key: key.clone(),
                precondition: Precondition::None,
                op: WriteOp::Put {
                    value: plain.value.clone(),
                    content_type: plain.content_type.clone(),
                    expiry: key_expiry(plain.lifetime, now_ms),
                },
                return_row: ReturnRow::Nothing,
            };
            let ops: Vec<KeyOp> = rows.iter().map(op).collect();
            let slot = ops.first().map(|op| op.slot).ok_or_else(no_catalog)?;
            let action = Action::Many(namespace_spec(&routes.catalog, to), ops);
            let routed = coordinator.proposal(routes, Target::Slot(slot), to.id, action, None)?;
            // Writing the same rows again has no further effect.
            Ok(RoutedRequest { repeatable: true, ..routed })
        };
        let result = execute_with_retry(coordinator, &context(coordinator), &router)
            .await?
            .proposal_result()?;
        let Reply::Many(replies) = &result.reply else { return Err(result.unexpected().into()) };
        for ((key, _), reply) in rows.iter().zip(replies) {
            if let KeyReply::Rejected(rejection) = reply {
                blocked(key, Err(rejection.to_string()))?;
            }
        }
        Ok(())
    }

    /// Returns the target namespace, if by this catalog the job is still copying.
    fn copy_target<'m>(
        &self,
        routes: &'m RoutingTable,
    ) -> Result<&'m NamespaceEntry, ServiceError> {
        let switch = routes.catalog.namespace(self.name).and_then(NamespaceEntry::active_switch);
        match switch {
            Some(switch)
                if switch.job == self.switch.job && switch.phase == ModeSwitchPhase::Copying =>
            {
                Ok(&switch.to)
            }
            _ => {
                let reason = "the mode switch is no longer copying".to_owned();
                Err(ErrorKind::Unavailable { reason }.into())
            }
        }
    }

    /// Copies a page of keys to an eventual namespace.
    async fn seed(
        &self,
        page: Vec<(Bytes, StoredKey)>,
        view: &SnapshotPosition,
        digest: &mut ContentDigest,
    ) -> Result<(), JobError> {
        let to = &self.switch.to;
        let settings = self.seed_settings()?;
        let mut ops = Vec::with_capacity(page.len());
        let lifetimes = self.lifetimes(&page, view).await?;
        for (key, stored) in page {
            let lifetime = lifetimes.get(&key).copied();
            if self.carries_ttl(&stored) && lifetime.is_none() {
                continue;
            }
            let StoredKey::Row(row) = stored else { continue };
            let op = blocked(&key, settings.op(digest.keys + 1, key.clone(), row, lifetime))?;
            let Some(plain) =
                blocked(&key, to_plain_value(settings.key_view(&op), Siblings::Refuse))?
            else {
                blocked(&key, Err("it would have no content".to_owned()))?;
                continue;
            };
            digest.add(&key, &plain);
            ops.push(op);
        }
        let exchange = self.service.coordinator.shards.exchange(to.id);
        let exchange = exchange
            .ok_or_else(|| JobError::wait("the new namespace is not open on this node yet"))?;
        exchange.seed(ops).await.map_err(|stop| JobError::Wait(stop.to_string()))
    }

    fn seed_settings(&self) -> Result<SeedSettings, JobError> {
        let to = &self.switch.to;
        let data_type =
            to.data_type.ok_or_else(|| JobError::wait("the new namespace has no data type"))?;
        Ok(SeedSettings {
            actor: seed_actor(self.routes.catalog.cluster, to.id),
            data_type,
            value_bytes_max: to.limits.value_bytes_max,
            began_ms: self.switch.began_ms,
        })
    }

    /// Returns the vector that every node of an eventual namespace must have after this many keys.
    pub(super) fn seed_vector(&self, keys: u64) -> Vector {
        let actor = seed_actor(self.routes.catalog.cluster, self.switch.to.id);
        Vector((keys > 0).then_some((actor, keys)).into_iter().collect_btree())
    }
}

/// Checks whether a key can be written to the linearizable namespace.
pub(super) fn check_limits(
    to: &NamespaceEntry,
    key: &[u8],
    plain: &PlainValue,
) -> Result<(), String> {
    check_key(key, to.limits).map_err(|error| error.to_string())?;
    let (bytes, limit) = (plain.value.len() as u64, to.limits.value_bytes_max);
    if bytes > limit {
        return Err(format!("its value has {bytes} bytes, the limit is {limit}"));
    }
    Ok(())
}

/// Adds the key to the reason why it blocks the switch.
fn blocked<T>(key: &[u8], result: Result<T, String>) -> Result<T, JobError> {
    result.map_err(|why| {
        let key = key.get(..128).unwrap_or(key);
        JobError::Blocked(format!("key {:?}: {why}", String::from_utf8_lossy(key)))
    })
}

/// Divides rows into those of single log entries. A row above the limit of bytes has an entry of its own.
fn entries<T>(mut rows: &[T], bytes_of: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut entries = Vec::new();
    while !rows.is_empty() {
        let mut bytes = 0;
        let fitting = rows.iter().take(SWITCH_ENTRY_KEYS).take_while(|row| {
            bytes += bytes_of(row);
            bytes <= BATCH_ENTRY_BYTES_MAX
        });
        let (entry, rest) = rows.split_at(fitting.count().max(1));
        entries.push(entry);
        rows = rest;
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_limited_by_keys_and_by_bytes() {
        let lengths =
            |rows: &[usize]| Vec::from_iter(entries(rows, |it| *it).iter().map(|it| it.len()));
        assert_eq!(lengths(&[1; SWITCH_ENTRY_KEYS + 1]), [SWITCH_ENTRY_KEYS, 1]);
        let (half, long) = (BATCH_ENTRY_BYTES_MAX / 2, 1 << 20);
        assert_eq!(lengths(&[half, half, 1, long, long, 1]), [2, 1, 1, 1, 1]);
    }
}
