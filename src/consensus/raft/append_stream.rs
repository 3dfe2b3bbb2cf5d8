//! The stream of append requests from a leader to one follower of its group.
//!
//! Why it exists: openraft would send two requests for each batch, one with its entries and one that
//! says that they are committed, and each costs a turn of the group's task at both ends. While a
//! group is busy, the commit index waits a moment for the next entries and is sent with them.
//!
//! Promises: the results arrive in the order of the requests (openraft regresses silently
//! otherwise). Only a commit index that covers everything sent is held back. A result is left out
//! only if it repeats the one before, from which openraft would learn nothing.
//! Time in the backlog of a slow connection
//! does not count against the follower. Relies on: `peer::PeerStream`, which keeps messages in order.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::network::{Network, network};
use super::types::{AppendError, AppendRequest, AppendResponse, LogId, RpcError};
use crate::limits::{
    APPEND_BACKLOG_BYTES, APPEND_WINDOW_BYTES, APPEND_WINDOW_DISTANT_REQUESTS,
    APPEND_WINDOW_REQUESTS, COMMIT_HOLD_MAX, COMMIT_HOLD_SKIPS_MAX, STREAM_ANSWER_MAX,
};
use crate::maintenance::log_gc::behind::Behind;
use tetrarch_model::NodeId;
use tetrarch_peer::PeerStream;
use tetrarch_runtime::planted::{self, Bug};

const NEEDS_CHECKPOINT: &str = "the follower is too far behind and needs a checkpoint";

type AppendResult = Result<AppendResponse, RpcError>;

/// A request that the follower has not answered.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    bytes: usize,
    sent_at: Instant,
    /// The entry before its first one.
    prev: Option<LogId>,
    /// Whether it reaches the commit index.
    is_current: bool,
}

/// An open append stream.
pub(super) struct AppendStream<'s, S> {
    network: &'s mut Network,
    stream: PeerStream,
    /// The node through which the stream goes, if the link to the follower is broken.
    relay: Option<NodeId>,
    input: S,
    input_ended: bool,
    in_flight: VecDeque<InFlight>,
    bytes: usize,
    /// The last entry that was sent.
    sent: Option<LogId>,
    /// The commit index that was sent last.
    announced: Option<LogId>,
    wanted: watch::Receiver<u64>,
    /// The last returned result.
    returned: Option<AppendResponse>,
    /// A request with nothing but a commit index, and until when it waits for entries.
    held: Option<(AppendRequest, Instant)>,
    hold: CommitHold,
    /// Whether the follower has had all committed entries during this stream. Until then it is catching up.
    was_current: bool,
    /// For a planted bug: whether the follower has accepted a request, and how many of those in
    /// flight were already reported as accepted.
    fits: bool,
    reported: usize,
}

impl<S> fmt::Debug for AppendStream<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_flight = self.in_flight.len();
        f.debug_struct("AppendStream").field("in_flight", &in_flight).finish_non_exhaustive()
    }
}

impl<S> Drop for AppendStream<'_, S> {
    fn drop(&mut self) {
        self.network.progress.record_appends(None, 0);
    }
}

impl<'s, S: Stream<Item = AppendRequest> + Unpin> AppendStream<'s, S> {
    /// Creates the stream; `input` has openraft's requests.
    pub(super) fn new(network: &'s mut Network, stream: PeerStream, input: S) -> Self {
        let wanted = network.factory.wanted_commit.watch();
        Self {
            relay: network.relay(),
            network,
            stream,
            input,
            input_ended: false,
            in_flight: VecDeque::new(),
            bytes: 0,
            sent: None,
            announced: None,
            wanted,
            returned: None,
            held: None,
            hold: CommitHold::default(),
            was_current: false,
            fits: false,
            reported: 0,
        }
    }

    /// Returns the next result, in the order of the requests, and sends requests while the window
    /// is open.
    pub(super) async fn next(flow: Option<Self>) -> Option<(AppendResult, Option<Self>)> {
        let mut flow = flow?;
        loop {
            let is_open = flow.is_open();
            if flow.input_ended && flow.in_flight.is_empty() {
                return None;
            }
            let held_until = flow.held.as_ref().map(|(_, until)| *until);
            let (oldest, behind) = (flow.in_flight.front().copied(), &flow.network.factory.behind);
            let request = tokio::select! {
                biased;
                answer = next_answer(&mut flow.stream, oldest, behind, flow.relay.is_some()) => {
                    let has_reported = flow.network.has_reported;
                    match flow.finish(answer) {
                        // This result was reported when the request was sent.
                        (Ok(Ok(_)), Some(same))
                            if planted::active(Bug::AckBeforeCommit) && same.reported > 0 =>
                        {
                            flow = same;
                            flow.reported -= 1;
                            None
                        }
                        // openraft would notice that the follower lacks the entry.
                        (Ok(Err(AppendError::Conflict { .. })), _) if has_reported => {
                            return Some((Err(network("a planted bug hides a conflict")), None));
                        }
                        // The answer to a request without entries costs openraft a turn, too.
                        (Ok(Ok(matched)), Some(same)) if same.returned == Some(Ok(matched)) => {
                            flow = same;
                            None
                        }
                        (Ok(Ok(matched)), Some(mut same)) => {
                            same.returned = Some(Ok(matched));
                            return Some((Ok(Ok(matched)), Some(same)));
                        }
                        finished => return Some(finished),
                    }
                }
                request = flow.input.next(), if is_open => match request {
                    Some(request) => flow.hold_back(request),
                    None => {
                        flow.input_ended = true;
                        flow.held.take().map(|(request, _)| request)
                    }
                },
                () = held_long_enough(held_until, &mut flow.wanted, flow.announced) => {
                    flow.hold.record_expired();
                    flow.held.take().map(|(request, _)| request)
                }
            };
            if let Some(request) = request
                && let Some(result) = flow.send(&request).await
            {
                let goes_on = result.is_ok();
                return Some((result, goes_on.then_some(flow)));
            }
        }
    }

    /// Returns whether another request may be sent. One may always be in flight, so that the backlog of
    /// other groups stops no commit.
    fn is_open(&self) -> bool {
        let has_space = || {
            let requests = self.in_flight.len();
            (requests < APPEND_WINDOW_REQUESTS
                || (requests < APPEND_WINDOW_DISTANT_REQUESTS && self.network.is_distant()))
                && self.bytes < APPEND_WINDOW_BYTES
                && self.stream.backlog.bytes() < APPEND_BACKLOG_BYTES
        };
        !self.input_ended && (self.in_flight.is_empty() || has_space())
    }

    /// Returns the request if it must be sent now, and holds it back otherwise. A request that was
    /// held back before is dropped: this one has its commit index or a newer one.
    fn hold_back(&mut self, request: AppendRequest) -> Option<AppendRequest> {
        let before = self.held.take();
        if !request.entries.is_empty() {
            self.hold.record_entries(before.is_some());
            return Some(request);
        }
        let sent = request.prev_log_id;
        let is_only_commit = sent.is_some() && sent == self.sent && request.leader_commit >= sent;
        let is_wanted = is_new(*self.wanted.borrow_and_update(), self.announced);
        if !is_only_commit || is_wanted || planted::active(Bug::AckBeforeCommit) {
            return Some(request);
        }
        let until = match before {
            Some((_, until)) => Some(until),
            None => self.hold.until(),
        };
        let Some(until) = until else { return Some(request) };
        self.held = Some((request, until));
        None
    }

    /// Sends a request. Returns a result only if the stream is closed, or for a planted bug.
    async fn send(&mut self, request: &AppendRequest) -> Option<AppendResult> {
        let bytes = self.network.factory.encode(request);
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.bytes += bytes.len();
        self.sent = last;
        self.announced = request.leader_commit;
        let (prev, is_current) = (request.prev_log_id, last >= request.leader_commit);
        self.in_flight.push_back(InFlight {
            bytes: bytes.len(),
            sent_at: Instant::now(),
            prev,
            is_current,
        });
        if self.in_flight.len() == 1 {
            self.record_appends(0);
        }
        if self.stream.send.send(bytes).await.is_err() {
            return Some(Err(network("append stream closed")));
        }
        if planted::active(Bug::AckBeforeCommit)
            && self.fits
            && self.reported + 1 == self.in_flight.len()
        {
            self.reported += 1;
            self.network.has_reported = true;
            return Some(Ok(Ok(last)));
        }
        None
    }

    fn finish(mut self, answer: Result<Bytes, RpcError>) -> (AppendResult, Option<Self>) {
        let sent = self.in_flight.pop_front();
        let result: AppendResult = answer.and_then(|bytes| {
            sent.ok_or_else(|| network("a reply without a request"))?;
            self.network.read_answer(&bytes)
        });
        self.bytes -= sent.map_or(0, |sent| sent.bytes);
        let needs_checkpoint = |matched: &Option<LogId>| {
            self.network.factory.behind.needs_checkpoint(matched.map(|id| id.index))
        };
        let result = match result {
            Ok(Ok(matched)) if needs_checkpoint(&matched) => Err(network(NEEDS_CHECKPOINT)),
            Ok(Ok(_)) if self.relay != self.network.relay() => {
                Err(network("the route to the follower has changed"))
            }
            result => result,
        };
        // An error of the network or of Raft ends the stream; openraft opens another one.
        let goes_on = matches!(&result, Ok(Ok(_)));
        self.fits |= goes_on;
        if let Some(sent) = sent.filter(|sent| goes_on && sent.is_current) {
            self.network.progress.record_current(sent.sent_at);
            self.was_current = true;
        }
        self.record_appends(sent.map_or(0, |sent| sent.bytes));
        (result, goes_on.then_some(self))
    }

    fn record_appends(&self, answered_bytes: usize) {
        let oldest = self.in_flight.front().filter(|_| self.was_current);
        self.network.progress.record_appends(oldest.map(|it| it.sent_at), answered_bytes);
    }
}

/// Waits for the answer to the oldest request in flight, or for the end of the stream if there is none.
async fn next_answer(
    stream: &mut PeerStream,
    oldest: Option<InFlight>,
    behind: &Behind,
    is_relayed: bool,
) -> Result<Bytes, RpcError> {
    let closed = || network("append stream closed");
    let Some(oldest) = oldest else { return stream.recv.recv().await.ok_or_else(closed) };
    loop {
        let progress = stream.backlog.progress();
        if let Ok(answer) = tokio::time::timeout(STREAM_ANSWER_MAX, stream.recv.recv()).await {
            return answer.ok_or_else(closed);
        }
        // The backlog of a relay is not known here. It ends the stream if it loses the follower.
        if stream.backlog.progress() == progress && !is_relayed {
            return Err(network("no answer on the append stream"));
        }
        if behind.needs_checkpoint(oldest.prev.map(|id| id.index)) {
            return Err(network(NEEDS_CHECKPOINT));
        }
    }
}

/// Returns whether a wanted commit index is newer than the one that the follower was told.
fn is_new(wanted: u64, announced: Option<LogId>) -> bool {
    wanted > announced.map_or(0, |announced| announced.index)
}

/// Waits until a commit index has been held back for long enough, or the follower waits for it.
async fn held_long_enough(
    until: Option<Instant>,
    wanted: &mut watch::Receiver<u64>,
    announced: Option<LogId>,
) {
    let Some(until) = until else { return std::future::pending().await };
    let needed = wanted.wait_for(|wanted| is_new(*wanted, announced));
    // It is an error only when the group is dropped, and then nobody waits for the index.
    drop(tokio::time::timeout_at(until, needed).await);
}

/// Decides how long a commit index waits for the next entries. It waits only while the group is so
/// busy that they are likely to come at once, and less often the more it has waited in vain: the
/// next write may depend on a reader who waits at the follower.
#[derive(Debug)]
struct CommitHold {
    /// When the last commit index without entries was to be sent.
    ready: Option<Instant>,
    /// The usual time from there to the next entries.
    gap: Duration,
    /// The number of waits in vain since the last that was not.
    expired: u32,
    /// The number of commit indexes to send at once.
    skips: u32,
}

impl Default for CommitHold {
    fn default() -> Self {
        Self { ready: None, gap: COMMIT_HOLD_MAX, expired: 0, skips: 0 }
    }
}

impl CommitHold {
    /// Returns until when a commit index waits that could be sent now; `None`: not at all.
    fn until(&mut self) -> Option<Instant> {
        let now = Instant::now();
        self.ready = Some(now);
        if self.skips > 0 {
            self.skips -= 1;
            return None;
        }
        (self.gap < COMMIT_HOLD_MAX).then(|| now + (self.gap * 3).min(COMMIT_HOLD_MAX))
    }

    /// Records that entries are sent; `held`: with a commit index that waited for them.
    fn record_entries(&mut self, held: bool) {
        if let Some(ready) = self.ready.take() {
            self.gap = (self.gap * 3 + ready.elapsed().min(COMMIT_HOLD_MAX * 2)) / 4;
        }
        if held {
            self.expired = 0;
        }
    }

    /// Records that a commit index waited in vain.
    fn record_expired(&mut self) {
        self.expired += 1;
        self.skips = (2_u32.saturating_pow(self.expired) - 2).min(COMMIT_HOLD_SKIPS_MAX);
    }
}

#[cfg(test)]
mod tests;
