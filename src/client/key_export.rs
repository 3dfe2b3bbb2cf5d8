//! Reads keys together with their deadlines, as an export needs them.
//!
//! A *deadline* is the time at which a key expires, by its TTL or its lease. The *view* is the fixed state that a scan
//! reads. The nodes send the deadlines with the scan, but some can be unknown there. The client then
//! asks for the key's lease. If that lease has ended since the view, the key may have been written again, so the client
//! reads it anew.
//!
//! Promises: every key of the view is reported, and a value never comes with the deadline of another one. Deadlines are
//! in the cluster's time, whatever the clock of this machine says.

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{Stream, StreamExt};

use super::limits::{EXPORT_LEASE_PAUSE, EXPORT_TRIES_MAX};
use super::scan::ItemExpiry;
use super::{Client, ClientError, GetResponse, Item, ReadMode, Row, ScanRequest};
use tetrarch_wire::TimeSourceView;

/// A key of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exported {
    /// The value, and when it expires.
    Value(Row, ItemExpiry),
    /// The present value and when it expires. It replaces the value that the scan found, whose lease has ended since.
    Newer(Row, ItemExpiry),
    /// The key does not exist, or no longer.
    Missing(Bytes),
    /// The key gets new leases so fast that none could be read.
    Unread(Bytes),
}

impl Client {
    /// Streams the keys of a scan with their deadlines, which may need `concurrency` requests at a time. Like
    /// [`Client::scan`], it outlasts a slow caller and the restart of a node.
    pub fn export(
        &self,
        ns: &str,
        request: ScanRequest,
        concurrency: usize,
    ) -> impl Stream<Item = Result<Exported, ClientError>> + Send + 'static + use<> {
        let (client, name) = (self.clone(), ns.to_owned());
        let items = self.scan_with_expiry(ns, ScanRequest { delimiter: None, ..request });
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
    ) -> Result<Exported, ClientError> {
        let key = row.key.clone();
        if let Some(value) = self.with_expiry(row, expiry).await? {
            return Ok(value);
        }
        Ok(match self.export_key(ns, key).await? {
            Exported::Value(row, expiry) => Exported::Newer(row, expiry),
            absent => absent,
        })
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
    ) -> Result<Option<Vec<Exported>>, ClientError> {
        let names: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let rows = self.read_together(None, ns, &names).await?;
        let complete = async |key: &Bytes| match rows.get(key).cloned().flatten() {
            None => Ok(Some(Exported::Missing(key.clone()))),
            Some(row) if row.lease.is_none() => {
                Ok(Some(Exported::Value(row, ItemExpiry::default())))
            }
            Some(row) => self.with_present_expiry(ns, row).await,
        };
        Ok(try_join_all(keys.iter().map(complete)).await?.into_iter().collect())
    }

    /// Adds the deadline of its key to a row; `None` if the key has left the row's lease.
    async fn with_present_expiry(
        &self,
        ns: &str,
        row: Row,
    ) -> Result<Option<Exported>, ClientError> {
        Ok(match self.export_key(ns, row.key.clone()).await? {
            Exported::Value(now, expiry) if now.lease == row.lease => {
                Some(Exported::Value(row, expiry))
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
        // A try is repeated only if the key's lease turns out to have ended.
        let mut previous_lease = None;
        for _ in 0..EXPORT_TRIES_MAX {
            let Some((response, left)) = self.get_with_ttl(ns, &key, ReadMode::Usual).await? else {
                return Ok(Exported::Missing(key));
            };
            let GetResponse { value, content_type, lease, siblings, .. } = response;
            // The key still has the lease that has ended. If that was in another group, the key goes a moment later.
            if lease.is_some() && lease == previous_lease {
                return Ok(Exported::Missing(key));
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
        Ok(Exported::Unread(key))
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
    ) -> Result<Option<Exported>, ClientError> {
        // Only a key with a lease and without a known deadline needs a request.
        let (None, Some(id)) = (known.deadline_ms, &row.lease) else {
            return Ok(Some(Exported::Value(row, known)));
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
                let deadline_ms = Some(self.deadline_in(ms).await?);
                let expiry = ItemExpiry { deadline_ms, ttl_ms: Some(lease.ttl_ms) };
                return Ok(Some(Exported::Value(row, expiry)));
            }
            tries += 1;
            tokio::time::sleep(EXPORT_LEASE_PAUSE).await;
        }
    }

    /// Returns the cluster's time plus `ms`.
    async fn deadline_in(&self, ms: u64) -> Result<u64, ClientError> {
        let time = self.cluster_time().await?;
        if time.source == TimeSourceView::Unknown {
            let reason =
                "the clocks of no majority of the nodes agree, so it gives no deadline".to_owned();
            return Err(ClientError::NoAnswer { endpoint: self.endpoints().join(", "), reason });
        }
        Ok(time.now_ms.saturating_add(ms))
    }
}
