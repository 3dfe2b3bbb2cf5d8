//! The follower's side of follower commits: commits the entries that it and its leader have both flushed.
//!
//! The leader streams *flush notices*, which say how far it has flushed its log, and from which entry on the two nodes
//! are a quorum. The follower commits the lower of the two flushed indexes, if that entry is of the leader's term and
//! within that range. It does so by giving its own openraft an empty AppendEntries request with this commit index.
//!
//! ```text
//! the leader has flushed 9, the follower 7    commits 7
//! the leader has flushed 9, the follower 12   commits 9
//! ```
//!
//! When the stream ends, the follower answers how far it has committed, so that the leader's reads need not wait for
//! more.
//!
//! Invariants: that answer is at least the last entry that was committed because of the stream. openraft gets a request
//! only for a higher index, since each request renews the leader's lease. Relies on openraft's flush progress under a
//! leader's vote to cover only entries that match that leader's log.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{FlushNotice, NoticeHeader};
use crate::raft::codec;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::{AppendRequest, LeaderId, LogId, Vote};
use tetrarch_peer::PeerStream;
use tetrarch_runtime::planted::{self, Bug};

/// Serves a stream of flush notices.
pub(crate) async fn serve(groups: Option<&Groups>, header: NoticeHeader, mut stream: PeerStream) {
    let used = match groups.and_then(|groups| groups.group(header.group)) {
        Some(group) => commit_until_end(&group, header.leader, &mut stream.recv).await,
        None => 0,
    };
    // A leader that is gone needs no answer.
    drop(stream.send.send(codec::encode(&used)).await);
}

/// Returns the last index that was committed.
async fn commit_until_end(
    group: &Group,
    leader: LeaderId,
    notices: &mut mpsc::Receiver<Bytes>,
) -> u64 {
    let vote = Vote { leader_id: leader, committed: true };
    let mut progress = group.raft().watch_log_progress();
    let (mut newest, mut used) = (None, 0);
    loop {
        tokio::select! {
            biased;
            bytes = notices.recv() => {
                let notice = bytes.map(|bytes| codec::decode::<FlushNotice>("flush notice", &bytes));
                let Some(Ok(notice)) = notice else { return used };
                group.local_replies().assign(leader, &notice.tickets);
                newest = Some(notice);
            }
            changed = progress.changed() => if changed.is_err() { return used },
        }
        let own = progress.get().filter(|own| own.vote == vote).and_then(|own| own.last_log_id);
        let commit = newest.as_ref().and_then(|notice| committed(leader, notice, own?));
        let Some(commit) = commit.filter(|commit| commit.index > used) else { continue };
        if group.is_closing() {
            return used;
        }
        used = commit.index;
        let request = AppendRequest {
            vote,
            prev_log_id: own,
            entries: Vec::new(),
            leader_commit: Some(commit),
        };
        if !matches!(group.raft().append_entries(request).await, Ok(Ok(_))) {
            return used;
        }
    }
}

/// Returns the entry that is committed if this follower has flushed the leader's log up to `own`.
fn committed(leader: LeaderId, notice: &FlushNotice, own: LogId) -> Option<LogId> {
    let noticed = LogId { leader_id: leader, index: notice.flushed };
    // openraft would apply the entries before they are flushed.
    let both = if planted::active(Bug::CommitBeforeOwnFlush) { noticed } else { noticed.min(own) };
    // An entry of an older term can be overwritten although a quorum has it (figure 8 of the Raft paper).
    let is_of_term = both.leader_id == leader || planted::active(Bug::OlderTermCounted);
    (is_of_term && both.index >= notice.quorum_from).then_some(both)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_both_have_flushed_in_this_term_and_quorum_is_committed() {
        let leader = |term| LeaderId { term, node_id: 1 };
        let notice = FlushNotice { flushed: 9, quorum_from: 5, tickets: Vec::new() };
        let index = |term, index| {
            committed(leader(3), &notice, LogId { leader_id: leader(term), index })
                .map(|id| id.index)
        };
        assert_eq!((index(3, 7), index(3, 12)), (Some(7), Some(9)));
        assert_eq!(index(2, 7), None, "an older term");
        assert_eq!(index(3, 4), None, "other voters");
    }
}
