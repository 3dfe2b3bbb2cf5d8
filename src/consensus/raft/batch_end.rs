//! Tells the entries that change thousands of rows. A replica that catches up must not apply hundreds of them
//! in one batch, since only whole batches leave the memory.

use bytes::Bytes;
use openraft::EntryPayload;

use super::types::Entry;
use tetrarch_model::etcd::EtcdOp;
use tetrarch_model::{Action, Command};

/// No step of a deletion is longer.
const STEP_BYTES_MAX: usize = 96;

/// The place of the action's tag among the varints with which a step begins, and the tag of [`Action::Etcd`].
const ACTION_TAG: (usize, &[u8]) = (5, &[8]);

/// Returns whether an entry is the last one of its batch.
pub(super) fn ends_batch(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(payload)
        if continues_deletion(&payload.0) || Command::is_load(&payload.0))
}

/// Decodes only short commands of etcd's API.
fn continues_deletion(command: &Bytes) -> bool {
    let is_step = |command: Command| {
        let action = command.request().map(|request| &request.action);
        matches!(action, Some(Action::Etcd(asked)) if asked.op == EtcdOp::ContinueDeletion)
    };
    command.len() <= STEP_BYTES_MAX
        && command.split_inclusive(|byte| *byte < 0x80).nth(ACTION_TAG.0) == Some(ACTION_TAG.1)
        && Command::decode(command).is_ok_and(is_step)
}

#[cfg(test)]
mod tests {
    use tetrarch_model::etcd::{EtcdRequest, PartitionId};
    use tetrarch_model::{NamespaceId, Request, RequestRules, RequestV2, Slot};

    use super::*;

    #[test]
    fn the_longest_step_of_a_deletion_is_recognized() {
        let (max, slot) = (u64::MAX, Slot::new(Slot::COUNT - 1).unwrap());
        let command = |op| {
            let partition = PartitionId { namespace: NamespaceId(max), slot };
            let asked =
                EtcdRequest { partition, is_timed: true, quota: Some(max), leases: None, op };
            let request = Request {
                epoch: max,
                at_ms: max,
                idempotency_key: None,
                action: Action::Etcd(asked.into()),
            };
            let rules = RequestRules::default();
            Command::RequestV2(RequestV2 {
                request,
                user: None,
                slot,
                known_index: max,
                quoted_key: None,
                floor: max,
                rules,
            })
            .encode()
        };
        assert!(continues_deletion(&command(EtcdOp::ContinueDeletion)));
        assert!(!continues_deletion(&command(EtcdOp::Trim)));
    }
}
