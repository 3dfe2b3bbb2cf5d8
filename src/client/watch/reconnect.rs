//! Receives a watch over as many connections as it needs.
//!
//! Promises: once it has been connected, a watch ends only with an error that a node has declared permanent, when its
//! initial state has twice taken longer than the history, or when all endpoints have failed for as long as the
//! `patience` of its request. Whatever a proxy sends is retried with a growing pause.

use async_stream::stream;
use futures_util::Stream;

use super::{Event, Line, Position, Received, Since, StatusSender, Stop, WatchRequest};
use crate::call::Call;
use crate::error::problem_of;
use crate::keys::invalid;
use crate::lines::Lines;
use crate::retry_state::BACKOFF;
use crate::{Client, ClientError, limits};
use tetrarch_wire::{KV_CURSOR, NDJSON, Outcome};

/// How a watch is received.
pub(crate) struct ReceiveOptions {
    /// Whether the changes come in units, batches that never split a transaction.
    pub(crate) has_units: bool,
    /// Whether it continues another watch, so that its first connection is retried too.
    pub(crate) is_continued: bool,
    pub(crate) status: StatusSender,
}

/// Returns the next event of a connection, or why there is none.
async fn next_event(lines: &mut Lines, position: &mut Position) -> Result<Received, ClientError> {
    while let Some(line) = lines.next().await? {
        let line = serde_json::from_slice::<Line>(&line).map_err(|_why| Stop::Malformed);
        match line.and_then(|line| position.take(line)) {
            Ok(Some(received)) => return Ok(received),
            Ok(None) => {}
            Err(Stop::Ended) => break,
            Err(Stop::TooSlow) => {
                let detail = "the watch has twice failed to read the existing keys within the namespace's history: \
                              raise that (`tetrarch ns set NAME --history 1h`), or watch fewer keys";
                let problem = problem_of(410, "history_trimmed", detail, Outcome::NotApplied);
                return Err(ClientError::Gone { problem: Box::new(problem), restart: None });
            }
            Err(Stop::Malformed) => {
                let endpoint = lines.endpoint().to_owned();
                return Err(ClientError::Strange { endpoint, status: 200 });
            }
        }
    }
    let reason = "it closed the stream".to_owned();
    Err(ClientError::NoAnswer { endpoint: lines.endpoint().to_owned(), reason })
}

impl Client {
    /// Returns the events of a watch. The caller sets the status after the error with which they end.
    pub(super) fn receive_watch(
        &self,
        ns: &str,
        request: WatchRequest,
        options: ReceiveOptions,
    ) -> impl Stream<Item = Result<Received, ClientError>> + Send + use<> {
        let client = self.clone();
        let ns = ns.to_owned();
        let ReceiveOptions { has_units, is_continued, status } = options;
        let mut position =
            Position { returns_existing: request.initial, has_units, ..Position::default() };
        stream! {
            let env = &client.inner.env;
            let mut begun = is_continued;
            let mut backoff = BACKOFF;
            let mut last_event_at = env.clock.now();
            loop {
                let mut has_event = false;
                let error = match client.open_watch(&ns, &request, &mut position, begun).await {
                    Ok((mut lines, restarted)) => {
                        begun = true;
                        if restarted {
                            yield Ok(Received::Event(Event::Restarted));
                        }
                        status.set_connected(position.returns_existing);
                        let error = loop {
                            let received = match next_event(&mut lines, &mut position).await {
                                Ok(received) => received,
                                Err(error) => break error,
                            };
                            has_event = true;
                            last_event_at = env.clock.now();
                            if let Some(report) = position.report.take() {
                                status.set_report(report, last_event_at);
                            }
                            status.set_connected(position.returns_existing);
                            yield Ok(received);
                        };
                        if has_event && !restarted {
                            backoff = BACKOFF;
                        }
                        error
                    }
                    Err(error) => error,
                };
                let waited = env.clock.now().since(last_event_at);
                let is_in_time = has_event || request.patience.is_none_or(|max| waited < max);
                if !begun || !is_in_time || client.is_permanent(&error) {
                    yield Err(error);
                    return;
                }
                status.set_failed(&error);
                client.prefer_other_endpoints(&error);
                tokio::time::sleep(backoff.jittered(&env.rng)).await;
                backoff.grow();
            }
        }
    }

    /// Skips for a moment the endpoint at which a stream broke, or at which no node answered.
    fn prefer_other_endpoints(&self, error: &ClientError) {
        if let ClientError::NoAnswer { endpoint, .. }
        | ClientError::CutOff { endpoint, .. }
        | ClientError::Strange { endpoint, .. } = error
        {
            self.inner.selector.back_off(endpoint, self.inner.env.clock.now());
            self.note_failure(endpoint);
        }
    }

    /// Connects again from the watch's position. Returns whether the watch had to start over.
    async fn open_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
        begun: bool,
    ) -> Result<(Lines, bool), ClientError> {
        // In an eventual namespace, the only node with the writes that the watch has shown may be down. The others then
        // refuse the cursor with `session_behind`, and offer one from which to start over.
        let restart = match self.resume_watch(ns, request, position, begun).await {
            Err(ClientError::Refused { problem, .. })
                if problem.code == "session_behind" && problem.restart.is_some() =>
            {
                problem.restart
            }
            resumed => return resumed,
        };
        let (returns_existing, cursor) = (request.initial, restart.filter(|_| !request.initial));
        let has_units = position.has_units;
        let mut fresh = Position { cursor, returns_existing, has_units, ..Position::default() };
        let lines = self.request_watch(ns, request, &mut fresh).await?;
        *position = fresh;
        Ok((lines, true))
    }

    async fn resume_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
        begun: bool,
    ) -> Result<(Lines, bool), ClientError> {
        if position.rest_of_existing.is_some() {
            match self.request_watch(ns, request, position).await {
                Err(ClientError::Gone { .. }) => position.rest_of_existing = None,
                opened => return Ok((opened?, false)),
            }
        }
        // A watch without a known position starts over, unless its request names a fixed start.
        let fixed = matches!(request.since, Since::Start | Since::Cursor(_)) && !request.initial;
        let restarted = begun && !position.is_known() && !fixed;
        if !position.is_known() {
            position.cursor = None;
            position.returned.clear();
        }
        Ok((self.request_watch(ns, request, position).await?, restarted))
    }

    async fn request_watch(
        &self,
        ns: &str,
        request: &WatchRequest,
        position: &mut Position,
    ) -> Result<Lines, ClientError> {
        let path = request.path(ns, position, self.range_reads);
        let answer = self.call(Call::read(path).header("accept", NDJSON).stream()).await?;
        if answer.header("content-type").is_some_and(|found| !found.starts_with(NDJSON)) {
            return Err(invalid(&answer));
        }
        position.rest_of_existing = None;
        if position.cursor.is_none() {
            position.cursor = answer.header(KV_CURSOR);
        }
        let lines = Lines::of(answer)?.with_silence_max(limits::CLIENT_WATCH_SILENCE_MAX);
        Ok(lines.with_pools(std::sync::Arc::clone(&self.inner.http.pools)))
    }
}
