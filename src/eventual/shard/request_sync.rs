//! Carries idempotency records along with the rows of a state sync or an export.
//!
//! Rows do not say which requests have made them. Without the records, their receiver would execute a retry again, and
//! could not take back its own duplicate of such a request.
//!
//! Promises: the pages have every record with a write that the receiver lacks. Relies on its callers to merge them before
//! the vector advances, and only if the catalog allows `Record::Requests`.

use bytes::Bytes;

use super::Shard;
use super::commit_batch::CommitBatch;
use super::row_page::{PageBounds, RowSource};
use super::rows::idempotency_ages_from;
use super::types::{ReadError, ShardStopped};
use super::worker::ShardCommand;
use crate::limits::{SNAPSHOT_PAGE_BYTES, SNAPSHOT_PAGE_ROWS};
use tetrarch_model::eventual::{Hlc, KeyedRequest, Record, Vector};

/// Some idempotency records.
#[derive(Debug)]
pub(crate) struct RequestPage {
    /// The records. A page may have none.
    pub(crate) requests: Vec<KeyedRequest>,
    /// Where the next page begins; `None` on the last page.
    pub(crate) next: Option<Bytes>,
}

impl RequestPage {
    /// Reads a page for a receiver that has the writes of a vector. Without `from` it is the first one.
    pub(crate) fn read(
        shard_rows: &impl RowSource,
        from: Option<Bytes>,
        has: &Vector,
    ) -> Result<Self, ReadError> {
        let all = idempotency_ages_from(Hlc::default());
        let bounds = PageBounds { rows: SNAPSHOT_PAGE_ROWS, bytes: SNAPSHOT_PAGE_BYTES };
        let page = shard_rows.part(&(from.unwrap_or(all.start)..all.end), bounds)?;
        let mut requests = Vec::new();
        for (_, value) in page.rows.iter().filter(|(_, value)| !value.is_empty()) {
            let request = KeyedRequest::decode(value)?;
            if is_news(&request, has) {
                requests.push(request);
            }
        }
        Ok(Self { requests, next: page.next })
    }
}

fn is_news(request: &KeyedRequest, has: &Vector) -> bool {
    request.writes.iter().any(|write| !has.covers(write.dot))
}

impl CommitBatch {
    /// Records the received requests that have a write which is not applied here.
    pub(super) fn merge_requests(
        &mut self,
        mut requests: Vec<KeyedRequest>,
    ) -> Result<(), ReadError> {
        requests.retain(|request| is_news(request, &self.writes.head.vector));
        if requests.is_empty() { Ok(()) } else { self.record(&Record::Requests(requests)) }
    }
}

impl Shard {
    /// Reads a page of this shard's records, as [`RequestPage::read`] does.
    pub(crate) async fn request_page(
        &self,
        from: Option<Bytes>,
        has: Vector,
    ) -> Result<RequestPage, ReadError> {
        let shard_rows = self.inner.shard_rows.clone();
        self.inner.env.tasks.blocking(move || RequestPage::read(&shard_rows, from, &has)).await
    }

    /// Merges the records of a page of another replica.
    pub(crate) async fn merge_requests(
        &self,
        requests: Vec<KeyedRequest>,
    ) -> Result<(), ShardStopped> {
        self.wait_for_disk().await?;
        self.request(|answer| ShardCommand::MergeRequests(requests, answer)).await
    }
}
