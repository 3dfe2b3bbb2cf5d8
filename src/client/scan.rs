//! Scans of many keys in order: page by page with retries, or as one stream.
//!
//! Promises: all pages of a scan, and all lines of a stream, show one view, with each transaction whole or not at
//! all. Memory holds at most one page. A stream that ends early is an error, never a short result. [`Client::scan`]
//! keeps its view until it is dropped. A caller that pauses between its own pages may lose it ([`ClientError::Gone`]).
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use futures_util::StreamExt;
//! use tetrarch::client::{Client, Item, ScanRequest};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let users = ScanRequest { prefix: b"users/".to_vec().into(), ..ScanRequest::default() };
//! let mut items = std::pin::pin!(client.scan("default", users.clone()));
//! while let Some(item) = items.next().await {
//!     if let Item::Row(row) = item? {
//!         println!("{:?} = {:?}", row.key, row.value);
//!     }
//! }
//! println!("{} users", client.count("default", &users).await?);
//! # Ok(()) }
//! ```

mod maps;
mod pages;

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use hyper::Method;
use serde::Deserialize;

use self::pages::Paging;
use super::call::{Call, Repeat};
use super::encoding::{Query, space_path};
use super::lines::Lines;
use super::row::{Fields, Item, Malformed};
use super::{Client, ClientError, LogPosition, ReadMode};
use crate::limits::{CLIENT_STEP_MS, EXPORT_PAGE_ITEMS};
use tetrarch_wire::{
    KV_CONFIRM, KV_STEP_CURSOR, KV_STEP_MS, NDJSON, Outcome, PrefixDeleted, Problem,
};

pub use maps::MapPage;

/// The result of deleting a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedKeys {
    /// The number of keys that were deleted at least.
    pub keys: u64,
    /// Whether that is their exact number. It lacks the keys of a try that has failed or lost its response.
    pub is_exact: bool,
}

/// The range of a scan and the fields to return.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanRequest {
    /// Only keys that begin with this.
    pub prefix: Bytes,
    /// Only keys from this one on.
    pub start: Option<Bytes>,
    /// Only keys before this one.
    pub end: Option<Bytes>,
    /// Whether to scan from the last key to the first.
    pub reverse: bool,
    /// The maximum number of items.
    pub limit: Option<u64>,
    /// Whether to leave out the values.
    pub keys_only: bool,
    /// Groups keys that share the text between `prefix` and this delimiter into one item.
    pub delimiter: Option<String>,
}

/// A page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The items in the order of the keys.
    pub items: Vec<Item>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<String>,
    /// The snapshot that the scan shows, as a session.
    pub view: Option<String>,
}

#[derive(Deserialize)]
struct PageBody<T = Item> {
    /// Missing in a count.
    items: Option<Vec<T>>,
    next: Option<String>,
    view: Option<String>,
    count: Option<u64>,
}

#[derive(Deserialize)]
struct Line {
    #[serde(default)]
    end: bool,
    count: Option<u64>,
    error: Option<Problem>,
    expires_at_ms: Option<u64>,
    ttl_ms: Option<u64>,
    #[serde(flatten)]
    fields: Fields,
}

/// An item, and when its value expires.
#[derive(Deserialize)]
#[serde(try_from = "Line")]
struct TimedItem(Item, ItemExpiry);

impl TryFrom<Line> for TimedItem {
    type Error = Malformed;

    fn try_from(line: Line) -> Result<Self, Malformed> {
        let mut item = Item::try_from(line.fields)?;
        if let Item::Row(row) = &mut item
            && row.lease.is_none()
        {
            row.expires_at_ms = line.expires_at_ms;
        }
        Ok(Self(item, ItemExpiry { deadline_ms: line.expires_at_ms, ttl_ms: line.ttl_ms }))
    }
}

/// When a value expires, by its TTL or its lease. The fields are `None` if it does not, or if they are unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ItemExpiry {
    /// The time in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// The time that a renewal gives, in milliseconds.
    pub ttl_ms: Option<u64>,
}

impl ScanRequest {
    fn path(
        &self,
        client: &Client,
        ns: &str,
        fields: &str,
        limit: Option<u64>,
        cursor: Option<&str>,
    ) -> String {
        let mut query = Query::after(format!("{}/keys", space_path(ns)));
        if !self.prefix.is_empty() {
            query.add_bytes("prefix", &self.prefix);
        }
        if let Some(start) = &self.start {
            query.add_bytes("start", start);
        }
        if let Some(end) = &self.end {
            query.add_bytes("end", end);
        }
        if self.reverse {
            query.add("reverse", "1");
        }
        if let Some(delimiter) = &self.delimiter {
            query.add("delimiter", delimiter);
        }
        if client.scans_snapshots {
            query.add("snapshot", "1");
        }
        if client.scans_siblings {
            query.add("siblings", "1");
        }
        client.range_reads.add_to(&mut query);
        query.add("fields", fields);
        if let Some(limit) = limit {
            query.add("limit", limit.to_string());
        }
        if let Some(cursor) = cursor {
            query.add("cursor", cursor);
        }
        query.path()
    }

    fn fields(&self) -> &'static str {
        if self.keys_only { "key" } else { "value" }
    }
}

impl Client {
    /// Returns a client whose scans and counts read all groups at one instant, which also keeps separate writes
    /// in their order. Such a scan pauses its namespace's writes for a moment if its range changes meanwhile.
    #[must_use]
    pub fn with_snapshot_scans(self, scans_snapshots: bool) -> Self {
        Self { scans_snapshots, ..self }
    }

    /// Returns a client whose scans, counts, exports, watches and mirrors read in this mode.
    ///
    /// With [`ReadMode::Stale`] they need no leader, and so work in a region that is cut off. They may then show a part
    /// of a transaction across groups. [`WatchStatus::stale_view`](crate::WatchStatus::stale_view) tells whether a watch
    /// or mirror is behind. [`ReadMode::Bounded`] is only for watches and mirrors, and [`ReadMode::Session`] has no
    /// effect on them.
    #[must_use]
    pub fn with_range_reads(self, range_reads: ReadMode) -> Self {
        Self { range_reads, ..self }
    }

    /// Returns a client whose scans and counts find only the keys that have several values. They need a
    /// namespace of the type `mv`.
    #[must_use]
    pub fn with_sibling_scans(self, scans_siblings: bool) -> Self {
        Self { scans_siblings, ..self }
    }

    /// Returns the call for the path of a scan or a count.
    fn range_call(&self, path: String) -> Call<'static> {
        Call::read(path).in_mode(self.range_reads)
    }

    /// Reads one page of a scan, with at most `request.limit` items. `cursor` is the `next` of the
    /// previous page.
    ///
    /// # Errors
    ///
    /// [`ClientError::Gone`] when the snapshot of the cursor is no longer kept.
    pub async fn scan_page(
        &self,
        ns: &str,
        request: &ScanRequest,
        cursor: Option<&str>,
    ) -> Result<Page, ClientError> {
        let path = request.path(self, ns, request.fields(), request.limit, cursor);
        let PageBody { items, next, view, .. } = self.read_page(path).await?;
        Ok(Page { items: items.unwrap_or_default(), next, view })
    }

    /// Streams all items, page by page. A failed page is requested again, at another endpoint. The nodes keep the view
    /// until the stream ends or is dropped.
    pub fn scan(
        &self,
        ns: &str,
        request: ScanRequest,
    ) -> impl Stream<Item = Result<Item, ClientError>> + Send + 'static + use<> {
        self.page_items(ns, request, Paging::default())
    }

    /// Does the same, and adds to each value when it expires.
    pub(super) fn scan_with_expiry(
        &self,
        ns: &str,
        request: ScanRequest,
    ) -> impl Stream<Item = Result<(Item, ItemExpiry), ClientError>> + Send + 'static + use<> {
        let paging = Paging { page_items: Some(EXPORT_PAGE_ITEMS), has_deadlines: true };
        self.page_items(ns, request, paging).map_ok(|TimedItem(item, expiry)| (item, expiry))
    }

    /// Streams all items of one response. This is faster than pages, but an interrupted stream must
    /// start over.
    pub fn scan_stream(
        &self,
        ns: &str,
        request: ScanRequest,
    ) -> impl Stream<Item = Result<Item, ClientError>> + Send + 'static {
        self.stream_items(ns, request, false).map_ok(|(item, _)| item)
    }

    /// Does the same, and adds to each value with a TTL when it expires, in milliseconds since 1970. In a linearizable
    /// namespace that can be unknown.
    pub fn scan_stream_with_deadlines(
        &self,
        ns: &str,
        request: ScanRequest,
    ) -> impl Stream<Item = Result<(Item, Option<u64>), ClientError>> + Send + 'static + use<> {
        self.stream_items(ns, request, true).map_ok(|(item, expiry)| (item, expiry.deadline_ms))
    }

    fn stream_items(
        &self,
        ns: &str,
        request: ScanRequest,
        deadlines: bool,
    ) -> impl Stream<Item = Result<(Item, ItemExpiry), ClientError>> + Send + 'static + use<> {
        let (client, ns) = (self.clone(), ns.to_owned());
        try_stream! {
            let path = request.path(&client, &ns, request.fields(), request.limit, None);
            let path = if deadlines { format!("{path}&deadlines=1") } else { path };
            let call = client.range_call(path).header("accept", NDJSON).stream();
            let mut lines = Lines::of(client.call(call).await?)?;
            let mut seen = 0_u64;
            let count = loop {
                let line = lines.next().await?;
                let line = line.ok_or_else(|| lines.cut_off("there is no last line"))?;
                let line: Line = serde_json::from_slice(&line)
                    .map_err(|_why| lines.cut_off("a line is not one of a scan"))?;
                if let Some(problem) = line.error {
                    Err(refused(problem))?;
                } else if line.end {
                    break line.count.unwrap_or(seen);
                } else {
                    let TimedItem(item, expiry) = TimedItem::try_from(line).map_err(|why| lines.cut_off(why))?;
                    seen += 1;
                    yield (item, expiry);
                }
            };
            if count != seen {
                Err(lines.cut_off(&format!("{seen} of {count} items arrived")))?;
            }
        }
    }

    /// Returns the number of keys in the range. A large range takes several requests, each with the client's timeout.
    ///
    /// # Errors
    ///
    /// As [`Client::get`] and [`Client::scan_page`].
    pub async fn count(&self, ns: &str, request: &ScanRequest) -> Result<u64, ClientError> {
        self.count_with_progress(ns, request, |_| {}).await
    }

    /// Does the same, and calls `progress` with the number so far before each further request.
    ///
    /// # Errors
    ///
    /// As [`Client::count`].
    pub async fn count_with_progress(
        &self,
        ns: &str,
        request: &ScanRequest,
        mut progress: impl FnMut(u64),
    ) -> Result<u64, ClientError> {
        let mut call = self.range_call(request.path(self, ns, "count", request.limit, None));
        let mut cursor = None;
        loop {
            let answer = self.call(step(&call, cursor.as_deref())).await?;
            let body: PageBody = answer.json()?;
            let count = body.count.ok_or_else(|| answer.unusable())?;
            let Some(next) = body.next else { return Ok(count) };
            progress(count);
            cursor = Some(next);
            call.first_endpoint = Some(answer.endpoint);
        }
    }

    /// Deletes all keys that begin with `prefix` and returns their number. Each group deletes its
    /// own keys: after an error some keys may be deleted and others not. Many keys take several requests, each
    /// with the client's timeout. A request is retried, and the number is then only a lower bound;
    /// [`Client::delete_prefix_with_progress`] says whether it is exact. In an
    /// eventual namespace, the retry of a first request without a response is executed only by a node that has
    /// received it; at other nodes the outcome is unknown.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_prefix(&self, ns: &str, prefix: &[u8]) -> Result<u64, ClientError> {
        self.delete_prefix_with_key(ns, prefix, None).await
    }

    /// Does the same under an idempotency key of the caller, or else a random one.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_prefix_with_key(
        &self,
        ns: &str,
        prefix: &[u8],
        idempotency_key: Option<String>,
    ) -> Result<u64, ClientError> {
        Ok(self.delete_prefix_with_progress(ns, prefix, idempotency_key, |_| {}).await?.keys)
    }

    /// Does the same, and calls `progress` with the number so far before each further request.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_prefix_with_progress(
        &self,
        ns: &str,
        prefix: &[u8],
        idempotency_key: Option<String>,
        mut progress: impl FnMut(u64),
    ) -> Result<DeletedKeys, ClientError> {
        let mut query = Query::after(format!("{}/keys", space_path(ns)));
        query.add_bytes("prefix", prefix);
        let mut call = Call::administrative(Method::DELETE, query.path(), &self.inner.env)
            .header(KV_CONFIRM, "prefix");
        if let Some(key) = idempotency_key {
            call.repeat = Repeat::Keyed(key);
        }
        let mut cursor = None;
        let mut is_exact = true;
        loop {
            let answer = self.call(step(&call, cursor.as_deref())).await;
            let result = answer.and_then(|answer| Ok((answer.json()?, answer)));
            let (PrefixDeleted { deleted, next, .. }, answer) =
                result.map_err(|error| deletion_error(error, cursor.is_some()))?;
            is_exact &= !answer.is_after_unknown;
            let Some(next) = next else { return Ok(DeletedKeys { keys: deleted, is_exact }) };
            progress(deleted);
            cursor = Some(next);
            // In an eventual namespace, another node would first wait for the writes of this one.
            call.first_endpoint = Some(answer.endpoint);
        }
    }
}

/// Returns the error of a deletion for that of a step. Once a step has deleted keys, others may be left.
fn deletion_error(error: ClientError, has_earlier_steps: bool) -> ClientError {
    let is_partial = match error.outcome() {
        Outcome::Applied => true,
        Outcome::NotApplied => has_earlier_steps,
        Outcome::Unknown => false,
    };
    if is_partial { ClientError::Unsure { last: Box::new(error) } } else { error }
}

/// Returns the call for one step of a count or a deletion. A node that knows no steps does all the work.
fn step<'a>(call: &Call<'a>, cursor: Option<&str>) -> Call<'a> {
    call.clone().header(KV_STEP_MS, CLIENT_STEP_MS.to_string()).header_if(KV_STEP_CURSOR, cursor)
}

/// Converts an error that arrived in the stream, after the status line.
fn refused(problem: Problem) -> ClientError {
    let problem = Box::new(Problem { outcome: Outcome::NotApplied, ..problem });
    if problem.status == 410 {
        return ClientError::Gone { problem, restart: None };
    }
    ClientError::Refused { problem, place: LogPosition::default() }
}
