//! Rollbacks of a key or a key prefix to an earlier state.
//!
//! Promises: the client writes only with the cursor of a plan. A retry therefore makes no new plan, which would
//! overwrite the changes that other clients have made since the first.

use std::time::Duration;

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::Stream;
use hyper::Method;

use super::call::{Call, Repeat};
use super::encoding::{Query, space_path};
use super::{At, Client, ClientError};
use tetrarch_wire::{KV_CONFIRM, RollbackBody};

pub use tetrarch_wire::{RollbackChange, RollbackStep};

/// The shortest timeout of a step with its retries: a plan may read a long history.
const ROLLBACK_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// The keys of a rollback, and the state to which they go back.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct RollbackRequest {
    parameter: &'static str,
    keys: Bytes,
    body: RollbackBody,
}

impl RollbackRequest {
    /// Takes one key back to a time or a version.
    pub fn key(key: &[u8], at: At) -> Self {
        let body = match at {
            At::Version(id) => RollbackBody { version: Some(id), ..RollbackBody::default() },
            time => RollbackBody { at: Some(time.parameter().1), ..RollbackBody::default() },
        };
        Self { parameter: "key", keys: Bytes::copy_from_slice(key), body }
    }

    /// Takes all keys with a prefix back to a time.
    pub fn prefix(prefix: &[u8], at: At) -> Self {
        Self { parameter: "prefix", ..Self::key(prefix, at) }
    }

    /// Lists the changes without writing them.
    pub fn dry_run(mut self) -> Self {
        self.body.dry_run = true;
        self
    }

    /// Sets whether keys whose TTL or lease has expired are restored, as permanent keys.
    pub fn keep_expired(mut self, keeps: bool) -> Self {
        self.body.keep_expired = keeps;
        self
    }

    /// Sets whether the rollback goes on although clocks disagree.
    pub fn ignore_clocks(mut self, ignores: bool) -> Self {
        self.body.ignore_clocks = ignores;
        self
    }

    /// Uses the plan of an earlier step: its `start` writes what a dry run has listed, and its `next` continues.
    pub fn resume(mut self, cursor: impl Into<String>) -> Self {
        (self.body.at, self.body.version, self.body.cursor) = (None, None, Some(cursor.into()));
        self
    }
}

impl Client {
    /// Rolls keys back while the stream is read, and yields each step. Check the `status` of its changes for keys
    /// that were left out.
    ///
    /// The outcome of an error is that of one step: the steps before it have taken effect. A step has the client's
    /// timeout, but at least a minute.
    pub fn rollback(
        &self,
        ns: &str,
        request: RollbackRequest,
    ) -> impl Stream<Item = Result<RollbackStep, ClientError>> + Send + 'static + use<> {
        let (client, ns) = (self.clone(), ns.to_owned());
        try_stream! {
            let mut request = request;
            if !request.body.dry_run && request.body.cursor.is_none() {
                let plan = client.rollback_step(&ns, &request.clone().dry_run()).await?;
                request = request.resume(plan.start);
            }
            loop {
                let step = client.rollback_step(&ns, &request).await?;
                let next = step.next.clone();
                yield step;
                match next {
                    Some(cursor) => request = request.resume(cursor),
                    None => break,
                }
            }
        }
    }

    async fn rollback_step(
        &self,
        ns: &str,
        request: &RollbackRequest,
    ) -> Result<RollbackStep, ClientError> {
        let mut query = Query::after(format!("{}/rollback", space_path(ns)));
        query.add_bytes(request.parameter, &request.keys);
        let mut call = Call::new(Method::POST, query.path(), Repeat::Free)
            .header(KV_CONFIRM, "prefix")
            .json(&request.body);
        call.is_each_try_separate = true;
        call.timeout = Some(self.inner.options.timeout.max(ROLLBACK_TIMEOUT_MIN));
        match self.call(call).await {
            Err(ClientError::Unsure { last }) if request.body.dry_run => Err(*last),
            answer => answer?.json(),
        }
    }
}
