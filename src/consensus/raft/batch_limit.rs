//! Limits the bytes of a batch of proposals, and lets leases and locks overtake the data that must wait.
//!
//! Why it exists: nothing can overtake an entry in the log, or drop it at its deadline.

use bytes::Bytes;

use crate::limits::{PROPOSAL_QUEUE_BATCH_BYTES_MAX, PROPOSAL_QUEUE_URGENT_BYTES_MAX};
use tetrarch_model::{Action, Command};

/// Returns whether a command is a client's operation on a lease or a lock.
pub(super) fn is_urgent(command: &Bytes) -> bool {
    let is_it = |command: Command| {
        command.request().is_some_and(|it| matches!(it.action, Action::Lease(_) | Action::Lock(..)))
    };
    command.len() <= PROPOSAL_QUEUE_URGENT_BYTES_MAX && Command::decode(command).is_ok_and(is_it)
}

/// Removes the proposals of the next batch: the first ones, and all urgent ones.
pub(super) fn take_batch<T>(
    waiting: &mut Vec<T>,
    command: fn(&T) -> &Bytes,
) -> impl Iterator<Item = T> {
    let mut bytes = 0;
    waiting.extract_if(.., move |proposal| {
        let (command, is_first) = (command(proposal), bytes == 0);
        bytes += command.len();
        is_first || bytes <= PROPOSAL_QUEUE_BATCH_BYTES_MAX || is_urgent(command)
    })
}

#[cfg(test)]
mod tests {
    use tetrarch_model::{LeaseId, LeaseOp, Request};

    use super::*;

    #[test]
    fn only_a_renewal_overtakes_the_data_beyond_a_batch() {
        let action = Action::Lease(LeaseOp::Renew { id: LeaseId(1) });
        let request = Request { epoch: 1, at_ms: 1, idempotency_key: None, action };
        let renewal = Command::Request(request).encode();
        let mut waiting =
            Vec::from([2 << 20, 600_000, 600_000, 100].map(|it| Bytes::from(vec![0; it])));
        waiting.push(renewal.clone());
        let mut next = || Vec::from_iter(take_batch(&mut waiting, |it| it).map(|it| it.len()));
        assert_eq!(
            [next(), next(), next()],
            [&[2 << 20, renewal.len()][..], &[600_000], &[600_000, 100]]
        );
    }
}
