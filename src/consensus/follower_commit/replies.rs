//! Answers a forwarded write from the follower's own state machine, without waiting for the leader's reply.
//!
//! A follower can commit and apply an entry before the leader's reply arrives. The state machine is deterministic, so
//! it computes the same reply, but the follower must know which entry is its write. It sends a random *ticket* with the
//! write, and the leader names the entry of that ticket when it reports its flush:
//!
//! ```text
//! forward the write with ticket 77         a waiter is registered
//! leader of term 3: "77 is entry 5"        the waiter expects (term 3, index 5)
//! (term 3, index 5) is applied here        the waiter gets the reply; (term 4, index 5) would give none
//! ```
//!
//! Invariants: a write gets only the reply of the entry that the leader has named for its ticket, by term and index.
//! The reply `Locked` (a transaction holds the key) is not passed on, since the leader may propose the command again.
//! There is one waiter for each request in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;

use super::Ticket;
use crate::raft::groups::Groups;
use crate::raft::types::{Entry, LeaderId, LogId};
use tetrarch_model::{GroupId, Reply};

/// The waiting writes of one replica; clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalReplies(Arc<Mutex<Waiters>>);

#[derive(Debug, Default)]
struct Waiters {
    by_ticket: BTreeMap<u64, Waiter>,
    tickets: BTreeMap<LogId, u64>,
}

#[derive(Debug)]
struct Waiter {
    entry: Option<LogId>,
    reply: oneshot::Sender<(Bytes, u64)>,
}

impl LocalReplies {
    fn register(&self, ticket: Ticket, answered: Counter) -> LocalReply {
        let (reply, received) = oneshot::channel();
        self.0.lock().by_ticket.insert(ticket.number, Waiter { entry: None, reply });
        LocalReply { ticket, received, replies: self.clone(), answered }
    }

    /// Records the index of each ticket number in the log of a leader.
    pub(super) fn assign(&self, leader: LeaderId, assigned: &[(u64, u64)]) {
        let Waiters { by_ticket, tickets } = &mut *self.0.lock();
        for &(index, number) in assigned {
            let Some(waiter) = by_ticket.get_mut(&number) else { continue };
            let entry = LogId { leader_id: leader, index };
            if let Some(locked) = waiter.entry.replace(entry) {
                tickets.remove(&locked);
            }
            tickets.insert(entry, number);
        }
    }

    /// Returns the positions of the entries whose reply is awaited, in ascending order.
    pub(crate) fn awaited(&self, entries: &[Entry]) -> Vec<usize> {
        let tickets = &self.0.lock().tickets;
        let awaited = entries.iter().enumerate().filter(|(_, it)| tickets.contains_key(&it.log_id));
        awaited.map(|(at, _)| at).collect()
    }

    /// Passes on the reply of an applied entry.
    pub(crate) fn send(&self, entry: LogId, reply: Bytes) {
        let mut waiters = self.0.lock();
        if !Reply::is_locked(&reply)
            && let Some(number) = waiters.tickets.remove(&entry)
            && let Some(waiter) = waiters.by_ticket.remove(&number)
        {
            // The leader's reply may have come first.
            drop(waiter.reply.send((reply, entry.index)));
        }
    }
}

/// The reply to a forwarded write, as the local replica computes it.
#[derive(Debug)]
pub struct LocalReply {
    ticket: Ticket,
    received: oneshot::Receiver<(Bytes, u64)>,
    replies: LocalReplies,
    answered: Counter,
}

impl LocalReply {
    /// The ticket to send with the write.
    pub const fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Waits for the encoded reply and its index. It may never come, so wait for the leader's reply too.
    pub async fn wait(mut self) -> Option<(Bytes, u64)> {
        let applied = (&mut self.received).await.ok()?;
        self.answered.inc();
        Some(applied)
    }
}

impl Drop for LocalReply {
    fn drop(&mut self) {
        let mut waiters = self.replies.0.lock();
        if let Some(entry) = waiters.by_ticket.remove(&self.ticket.number).and_then(|it| it.entry) {
            waiters.tickets.remove(&entry);
        }
    }
}

impl Groups {
    /// Prepares for the local reply to a write that is about to be forwarded, if the replica here can have one.
    pub fn expect_reply(&self, group: GroupId) -> Option<LocalReply> {
        let group = self.group(group).filter(|group| group.flush_notices().are_allowed())?;
        let ticket = Ticket { follower: self.node(), number: self.env().rng.next() };
        Some(group.local_replies().register(ticket, self.metrics().follower_replies.clone()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use tetrarch_model::NodeId;

    const TICKET: Ticket = Ticket { follower: NodeId(2), number: 77 };

    fn entry(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    #[test]
    fn another_entry_at_the_same_index_gives_no_reply() {
        let replies = LocalReplies::default();
        let local = replies.register(TICKET, Counter::default());
        replies.assign(entry(3, 5).leader_id, &[(5, 77), (6, 78)]);
        replies.send(entry(4, 5), Reply::None.encode());
        replies.send(entry(3, 6), Reply::None.encode());
        assert_eq!(local.wait().now_or_never(), None);
        let left = replies.0.lock();
        assert!(left.by_ticket.is_empty() && left.tickets.is_empty(), "{left:?}");
    }

    #[test]
    fn a_locked_command_gets_the_reply_of_its_next_entry() {
        let replies = LocalReplies::default();
        let local = replies.register(TICKET, Counter::default());
        for (index, reply) in [(5, Reply::Locked), (8, Reply::None)] {
            replies.assign(entry(3, index).leader_id, &[(index, 77)]);
            replies.send(entry(3, index), reply.encode());
        }
        assert_eq!(local.wait().now_or_never(), Some(Some((Reply::None.encode(), 8))));
    }
}
