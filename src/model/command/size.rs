//! Estimates the encoded length of a command, so that its buffer is allocated once.

use bytes::Bytes;

use super::{Action, Command, Request};
use crate::op::{KeyOp, Txn, TxnOp};

impl Command {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::SetOwnership { .. }
            | Self::HistoryGap
            | Self::Settle(_)
            | Self::Lineage(_)
            | Self::StartLeaseLog => 0,
            Self::LeaseClock(record) => 8 * record.unused_checkpoints.len(),
            Self::IndexTtls(asked) => 20 * asked.starts.len(),
            Self::Inherited(change) => change.bytes(),
            Self::Reshard(step) => step.bytes(),
            Self::LastBackup(last) => last.place.len(),
            Self::Catalog(bytes) => bytes.len(),
            Self::Request(request) => request.bytes(),
            Self::RequestV2(asked) => {
                let strings = asked.user.iter().chain(&asked.quoted_key);
                asked.request.bytes() + strings.map(Bytes::len).sum::<usize>()
            }
            Self::Maintenance(work) | Self::TimedMaintenance(work, _) => {
                16 * (work.expired_leases.len() + work.remote_expired.len())
            }
        }
    }
}

/// Generous estimate of the encoded length of a request without its byte strings.
const OP_BYTES_GUESS: usize = 64;

impl Request {
    fn bytes(&self) -> usize {
        let key_bytes = self.idempotency_key.as_ref().map_or(0, |scoped| scoped.key.len() + 32);
        let action = match &self.action {
            Action::Key(_, op) => op_bytes(op),
            Action::Many(_, ops) | Action::KeyedMany(_, ops, _) => ops.iter().map(op_bytes).sum(),
            Action::Txn(..) | Action::Prepare(..) | Action::Commit(..) | Action::Batch(..) => {
                self.action.txns().map(|(_, txn)| txn_bytes(txn)).sum()
            }
            Action::Catalog(bytes) | Action::Note(_, bytes) => bytes.len(),
            Action::Etcd(asked) => asked.bytes(),
            Action::Load(_, load) => load.block.len() + 3 * load.slots.len(),
            Action::Lease(_) | Action::Lock(..) => OP_BYTES_GUESS,
        };
        key_bytes + action + OP_BYTES_GUESS
    }
}

fn txn_bytes(txn: &Txn) -> usize {
    let tests: usize = txn.compare.iter().map(|c| c.key.len() + OP_BYTES_GUESS).sum();
    let writes = txn.then.iter().chain(&txn.or_else).map(|op| match op {
        TxnOp::Write(op) => op_bytes(op),
        TxnOp::Get { key, .. } => key.len() + OP_BYTES_GUESS,
    });
    tests + writes.sum::<usize>()
}

fn op_bytes(op: &KeyOp) -> usize {
    op.key.len() + op.op.bytes() + OP_BYTES_GUESS
}
