//! One attempt to execute a request, on this node or on another one, and what its result means.
//!
//! Promises: a write with an unknown outcome ends its request, unless it has an idempotency key. Relies
//! on `leaders` to end an attempt at a node that has failed.

use std::time::Duration;

use super::forward::{ForwardError, Forwarded, GroupRequest, GroupResponse};
use super::forward_batch::Answer;
use super::leaders::RemoteAttempt;
use super::local::{LocalExecution, execute_local};
use super::retry::RoutedRequest;
use super::route::RoutingTable;
use crate::error::ErrorKind;
use crate::limits::{IDEMPOTENCY_ATTEMPT_MAX, READ_ATTEMPT_MAX};
use crate::overload::Sample;
use crate::strict_deadline::ProcessTime;
use crate::{Context, Coordinator, Lateness};
use tetrarch_model::{GroupId, NodeId, Reply};

/// The result of one attempt.
pub(super) enum AttemptResult {
    Done(GroupResponse, Option<Reply>),
    /// The request surely had no effect, or is harmless to repeat: try the next node, or the next
    /// round.
    Next(ForwardError),
    /// No other node would respond differently: the error is final.
    Final(ErrorKind),
}

/// Where a request is tried.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) node: NodeId,
    pub(super) group: GroupId,
    /// The epoch of the catalog that routed the request.
    pub(super) epoch: u64,
    /// The known leader when the node was chosen.
    pub(super) leader: Option<NodeId>,
    /// The time until the deadline.
    pub(super) remaining: Duration,
    /// The factor of the attempt's time limit. It doubles after each attempt that took long, since a slow
    /// link may need more time for a long value.
    pub(super) timeout_factor: u32,
}

impl Attempt {
    /// Returns what the duration of the attempt says about the load. A lost leader is no overload.
    pub(super) fn sample(
        &self,
        coordinator: &Coordinator,
        result: &Result<GroupResponse, ForwardError>,
    ) -> Sample {
        let has_leader = || {
            coordinator.leaders.known(self.group) == self.leader
                && !coordinator.lacks_leader(self.group)
        };
        match result {
            Err(ForwardError::Unknown { .. } | ForwardError::TimedOut) if has_leader() => {
                Sample::TimedOut
            }
            result => Sample::of(result),
        }
    }

    /// Returns whether this was a read of etcd's API at a near follower, which is skipped after a failure.
    pub(super) fn note_near_follower(
        &self,
        coordinator: &Coordinator,
        RoutingTable { catalog, .. }: &RoutingTable,
        routed: &RoutedRequest,
        has_succeeded: bool,
    ) -> bool {
        let leader = || self.leader.or_else(|| Some(catalog.groups.get(&self.group)?.preferred));
        let is_near = matches!(routed.request, GroupRequest::Etcd(_))
            && leader().is_some_and(|leader| {
                coordinator.is_nearer_than_leader(catalog, self.node, leader)
            });
        if is_near && !has_succeeded {
            coordinator.skipped_followers.add(self.node, coordinator.env.clock.now());
        }
        is_near
    }

    /// Executes the request once. Cancel-safe as `execute_local` is.
    pub(super) async fn run(
        &self,
        coordinator: &Coordinator,
        context: &Context,
        routed: &RoutedRequest,
    ) -> Result<GroupResponse, ForwardError> {
        let Self { node, group, epoch, leader, remaining: mut timeout, timeout_factor } = *self;
        let is_read =
            !routed.request.is_write() && !matches!(routed.request, GroupRequest::LockWait(_));
        if is_read && node != coordinator.node {
            // A leader that hangs must not use up the time in which another node could serve the
            // read.
            timeout =
                timeout.min(coordinator.leaders.attempt_limit(READ_ATTEMPT_MAX * timeout_factor));
        } else if routed.repeatable {
            let near_limit = IDEMPOTENCY_ATTEMPT_MAX * timeout_factor;
            timeout = timeout.min(coordinator.leaders.attempt_limit(near_limit));
        }
        // The local node detects its own failures; but the wait for a proposal that may be repeated is limited too.
        let deadline = match routed.repeatable {
            true => context.deadline.min(coordinator.env.clock.now() + timeout),
            false => context.deadline,
        };
        if node == coordinator.node {
            let execution = LocalExecution { coordinator, group, epoch, deadline, ticket: None };
            return execute_local(execution, &routed.request, None).await;
        }
        let is_repeatable = routed.repeatable || !routed.request.is_write();
        let mut attempt = RemoteAttempt { node, group, leader, is_repeatable, timeout };
        let _under_way = routed.request.is_write().then(|| coordinator.forward_queue.begin());
        if let GroupRequest::Propose(command) = &routed.request
            && context.lateness != Lateness::Refused
            && coordinator.transport.distance(node).is_none()
            && let Some(answered) = coordinator.forward_queue.push(attempt, deadline, command)
        {
            let stopped =
                |_| Answer::Failed(ForwardError::Unknown { reason: "the node stops".into() });
            match answered.await.unwrap_or_else(stopped) {
                Answer::Applied { index, reply } => {
                    return Ok(GroupResponse::Applied { index, reply });
                }
                Answer::Failed(error) => return Err(error),
                Answer::Alone => attempt.timeout = deadline.since(coordinator.env.clock.now()),
            }
            if attempt.timeout.is_zero() {
                return Err(ForwardError::TimedOut);
            }
        }
        // Boxed, because every request would be larger by this future.
        Box::pin(self.forward(coordinator, context, &routed.request, attempt)).await
    }

    /// Forwards the request in a call of its own.
    async fn forward(
        self,
        coordinator: &Coordinator,
        context: &Context,
        request: &GroupRequest,
        mut attempt: RemoteAttempt,
    ) -> Result<GroupResponse, ForwardError> {
        let mut expires = None;
        if context.lateness == Lateness::Refused && request.is_write() {
            expires = Some(Box::pin(self.expiry(coordinator, context, attempt.timeout)).await?);
            attempt.timeout =
                attempt.timeout.min(context.deadline.since(coordinator.env.clock.now()));
        }
        let forwarded = || Forwarded {
            group: self.group,
            epoch: self.epoch,
            remaining: coordinator.leaders.time_at_receiver(&attempt),
            expires,
            shortcut: None,
            hops: 1,
            request_id: context.request_id.to_string(),
            request: request.clone(),
        };
        match request.is_write() && coordinator.transport.distance(self.node).is_some() {
            true => Box::pin(coordinator.forward_distant(attempt, forwarded())).await,
            false => coordinator.forward(attempt, forwarded().encoded()).await,
        }
    }

    /// Returns a time of the other node's clock that is not after the deadline.
    async fn expiry(
        self,
        coordinator: &Coordinator,
        context: &Context,
        timeout: Duration,
    ) -> Result<ProcessTime, ForwardError> {
        let Self { node, group, leader, .. } = self;
        let question = Forwarded { request: GroupRequest::Clock, ..Forwarded::read_index(group) };
        let attempt = RemoteAttempt { node, group, leader, is_repeatable: true, timeout };
        match coordinator.forward(attempt, question.encoded()).await {
            // That clock has gone on since it was read, so the sum is early rather than late.
            Ok(GroupResponse::Clock(time)) => {
                Ok(time.plus(context.deadline.since(coordinator.env.clock.now())))
            }
            Ok(_) => Err(ForwardError::Malformed { reason: "no time in the response".to_owned() }),
            // Nothing was proposed yet.
            Err(ForwardError::Unknown { reason }) => Err(ForwardError::Stopped { reason }),
            Err(rejection) => Err(rejection),
        }
    }
}

/// Begins the reason for a command that does not fit into the log; the limit follows. Other nodes parse this text.
const TOO_LARGE: &str = "the command is too long for the log, whose limit in bytes is ";

impl ForwardError {
    /// Returns the rejection of a command with more than `limit` bytes.
    pub(super) fn too_large(limit: usize) -> Self {
        Self::Malformed { reason: format!("{TOO_LARGE}{limit}") }
    }

    /// Returns the limit, if this is the rejection of a command that is too long.
    fn exceeded_limit(&self) -> Option<u64> {
        let Self::Malformed { reason } = self else { return None };
        reason.strip_prefix(TOO_LARGE)?.parse().ok()
    }
}

/// Classifies a response: done, final, or to be retried.
pub(super) fn classify(
    routed: &RoutedRequest,
    result: Result<GroupResponse, ForwardError>,
) -> AttemptResult {
    match result {
        Ok(GroupResponse::Applied { index, reply }) => match Reply::decode(&reply) {
            Ok(Reply::NotOwner { epoch }) => AttemptResult::Next(ForwardError::NotOwner { epoch }),
            Ok(decoded) => {
                AttemptResult::Done(GroupResponse::Applied { index, reply }, Some(decoded))
            }
            Err(error) => AttemptResult::Final(ErrorKind::Internal { reason: error.to_string() }),
        },
        Ok(response) => AttemptResult::Done(response, None),
        Err(ForwardError::Unknown { reason })
            if routed.request.is_write() && !routed.repeatable =>
        {
            AttemptResult::Final(ErrorKind::OutcomeUnknown { reason })
        }
        Err(ForwardError::Internal { reason }) => {
            AttemptResult::Final(ErrorKind::Internal { reason })
        }
        Err(rejection) => match rejection.exceeded_limit() {
            Some(limit) => AttemptResult::Final(ErrorKind::RequestTooLarge { limit }),
            None => AttemptResult::Next(rejection),
        },
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_consensus::ProposeError;

    use super::*;
    use crate::routing::local::propose_rejection;
    use crate::routing::route::Target;

    #[test]
    fn command_that_is_too_long_for_the_log_is_not_tried_again() {
        let routed = RoutedRequest::read(Target::Group(GroupId(1)), GroupRequest::ReadIndex);
        let too_long = propose_rejection(ProposeError::TooLarge { bytes: 9, max: 8 });
        assert!(matches!(
            classify(&routed, Err(too_long)),
            AttemptResult::Final(ErrorKind::RequestTooLarge { limit: 8 })
        ));
        let other = ForwardError::Malformed { reason: "forwarded too often".to_owned() };
        assert!(matches!(classify(&routed, Err(other)), AttemptResult::Next(_)));
    }
}
