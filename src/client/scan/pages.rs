//! Reads all pages of a scan, however slowly the caller takes their items.
//!
//! The *view* is the fixed state that all pages show. The nodes keep it only while its cursor is used. So while the
//! caller handles a page, a task asks for the next item now and then, and drops it.
//!
//! Promises: a failed page is requested again, at another endpoint. The task ends with the page, or with the stream.

use async_stream::try_stream;
use futures_util::Stream;
use serde::de::DeserializeOwned;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Client, ClientError, PageBody, ScanRequest};
use crate::limits::SCAN_VIEW_RENEW_EVERY;

/// The most items that a server returns in a page.
const PAGE_MAX: u64 = 10_000;

/// How the pages of a scan are requested.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Paging {
    /// The items of a page if the scan has no limit; `None` for the server's default.
    pub(super) page_items: Option<u64>,
    /// Whether the items have their deadlines.
    pub(super) has_deadlines: bool,
}

impl Client {
    /// Streams the items of all pages, each decoded as a `T`.
    pub(super) fn page_items<T: DeserializeOwned + Send + 'static>(
        &self,
        ns: &str,
        request: ScanRequest,
        paging: Paging,
    ) -> impl Stream<Item = Result<T, ClientError>> + Send + 'static + use<T> {
        let (client, ns) = (self.clone(), ns.to_owned());
        try_stream! {
            let deadlines = if paging.has_deadlines { "&deadlines=1" } else { "" };
            let path = |limit: Option<u64>, cursor: Option<&str>| {
                request.path(&client, &ns, request.fields(), limit, cursor) + deadlines
            };
            let mut remaining = request.limit.unwrap_or(u64::MAX);
            let mut cursor: Option<String> = None;
            while remaining > 0 {
                // A server rejects larger pages, so a large limit takes several pages.
                let limit = request.limit.map(|_| remaining.min(PAGE_MAX)).or(paging.page_items);
                let page: PageBody<T> = client.read_page(path(limit, cursor.as_deref())).await?;
                cursor = page.next;
                let next_item = cursor.as_deref().map(|cursor| path(Some(1), Some(cursor)));
                let _renewals = next_item.map(|path| client.renew_view(path));
                for item in page.items.unwrap_or_default() {
                    remaining = remaining.saturating_sub(1);
                    yield item;
                }
                if cursor.is_none() {
                    break;
                }
            }
        }
    }

    /// Returns a page that has a list of items.
    pub(super) async fn read_page<T: DeserializeOwned>(
        &self,
        path: String,
    ) -> Result<PageBody<T>, ClientError> {
        let answer = self.call(self.range_call(path)).await?;
        let body: PageBody<T> = answer.json()?;
        answer.check_origin(body.items.is_some())?;
        if body.items.is_some() { Ok(body) } else { Err(answer.unusable()) }
    }

    /// Repeats a request with a cursor until the guard is dropped. It needs a task, since the caller may block its
    /// thread, as with a write to a full pipe.
    fn renew_view(&self, path: String) -> DropGuard {
        let stop = CancellationToken::new();
        let (client, stopped) = (self.clone(), stop.clone());
        self.inner.env.tasks.spawn("scan-view", async move {
            stopped.run_until_cancelled(client.repeat_until_refused(path)).await;
        });
        stop.drop_guard()
    }

    /// The request for the next page meets the same refusal, and reports it.
    async fn repeat_until_refused(&self, path: String) {
        loop {
            tokio::time::sleep(SCAN_VIEW_RENEW_EVERY).await;
            let answer = Box::pin(self.call(self.range_call(path.clone()))).await;
            if answer.is_err_and(|error| self.is_permanent(&error)) {
                return;
            }
        }
    }
}
