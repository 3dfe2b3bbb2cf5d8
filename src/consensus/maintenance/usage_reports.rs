//! Exchanges between nodes how much of each namespace their groups hold.
//!
//! Quotas need this *usage*: the number and the bytes of the keys, the bytes of old values in the history, and the
//! *overhead*, which is the metadata of keys and the locks.
//!
//! The usage in a replica is exact for its applied index, so a node sends no request about a group
//! that has a replica here. For the other groups it asks the nodes that lead them, and only about
//! the namespaces whose usage is requested.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::history_retention::{HistoryBytes, history_bytes};
use crate::maintenance::limits::USAGE_CALL_MAX;
use crate::membership::checked_file;
use crate::raft::groups::Groups;
use crate::rpc_channels::NAMESPACE_USAGE;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_peer::Encoding;
use tetrarch_runtime::{CollectBTree, boxed};

/// Bytes by namespace.
pub type NamespaceBytes = Vec<(NamespaceId, u64)>;

/// The usage of namespaces in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupUsage {
    /// The group.
    pub group: GroupId,
    /// The applied index at which the usage was read.
    pub applied: u64,
    /// Bytes and keys of each namespace that has data in the group.
    pub namespaces: Vec<(NamespaceId, u64, u64)>,
    /// The bytes of replaced and deleted values in the history of each namespace that has a quota. They are
    /// sent after all reports.
    #[serde(skip)]
    pub history: NamespaceBytes,
    /// The overhead of each namespace, with the history of its locks if it has a quota. It is sent after all histories.
    #[serde(skip)]
    pub overhead: NamespaceBytes,
}

/// Returns the usage of the `wanted` namespaces in the replicas here; of all namespaces when
/// `wanted` is empty.
pub fn here(groups: &Groups, wanted: &[NamespaceId]) -> Vec<GroupUsage> {
    let wanted: BTreeSet<NamespaceId> = wanted.iter().copied().collect_btree();
    // In a region that restarts while it is cut off, only replicas that are not accepted know the shared groups.
    let replicas = groups.replicas().into_iter().map(|group| group.id());
    let catalog = groups.catalog().borrow().clone();
    let mut limited = BTreeSet::new();
    if let Some(catalog) = &catalog {
        for (name, entry) in &catalog.namespaces {
            if entry.history_ms > 0 && catalog.is_limited(name, entry) {
                limited.insert(entry.id);
            }
        }
    }
    let usage_of = |group: GroupId| {
        // Read before the usage, which may then be newer than this index, never older.
        let applied = groups.state().applied(group.0).map_or(0, |applied| applied.index);
        // A replica that was just removed, or cannot be read, reports nothing here; a failed read
        // stops the node elsewhere.
        let mut usages = groups.namespace_usage(group).ok()?;
        let mut history = HistoryBytes::default();
        if !limited.is_empty() {
            history = history_bytes(groups.state(), group);
        }
        history.of_keys.retain(|namespace, _| limited.contains(namespace));
        history.of_locks.retain(|namespace, _| limited.contains(namespace));
        for (namespace, bytes) in history.of_locks {
            usages.entry(namespace).or_default().overhead += bytes;
        }
        usages.retain(|namespace, _| wanted.is_empty() || wanted.contains(namespace));
        Some(GroupUsage {
            group,
            applied,
            namespaces: usages.iter().map(|(id, usage)| (*id, usage.bytes, usage.keys)).collect(),
            history: history.of_keys.into_iter().collect(),
            overhead: usages.iter().map(|(id, usage)| (*id, usage.overhead)).collect(),
        })
    };
    replicas.filter(|group| *group != GroupId::SYSTEM).filter_map(usage_of).collect()
}

/// Requests from a node the usage in the groups that it leads; `None` when it does not answer.
#[boxed]
pub async fn ask(groups: &Groups, node: NodeId, wanted: &[NamespaceId]) -> Option<Vec<GroupUsage>> {
    NAMESPACE_USAGE
        .call_at_any_distance(groups.detours(), node, &wanted.to_vec(), USAGE_CALL_MAX)
        .await
        .ok()
}

/// Answers a node that has no replica of these groups.
pub fn answer(groups: &Groups, wanted: &[NamespaceId]) -> Vec<GroupUsage> {
    let mut usages = here(groups, wanted);
    usages.retain(|usage| groups.group(usage.group).is_some_and(|group| group.is_leader()));
    usages
}

/// The file in which a node keeps the last known usage of other nodes' groups.
pub const FILE: &str = "usage";

/// Reads that file; `None` if it is missing or unusable. Other nodes know the same, so that stops nothing.
pub async fn read_file<T: DeserializeOwned>(groups: &Groups) -> Option<T> {
    let disk = groups.disk();
    let read = groups.env().tasks.blocking(move || checked_file::read(&*disk, FILE)).await;
    let decoded = match read {
        Ok(bytes) => checked_file::decode(FILE, &bytes?).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    decoded.inspect_err(|error| tracing::warn!(%error, "cannot read the last known usage")).ok()
}

/// Replaces that file; returns whether it has succeeded.
pub async fn write_file(groups: &Groups, content: impl Serialize + Send + 'static) -> bool {
    let disk = groups.disk();
    let write = move || checked_file::write(&*disk, FILE, &content);
    let written = groups.env().tasks.blocking(write).await;
    written.inspect_err(|error| tracing::warn!(%error, "cannot store the last known usage")).is_ok()
}

/// All reports, then their histories, and then their overheads.
pub(crate) const ENCODING: Encoding<Vec<GroupUsage>> =
    Encoding::new(|reports| encode_reports(reports), decode_reports);

fn encode_reports(reports: &[GroupUsage]) -> Bytes {
    let histories: Vec<&NamespaceBytes> = reports.iter().map(|report| &report.history).collect();
    let overheads: Vec<&NamespaceBytes> = reports.iter().map(|report| &report.overhead).collect();
    codec::encode(&(reports, histories, overheads), &[])
}

fn decode_reports(bytes: &Bytes) -> Result<Vec<GroupUsage>, CodecError> {
    type Lists = Vec<NamespaceBytes>;
    let (mut reports, histories, overheads): (Vec<GroupUsage>, Lists, Lists) =
        codec::decode("usage of namespaces", bytes)?.0;
    for (report, history) in reports.iter_mut().zip(histories) {
        report.history = history;
    }
    for (report, overhead) in reports.iter_mut().zip(overheads) {
        report.overhead = overhead;
    }
    Ok(reports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_and_overheads_follow_all_reports() {
        let reports = [GroupUsage {
            group: GroupId(1),
            applied: 9,
            namespaces: vec![(NamespaceId(2), 30, 4)],
            history: vec![(NamespaceId(2), 70)],
            overhead: vec![(NamespaceId(2), 5)],
        }];
        let bytes = encode_reports(&reports);
        assert_eq!(bytes, [1, 1, 1, 9, 1, 2, 30, 4, 1, 1, 2, 70, 1, 1, 2, 5][..]);
        assert_eq!(decode_reports(&bytes).unwrap(), reports);
    }
}
