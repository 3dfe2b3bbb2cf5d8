//! A stream of JSON documents, one per line, as it arrives.
//!
//! Promises: memory holds at most one line, and none longer than the limit. A stream that is silent
//! for longer than the limit counts as broken.
//!
//! Relies on: the server sending at least a bookmark at regular intervals.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tokio_util::codec::{AnyDelimiterCodec, Decoder};

use super::ClientError;
use super::messages::ResponseBody;
use super::pool::Pools;
use super::retry::{Answer, connection_error, timeout_error};
use crate::limits;

#[derive(Debug)]
pub(super) struct Lines {
    response: ResponseBody,
    endpoint: String,
    held: BytesMut,
    codec: AnyDelimiterCodec,
    silence_max: Duration,
    /// Of a watch: what other requests have learned about its node.
    pools: Option<Arc<Pools>>,
}

impl Lines {
    /// Creates the lines of a streaming response.
    pub(super) fn of(answer: Answer) -> Result<Self, ClientError> {
        let Answer { stream, endpoint, status, .. } = answer;
        let Some(response) = stream else {
            return Err(ClientError::Strange { endpoint, status });
        };
        let held = BytesMut::new();
        let line_max = limits::CLIENT_LINE_BYTES_MAX;
        let codec = AnyDelimiterCodec::new_with_max_length(vec![b'\n'], Vec::new(), line_max);
        let silence_max = limits::CLIENT_SILENCE_MAX;
        Ok(Self { response, endpoint, held, codec, silence_max, pools: None })
    }

    /// Sets the silence after which the stream counts as broken.
    pub(super) fn with_silence_max(self, silence_max: Duration) -> Self {
        Self { silence_max, ..self }
    }

    /// Lets a shorter silence suffice if another request has found the node silent too.
    pub(super) fn with_pools(self, pools: Arc<Pools>) -> Self {
        Self { pools: Some(pools), ..self }
    }

    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The next line that is not empty; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            match self.codec.decode(&mut self.held) {
                Ok(Some(line)) if line.trim_ascii().is_empty() => continue,
                Ok(Some(line)) => return Ok(Some(line)),
                Ok(None) => {}
                Err(_too_long) => return Err(self.cut_off("a line has no end")),
            }
            match self.chunk().await? {
                Some(chunk) => self.held.extend_from_slice(&chunk),
                None if self.held.is_empty() => return Ok(None),
                None => return Err(self.cut_off("within a line")),
            }
        }
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        let began = Instant::now();
        let wait =
            self.pools.as_ref().map_or(self.silence_max, |_| limits::CLIENT_WATCH_SUSPECT_MAX);
        loop {
            let wait = wait.min(self.silence_max.saturating_sub(began.elapsed()));
            if let Ok(chunk) = tokio::time::timeout(wait, self.response.chunk()).await {
                return chunk.map_err(|error| connection_error(&self.endpoint, &error));
            }
            let is_suspect = |pools: &Arc<Pools>| pools.was_silent_since(&self.endpoint, began);
            if began.elapsed() >= self.silence_max || self.pools.as_ref().is_some_and(is_suspect) {
                return Err(timeout_error(&self.endpoint));
            }
        }
    }

    pub(super) fn cut_off(&self, reason: &str) -> ClientError {
        ClientError::CutOff { endpoint: self.endpoint.clone(), reason: reason.to_owned() }
    }
}
