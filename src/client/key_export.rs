//! Reads keys together with their deadlines, as an export needs them.
//!
//! A *deadline* is the time at which a key expires, by its TTL or its lease. The *view* is the fixed state that a scan
//! reads. The nodes send the deadlines with the scan, but those of an older release leave some out. The client then
//! asks for the key's lease. If that lease has ended since the view, the key may have been written again, so the client
//! reads it anew.
//!
//! Promises: every key of the view is reported, and a value never comes with the deadline of another one. Deadlines are
//! in the cluster's time, whatever the clock of this machine says.

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt, TryStreamExt};

use super::limits::{EXPORT_LEASE_PAUSE, EXPORT_TRIES_MAX};
use super::scan::ItemExpiry;
use super::{Client, ClientError, GetResponse, Item, ReadMode, Row, ScanRequest};
use tetrarch_wire::TimeSourceView;

/// A key of an export. A deadline is in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exported {
    /// The value, and its deadline if it has one.
    Value(Row, Option<u64>),
    /// The present value and its deadline. It replaces the value that the scan found, whose lease has ended since.
    Newer(Row, Option<u64>),
    /// The key does not exist, or no longer.
    Missing(Bytes),
    /// The key gets new leases so fast that none could be read.
    Unread(Bytes),
}

/// A key of an export, with the length of its TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportedWithTtl {
    /// The key and its deadline.
    pub exported: Exported,
    /// The time that a renewal gives, in milliseconds, if the key expires and that is known.
    pub ttl_ms: Option<u64>,
}

impl From<Exported> for ExportedWithTtl {
    fn from(exported: Exported) -> Self {
        Self { exported, ttl_ms: None }
    }
}

impl Client {
    /// Streams the keys of a scan with their deadlines, which may need `concurrency` requests at a time.
    pub fn export(
        &self,
        ns: &str,
        request: ScanRequest,
        concurrency: usize,
    ) -> impl Stream<Item = Result<Exported, ClientError>> + Send + 'static + use<> {
        self.export_with_ttls(ns, request, concurrency).map_ok(|key| key.exported)
    }

    /// Does what [`Client::export`] does, and adds the length of each TTL.
    pub fn export_with_ttls(
        &self,
        ns: &str,
        request: ScanRequest,
        concurrency: usize,
    ) -> impl Stream<Item = Result<ExportedWithTtl, ClientError>> + Send + 'static + use<> {
        let (client, name) = (self.clone(), ns.to_owned());
        let items = self.stream_items(ns, ScanRequest { delimiter: None, ..request }, true);
        let complete = move |item: Result<(Item, ItemExpiry), ClientError>| {
            let (client, ns) = (client.clone(), name.clone());
            async move {
                let (Item::Row(row), expiry) = item? else { return Ok(None) };
                client.export_row(&ns, row, expiry).await.map(Some)
            }
        };
        items
            .map(complete)
            .buffered(concurrency.max(1))
            .filter_map(|key| std::future::ready(key.transpose()))
    }

    /// Adds the deadline to a row of the scan, or reads the key anew if its lease has ended.
    async fn export_row(
        &self,
        ns: &str,
        row: Row,
        expiry: ItemExpiry,
    ) -> Result<ExportedWithTtl, ClientError> {
        let key = row.key.clone();
        if let Some(value) = self.with_expiry(row, expiry).await? {
            return Ok(value);
        }
        let mut newer = self.export_key_with_ttl(ns, key).await?;
        if let Exported::Value(row, deadline_ms) = newer.exported {
            newer.exported = Exported::Newer(row, deadline_ms);
        }
        Ok(newer)
    }

    /// Reads keys of a linearizable namespace in one transaction, and returns them in the given order. Returns `None`
    /// if one has left its lease before its deadline was read; [`Client::export`] still finds that in the history.
    ///
    /// # Errors
    ///
    /// As [`Client::txn`], whose limits apply.
    pub async fn export_together(
        &self,
        ns: &str,
        keys: &[Bytes],
    ) -> Result<Option<Vec<ExportedWithTtl>>, ClientError> {
        let names: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let rows = self.read_together(None, ns, &names).await?;
        let complete = async |key: &Bytes| match rows.get(key).cloned().flatten() {
            None => Ok(Some(Exported::Missing(key.clone()).into())),
            Some(row) if row.lease.is_none() => Ok(Some(Exported::Value(row, None).into())),
            Some(row) => self.with_present_expiry(ns, row).await,
        };
        Ok(try_join_all(keys.iter().map(complete)).await?.into_iter().collect())
    }

    /// Adds the deadline of its key to a row; `None` if the key has left the row's lease.
    async fn with_present_expiry(
        &self,
        ns: &str,
        row: Row,
    ) -> Result<Option<ExportedWithTtl>, ClientError> {
        let ExportedWithTtl { exported, ttl_ms } =
            self.export_key_with_ttl(ns, row.key.clone()).await?;
        Ok(match exported {
            Exported::Value(now, deadline_ms) if now.lease == row.lease => {
                Some(ExportedWithTtl { exported: Exported::Value(row, deadline_ms), ttl_ms })
            }
            _ => None,
        })
    }

    /// Reads the present value of a key with its deadline.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn export_key(&self, ns: &str, key: Bytes) -> Result<Exported, ClientError> {
        Ok(self.export_key_with_ttl(ns, key).await?.exported)
    }

    /// Does what [`Client::export_key`] does, and adds the length of the TTL.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn export_key_with_ttl(
        &self,
        ns: &str,
        key: Bytes,
    ) -> Result<ExportedWithTtl, ClientError> {
        // A try is repeated only if the key's lease turns out to have ended.
        let mut previous_lease = None;
        for _ in 0..EXPORT_TRIES_MAX {
            let Some((response, left)) = self.get_with_ttl(ns, &key, ReadMode::Usual).await? else {
                return Ok(Exported::Missing(key).into());
            };
            let GetResponse { value, content_type, lease, siblings, .. } = response;
            // The key still has the lease that has ended. If that was in another group, the key goes a moment later.
            if lease.is_some() && lease == previous_lease {
                return Ok(Exported::Missing(key).into());
            }
            previous_lease.clone_from(&lease);
            let mut expiry = ItemExpiry::default();
            if let Some(left_ms) = left.and_then(|left| u64::try_from(left.as_millis()).ok()) {
                expiry.deadline_ms = Some(self.deadline_in(left_ms).await?);
                expiry.ttl_ms = self.full_ttl_ms(lease.as_deref()).await?;
            }
            let row = Row {
                key: key.clone(),
                value: Some(value),
                content_type,
                lease,
                siblings,
                ..Row::default()
            };
            if let Some(value) = self.with_expiry(row, expiry).await? {
                return Ok(value);
            }
        }
        Ok(Exported::Unread(key).into())
    }

    /// Returns the TTL of a lease, unless that has ended or the user may not read it.
    async fn full_ttl_ms(&self, lease: Option<&str>) -> Result<Option<u64>, ClientError> {
        let Some(id) = lease else { return Ok(None) };
        match self.lease(id).await {
            Ok(lease) => Ok(Some(lease.ttl_ms)),
            Err(error) if error.is_missing_lease() || error.code() == Some("forbidden") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a value with its expiry; `None` if that is unknown, since its lease has ended.
    async fn with_expiry(
        &self,
        row: Row,
        known: ItemExpiry,
    ) -> Result<Option<ExportedWithTtl>, ClientError> {
        // Only a key with a lease and without a known deadline needs a request.
        let (None, Some(id)) = (known.deadline_ms, &row.lease) else {
            let exported = Exported::Value(row, known.deadline_ms);
            return Ok(Some(ExportedWithTtl { exported, ttl_ms: known.ttl_ms }));
        };
        let mut tries = 1;
        loop {
            let lease = match self.lease(id).await {
                Err(error) if error.is_missing_lease() => return Ok(None),
                lease => lease?,
            };
            // The remaining time is briefly unknown after a change of the leader; the TTL is its upper limit.
            let last_resort_ms = (tries == EXPORT_TRIES_MAX).then_some(lease.ttl_ms);
            if let Some(ms) = lease.expires_in_ms.or(last_resort_ms) {
                let exported = Exported::Value(row, Some(self.deadline_in(ms).await?));
                return Ok(Some(ExportedWithTtl { exported, ttl_ms: Some(lease.ttl_ms) }));
            }
            tries += 1;
            tokio::time::sleep(EXPORT_LEASE_PAUSE).await;
        }
    }

    /// Returns the cluster's time plus `ms`. An older release does not tell its time, so this machine's is used then.
    async fn deadline_in(&self, ms: u64) -> Result<u64, ClientError> {
        let time = self.cluster_time().await?;
        if time.is_some_and(|time| time.source == TimeSourceView::Unknown) {
            let reason =
                "the clocks of no majority of the nodes agree, so it gives no deadline".to_owned();
            return Err(ClientError::NoAnswer { endpoint: self.endpoints().join(", "), reason });
        }
        let now_ms = time.map_or_else(|| self.inner.env.clock.wall_ms(), |time| time.now_ms);
        Ok(now_ms.saturating_add(ms))
    }
}
