//! The messages of writes that are forwarded together, and their execution at the leader.
//!
//! Promises: each write is an entry of its own, and gets its own answer. A batch waits only for Raft: a write that
//! would wait for a lock or a cut is handed back without effect. Relies on `forward_queue` for the size of a batch.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_consensus::ProposeError;
use tetrarch_model::codec::{self, IntoShared};
use tetrarch_model::{GroupId, NodeId, Reply};
use tetrarch_peer::Encoding;
use tetrarch_runtime::planted::{self, Bug};

use super::forward::ForwardError;
use super::local::{LocalExecution, propose_rejection};
use crate::Coordinator;

/// Commands for one group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WriteBatch<B = Bytes> {
    pub(super) group: GroupId,
    /// The time for which all their clients still wait.
    pub(super) remaining: Duration,
    /// As how many small writes they count in the load of the group.
    pub(super) load: u64,
    pub(super) commands: Vec<B>,
}

/// What became of one command. New variants go to the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer<B = Bytes> {
    Applied {
        index: u64,
        reply: B,
    },
    Failed(ForwardError),
    /// It had no effect, and is to be forwarded by itself.
    Alone,
}

impl IntoShared for Answer<&[u8]> {
    type Shared = Answer;

    fn share(self, whole: &Bytes) -> Answer {
        match self {
            Self::Applied { index, reply } => Answer::Applied { index, reply: reply.share(whole) },
            Self::Failed(error) => Answer::Failed(error),
            Self::Alone => Answer::Alone,
        }
    }
}

const WHAT: &str = "forwarded batch";

/// The usual length of an answer.
const ANSWER_BYTES_GUESS: usize = 24;

pub(crate) const BATCH: Encoding<WriteBatch> = Encoding::new(
    |batch: &WriteBatch| {
        codec::encode_transient(batch, batch.commands.iter().map(|it| it.len() + 2).sum())
    },
    |bytes| {
        let WriteBatch::<&[u8]> { group, remaining, load, commands } =
            codec::decode_whole(WHAT, bytes)?;
        Ok(WriteBatch { group, remaining, load, commands: commands.share(bytes) })
    },
);

pub(crate) const ANSWERS: Encoding<Vec<Answer>> = Encoding::new(
    |answers: &Vec<Answer>| codec::encode_transient(answers, answers.len() * ANSWER_BYTES_GUESS),
    |bytes| Ok(codec::decode_whole::<Vec<Answer<&[u8]>>>(WHAT, bytes)?.share(bytes)),
);

impl Coordinator {
    /// Proposes the commands of another node, and answers them in their order. Cancel-safe: dropped proposals
    /// continue by themselves.
    pub(super) async fn execute_batch(&self, from: NodeId, batch: WriteBatch) -> Vec<Answer> {
        let WriteBatch { group, remaining, load, mut commands } = batch;
        let deadline = self.env.clock.now() + remaining;
        // Each command has its own epoch.
        let execution =
            LocalExecution { coordinator: self, group, epoch: 0, deadline, ticket: None };
        let mut answers = vec![Answer::Alone; commands.len()];
        let (mut position, mut left_out) = (0, Vec::new());
        commands.retain(|command| {
            let is_contended = execution.is_contended(command);
            left_out.extend(is_contended.then_some(position));
            position += 1;
            !is_contended
        });
        let mut results =
            self.groups.propose_all(group, commands, deadline).await.unwrap_or_default();
        if planted::active(Bug::BatchAnswersSwapped) {
            results.reverse();
        }
        let locked = &self.metrics.fast_paths.forward_batch_locked;
        if !left_out.is_empty() {
            locked.inc_by(left_out.len() as u64);
        }
        let proposed = answers.iter_mut().enumerate().filter(|(at, _)| !left_out.contains(at));
        for ((_, answer), result) in proposed.zip(results) {
            *answer = match result {
                Ok((reply, _)) if Reply::is_locked(&reply) => {
                    locked.inc();
                    Answer::Alone
                }
                Ok((reply, index)) => Answer::Applied { index, reply },
                // `full_disk` may answer it after a read barrier.
                Err(ProposeError::DiskFull) => Answer::Alone,
                Err(error) => Answer::Failed(propose_rejection(error)),
            };
        }
        let again = answers.iter().filter(|answer| matches!(answer, Answer::Alone)).count();
        self.groups.count_forwarded(group, from, load.saturating_sub(again as u64));
        answers
    }
}
