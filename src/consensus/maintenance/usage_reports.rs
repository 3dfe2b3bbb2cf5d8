//! Exchanges between nodes how much of each namespace their groups hold.
//!
//! The usage in a replica is exact for its applied index, so a node sends no request about a group
//! that has a replica here. For the other groups it asks the nodes that lead them, and only about
//! the namespaces whose usage is requested.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::history_retention::history_bytes;
use crate::maintenance::limits::USAGE_CALL_MAX;
use crate::raft::groups::Groups;
use crate::rpc_channels::NAMESPACE_USAGE;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_peer::Encoding;
use tetrarch_runtime::{CollectBTree, boxed};

/// Bytes of history by namespace.
pub type HistoryUsage = Vec<(NamespaceId, u64)>;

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
    /// sent after all reports, where release 0.2.0 ignores them.
    #[serde(skip)]
    pub history: HistoryUsage,
}

/// Returns the usage of the `wanted` namespaces in the replicas here; of all namespaces when
/// `wanted` is empty.
pub fn here(groups: &Groups, wanted: &[NamespaceId]) -> Vec<GroupUsage> {
    let replicas = groups.all().into_iter().map(|group| group.id());
    let catalog = groups.catalog().borrow().clone();
    let entries = catalog.iter().flat_map(|catalog| catalog.namespaces.values());
    let limited: BTreeSet<NamespaceId> = entries
        .filter(|entry| entry.quota.is_some() && entry.history_ms > 0)
        .map(|entry| entry.id)
        .collect_btree();
    let of = |group: GroupId| {
        // Read before the usage, which may then be newer than this index, never older.
        let applied = groups.state().applied(group.0).map_or(0, |applied| applied.index);
        // A replica that was just removed, or cannot be read, reports nothing here; a failed read
        // stops the node elsewhere.
        let all = groups.namespace_usage(group).unwrap_or_default().into_iter();
        let namespaces = all
            .filter(|(namespace, _)| wanted.is_empty() || wanted.contains(namespace))
            .map(|(namespace, usage)| (namespace, usage.bytes, usage.keys))
            .collect();
        let mut history =
            if limited.is_empty() { Vec::new() } else { history_bytes(groups.state(), group) };
        history.retain(|(namespace, _)| limited.contains(namespace));
        GroupUsage { group, applied, namespaces, history }
    };
    replicas.filter(|group| *group != GroupId::SYSTEM).map(of).collect()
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
    usages.retain(|f| groups.group(f.group).is_some_and(|group| group.is_leader()));
    usages
}

/// All reports, and then their histories.
pub(crate) const ENCODING: Encoding<Vec<GroupUsage>> =
    Encoding::new(|reports| encode_reports(reports), decode_reports);

fn encode_reports(reports: &[GroupUsage]) -> Bytes {
    let histories: Vec<&HistoryUsage> = reports.iter().map(|report| &report.history).collect();
    codec::encode(&(reports, histories), &[])
}

fn decode_reports(bytes: &Bytes) -> Result<Vec<GroupUsage>, CodecError> {
    let what = "usage of namespaces";
    let Ok(((reports, histories), _)) =
        codec::decode::<(Vec<GroupUsage>, Vec<HistoryUsage>)>(what, bytes)
    else {
        return Ok(codec::decode(what, bytes)?.0);
    };
    Ok(reports
        .into_iter()
        .zip(histories)
        .map(|(report, history)| GroupUsage { history, ..report })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_read_with_and_without_histories() {
        let namespaces = vec![(NamespaceId(2), 30, 4)];
        let older = GroupUsage { group: GroupId(1), applied: 9, namespaces, history: Vec::new() };
        let newer = vec![GroupUsage { history: vec![(NamespaceId(2), 70)], ..older.clone() }];
        let older = vec![older];
        assert_eq!(decode_reports(&encode_reports(&newer)).unwrap(), newer);
        assert_eq!(decode_reports(&codec::encode(&older, &[])).unwrap(), older);
        assert_eq!(codec::decode::<Vec<GroupUsage>>("", &encode_reports(&newer)).unwrap().0, older);
    }
}
