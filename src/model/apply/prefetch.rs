//! Names the rows that a command will probably read, so that storage can prefetch them.

use bytes::Bytes;

use super::records;
use crate::command::{Action, Command, RequestV2};
use crate::etcd::{EtcdOp, Step};
use crate::rows::data_key;

/// Returns the keys of the data rows and of the idempotency record that a command names. The rows of leases
/// and untested locks are omitted. Of a transaction of etcd's API, only the comparisons and the writes that follow
/// their success count, each with the first key of its range.
pub fn rows_to_prefetch(command: &Command) -> Vec<Bytes> {
    let Some(request) = command.request() else { return Vec::new() };
    let mut rows = data_rows(&request.action);
    // A transaction often compares a key and then writes it.
    rows.dedup();
    if let (Command::RequestV2(RequestV2 { user, .. }), Some(key)) =
        (command, &request.idempotency_key)
    {
        rows.push(records::row_key(key, user.as_deref()));
    }
    if let (Command::RequestV2(RequestV2 { user, .. }), Action::KeyedMany(_, _, keys)) =
        (command, &request.action)
    {
        rows.extend(keys.iter().map(|key| records::row_key(&key.scoped, user.as_deref())));
    }
    rows
}

fn data_rows(action: &Action) -> Vec<Bytes> {
    match action {
        Action::Key(space, op) => vec![data_key(space.id, &op.key)],
        Action::Many(space, ops) | Action::KeyedMany(space, ops, _) => {
            ops.iter().map(|op| data_key(space.id, &op.key)).collect()
        }
        Action::Txn(..) | Action::Prepare(..) | Action::Commit(..) | Action::Batch(..) => {
            action.txns().flat_map(|(space, txn)| txn.row_keys(space.id)).collect()
        }
        Action::Etcd(asked) => {
            let row = |key: &Bytes| data_key(asked.partition.namespace, key);
            match &asked.op {
                EtcdOp::Put(put) => vec![row(&put.key)],
                EtcdOp::Txn(txn) | EtcdOp::LargeTxn(txn) => {
                    let steps = txn.then.iter().filter_map(|step| match step {
                        Step::Put(put) => Some(&put.key),
                        Step::Delete(delete) => Some(&delete.span.from),
                        Step::Range(_) | Step::Txn(_) => None,
                    });
                    txn.compare.iter().map(|test| &test.span.from).chain(steps).map(row).collect()
                }
                EtcdOp::Load(keys) => keys.iter().map(|loaded| row(&loaded.key)).collect(),
                EtcdOp::Grant(_)
                | EtcdOp::Compact { .. }
                | EtcdOp::Trim
                | EtcdOp::ContinueDeletion => Vec::new(),
            }
        }
        // The keys of a restore are new.
        Action::Load(..)
        | Action::Catalog(_)
        | Action::Lease(_)
        | Action::Lock(..)
        | Action::Note(..) => Vec::new(),
    }
}
