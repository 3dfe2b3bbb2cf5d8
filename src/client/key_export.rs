//! Reads keys together with their deadlines, as an export needs them.
//!
//! Promises: every key of the scan's view is reported, and a value never comes with the deadline of another one. If
//! the node does not tell a deadline, the client asks the key's lease. If that has ended since the view, the key may
//! have been written again, so the client reads it anew.

use bytes::Bytes;
use futures_util::{Stream, StreamExt};

use super::limits::{EXPORT_LEASE_PAUSE, EXPORT_TRIES_MAX};
use super::{Client, ClientError, GetResponse, Item, ReadMode, Row, ScanRequest};

/// A key of an export. A deadline is in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exported {
    /// The value, and its deadline if it has one.
    Value(Row, Option<u64>),
    /// A later value than that of the view, whose deadline is no longer known.
    Newer(Row, Option<u64>),
    /// The key does not exist, or no longer.
    Missing(Bytes),
    /// The key gets new leases so fast that none could be read.
    Unread(Bytes),
}

impl Client {
    /// Streams the keys of a scan with their deadlines, which may need `concurrency` requests at a time.
    pub fn export(
        &self,
        ns: &str,
        request: ScanRequest,
        concurrency: usize,
    ) -> impl Stream<Item = Result<Exported, ClientError>> + Send + 'static + use<> {
        let (client, name) = (self.clone(), ns.to_owned());
        let items = self.scan_stream_with_deadlines(ns, ScanRequest { delimiter: None, ..request });
        let complete = move |item: Result<(Item, Option<u64>), ClientError>| {
            let (client, ns) = (client.clone(), name.clone());
            async move {
                let (Item::Row(row), deadline_ms) = item? else { return Ok(None) };
                let key = row.key.clone();
                Ok(Some(match client.with_deadline(row, deadline_ms).await? {
                    Some(value) => value,
                    None => match client.export_key(&ns, key).await? {
                        Exported::Value(row, deadline_ms) => Exported::Newer(row, deadline_ms),
                        other => other,
                    },
                }))
            }
        };
        items
            .map(complete)
            .buffered(concurrency.max(1))
            .filter_map(|it| std::future::ready(it.transpose()))
    }

    /// Reads the present value of a key with its deadline.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn export_key(&self, ns: &str, key: Bytes) -> Result<Exported, ClientError> {
        let mut ended = None;
        for _ in 0..EXPORT_TRIES_MAX {
            let Some((response, ttl)) = self.get_with_ttl(ns, &key, ReadMode::Usual).await? else {
                return Ok(Exported::Missing(key));
            };
            let GetResponse { value, content_type, lease, siblings, .. } = response;
            // A key stays for a moment after the end of its lease in another group.
            if lease.is_some() && lease == ended {
                return Ok(Exported::Missing(key));
            }
            ended.clone_from(&lease);
            let row = Row {
                key: key.clone(),
                value: Some(value),
                content_type,
                lease,
                siblings,
                ..Row::default()
            };
            let deadline_ms =
                ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok()).map(|ms| self.after(ms));
            if let Some(value) = self.with_deadline(row, deadline_ms).await? {
                return Ok(value);
            }
        }
        Ok(Exported::Unread(key))
    }

    /// Returns a value with its deadline; `None` if that is unknown, since its lease has ended.
    async fn with_deadline(
        &self,
        row: Row,
        known_ms: Option<u64>,
    ) -> Result<Option<Exported>, ClientError> {
        let (None, Some(id)) = (known_ms, &row.lease) else {
            return Ok(Some(Exported::Value(row, known_ms)));
        };
        let mut tries = 1;
        loop {
            let lease = match self.lease(id).await {
                Err(error) if error.is_missing_lease() => return Ok(None),
                lease => lease?,
            };
            // The remaining time is briefly unknown after a change of the leader; the TTL is its upper limit.
            if let Some(ms) =
                lease.expires_in_ms.or((tries == EXPORT_TRIES_MAX).then_some(lease.ttl_ms))
            {
                return Ok(Some(Exported::Value(row, Some(self.after(ms)))));
            }
            tries += 1;
            tokio::time::sleep(EXPORT_LEASE_PAUSE).await;
        }
    }

    fn after(&self, ms: u64) -> u64 {
        self.inner.env.clock.wall_ms().saturating_add(ms)
    }
}
