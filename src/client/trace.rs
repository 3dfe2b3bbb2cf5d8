//! Recording of the requests that one node serves in a namespace.
//!
//! Promises: the stream ends with the end of the recording, or with a final error. It does not
//! resume: requests during an interrupted connection are not recorded. Use a client with one
//! endpoint; dropping the stream ends the recording.

use std::time::Duration;

use async_stream::stream;
use futures_util::Stream;

use super::call::Call;
use super::encoding::{Query, space_path};
use super::lines::Lines;
use super::{Client, ClientError};
use tetrarch_wire::{NDJSON, TRACE_PER_KEY, TraceHead, TraceLine};

/// The limits of a recording; a missing field means the server's limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceRequest {
    /// The maximum duration.
    pub lasts: Option<Duration>,
    /// The maximum number of requests.
    pub records: Option<u64>,
    /// If set, keys, clients and tags are recorded as hashes salted with this text.
    pub salt: Option<String>,
}

impl Client {
    /// Starts a recording. Returns its header and the stream of its lines.
    ///
    /// # Errors
    ///
    /// When no endpoint answered within the timeout, or the request was refused.
    pub async fn trace(
        &self,
        ns: &str,
        request: &TraceRequest,
    ) -> Result<
        (TraceHead, impl Stream<Item = Result<TraceLine, ClientError>> + Send + use<>),
        ClientError,
    > {
        self.open_trace(ns, request, None).await
    }

    /// Starts a recording with one record for each key of a request, also of transactions, batches and etcd's API.
    ///
    /// # Errors
    ///
    /// Those of [`Self::trace`].
    pub async fn trace_keys(
        &self,
        ns: &str,
        request: &TraceRequest,
    ) -> Result<
        (TraceHead, impl Stream<Item = Result<TraceLine, ClientError>> + Send + use<>),
        ClientError,
    > {
        self.open_trace(ns, request, Some(TRACE_PER_KEY)).await
    }

    async fn open_trace(
        &self,
        ns: &str,
        request: &TraceRequest,
        preference: Option<&str>,
    ) -> Result<
        (TraceHead, impl Stream<Item = Result<TraceLine, ClientError>> + Send + use<>),
        ClientError,
    > {
        let mut query = Query::after(format!("{}/trace", space_path(ns)));
        if let Some(lasts) = request.lasts {
            query.add("duration", format!("{}ms", lasts.as_millis()));
        }
        if let Some(records) = request.records {
            query.add("records", records.to_string());
        }
        if let Some(salt) = &request.salt {
            query.add("salt", salt);
        }
        let call = Call::read(query.path()).header("accept", NDJSON).stream();
        let answer = self.call(call.header_if("prefer", preference)).await?;
        let mut lines = Lines::of(answer)?;
        let first = lines.next().await?.unwrap_or_default();
        let Ok(TraceLine::Head(head)) = serde_json::from_slice(&first) else {
            return Err(lines.cut_off("it does not begin with a head"));
        };
        let rest = stream! {
            loop {
                let line = match lines.next().await {
                    Ok(Some(line)) => line,
                    Ok(None) => {
                        yield Err(lines.cut_off("without an end"));
                        return;
                    }
                    Err(error) => {
                        yield Err(error);
                        return;
                    }
                };
                match serde_json::from_slice(&line) {
                    Ok(line) => {
                        let is_end = matches!(line, TraceLine::End(_));
                        yield Ok(line);
                        if is_end {
                            return;
                        }
                    }
                    Err(_) => {
                        yield Err(lines.cut_off("a line has an unknown form"));
                        return;
                    }
                }
            }
        };
        Ok((head, rest))
    }
}
