//! Describes the data directory of a stopped node.
//!
//! Promises: damage of one group does not hide the others.

use std::collections::BTreeMap;

use serde::Serialize;

use super::directory::{Damage, NodeDirectory, names};
use super::{RecoveryError, keys};
use tetrarch_consensus::raft::offline::{EntryId, LastVote, OfflineReplica};
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::{Catalog, Mode, NodeState};
use tetrarch_runtime::{CollectBTree, causes};
use tetrarch_storage::State;

/// The description of a directory.
#[derive(Clone, Debug, Serialize)]
pub struct InspectReport {
    /// The node.
    pub node: Option<u64>,
    /// The id of the data directory.
    pub incarnation: Option<String>,
    /// The id of the cluster.
    pub cluster: Option<String>,
    /// Why other nodes refuse this directory, if they have.
    pub refused: Option<String>,
    /// The version of the catalog.
    pub epoch: Option<u64>,
    /// The members as the node knew them.
    pub members: Vec<MemberReport>,
    /// The groups that have a replica here.
    pub groups: Vec<GroupReport>,
    /// The namespaces.
    pub namespaces: Vec<NamespaceReport>,
    /// What cannot be read.
    pub damage: Vec<Damage>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Serialize)]
pub struct MemberReport {
    /// Its id.
    pub node: u64,
    /// Its address.
    pub address: String,
    /// Its state in the cluster.
    pub state: &'static str,
}

/// The replica of a group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupReport {
    /// The group.
    pub group: u64,
    /// Whether a split or merge has replaced it: other groups have its keys now.
    pub retired: bool,
    /// The name of the namespace whose home it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The last entry of the log; `None` if nothing is readable.
    pub last: Option<EntryReport>,
    /// The last entry that is known to be committed.
    pub committed: Option<EntryReport>,
    /// The last entry in the checkpoint, up to which the node would find the state applied.
    pub checkpoint: Option<EntryReport>,
    /// The last vote.
    pub vote: Option<VoteReport>,
    /// The voters.
    pub voters: Vec<u64>,
    /// The number of keys, with all entries of the log applied.
    pub keys: u64,
}

/// The position of an entry.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct EntryReport {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
}

/// The last vote of a replica.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct VoteReport {
    /// The term.
    pub term: u64,
    /// The node for which it voted.
    pub node: u64,
    /// Whether that node is known to have led the group.
    pub elected: bool,
}

/// A namespace.
#[derive(Clone, Debug, Serialize)]
pub struct NamespaceReport {
    /// Its name.
    pub namespace: String,
    /// `linearizable` or `eventual`.
    pub mode: &'static str,
    /// The number of keys in this directory.
    pub keys: u64,
}

impl From<EntryId> for EntryReport {
    fn from(EntryId { index, term, .. }: EntryId) -> Self {
        Self { index, term }
    }
}

impl From<LastVote> for VoteReport {
    fn from(LastVote { term, leader, is_elected }: LastVote) -> Self {
        Self { term, node: leader.0, elected: is_elected }
    }
}

impl NodeDirectory {
    /// Describes the directory. It reads all rows, to count the keys.
    ///
    /// # Errors
    ///
    /// When nothing can be read, or a node was started in the directory meanwhile.
    pub fn inspect(&self) -> Result<InspectReport, RecoveryError> {
        let mut damage = self.damage.clone();
        let catalog = self.catalog().unwrap_or_else(|error| {
            damage.push(Damage { group: Some(0), reason: causes(&error) });
            None
        });
        let mut state = self.state(None)?;
        let (mut groups, mut keys) = (Vec::new(), BTreeMap::new());
        for group in self.groups() {
            match self.describe(&state, group, catalog.as_ref(), &mut keys) {
                Ok((report, missing)) => {
                    damage.extend(missing);
                    groups.push(report);
                }
                Err(error) => {
                    damage.push(Damage { group: Some(group.0), reason: causes(&error) });
                    // An entry that cannot be applied ends the whole state.
                    state = self.state(None)?;
                    continue;
                }
            }
            // Its rows would stay in memory.
            state.drop_group(group.0)?;
        }
        let namespaces = self.namespaces(&state, catalog.as_ref(), &keys, &mut damage);
        self.check_unused()?;
        let identity = self.identity.as_ref();
        let record = identity.and_then(|identity| identity.bootstrap_record.as_ref());
        Ok(InspectReport {
            node: identity.map(|identity| identity.node.0),
            incarnation: identity.map(|identity| identity.incarnation.to_string()),
            cluster: record.map(|record| record.cluster.to_string()),
            refused: identity.and_then(|identity| identity.rejection.clone()),
            epoch: catalog.as_ref().map(|catalog| catalog.epoch),
            members: self.members(catalog.as_ref()),
            groups,
            namespaces,
            damage,
        })
    }

    fn members(&self, catalog: Option<&Catalog>) -> Vec<MemberReport> {
        if let Some(catalog) = catalog {
            let member =
                |(node, entry): (&tetrarch_model::NodeId, &tetrarch_placement::NodeEntry)| {
                    let (address, state) = (entry.address.clone(), state_name(entry.state));
                    MemberReport { node: node.0, address, state }
                };
            return catalog.nodes.iter().map(member).collect();
        }
        let record = self.identity.iter().flat_map(|identity| &identity.bootstrap_record);
        let members = record.flat_map(|record| &record.members);
        let member = |member: &tetrarch_consensus::membership::identity::FoundingMember| {
            let (node, address) = (member.node.0, member.address.clone());
            MemberReport { node, address, state: "active" }
        };
        members.map(member).collect()
    }

    /// Describes a group, and counts its keys by namespace.
    fn describe(
        &self,
        state: &State,
        group: GroupId,
        catalog: Option<&Catalog>,
        keys: &mut BTreeMap<NamespaceId, u64>,
    ) -> Result<(GroupReport, Option<Damage>), RecoveryError> {
        let failed = |source| RecoveryError::Replica { group: group.0, source };
        let replica = OfflineReplica::read(&self.log, state, group).map_err(failed)?;
        self.apply_log(state, group, self.context(catalog))?;
        let mut count = 0;
        let all = keys::data_rows(None, b"");
        keys::for_each_row(state, group, all, &mut |namespace, _key, _row| {
            count += 1;
            *keys.entry(namespace).or_default() += 1;
            Ok(())
        })?;
        let voters: std::collections::BTreeSet<u64> =
            replica.voters.iter().flatten().map(|node| node.0).collect_btree();
        let missing = replica.missing_entry.map(|index| Damage {
            group: Some(group.0),
            reason: format!("entry {index} and all later ones of group {group} are missing"),
        });
        let report = GroupReport {
            group: group.0,
            retired: catalog.is_some_and(|catalog| catalog.retired(group).is_some()),
            home: catalog.and_then(|catalog| Some(catalog.home_of_group(group)?.name.clone())),
            last: replica.last.map(EntryReport::from),
            committed: replica.committed.map(EntryReport::from),
            checkpoint: replica.checkpoint.map(EntryReport::from),
            vote: replica.vote.map(VoteReport::from),
            voters: voters.into_iter().collect(),
            keys: count,
        };
        Ok((report, missing))
    }

    fn namespaces(
        &self,
        state: &State,
        catalog: Option<&Catalog>,
        keys: &BTreeMap<NamespaceId, u64>,
        damage: &mut Vec<Damage>,
    ) -> Vec<NamespaceReport> {
        let mut namespaces = Vec::new();
        let entries =
            catalog.into_iter().flat_map(|it| it.namespaces.iter().zip(std::iter::repeat(it)));
        for ((name, entry), catalog) in entries {
            let (mode, keys) = match entry.mode {
                Mode::Linearizable => {
                    ("linearizable", keys.get(&entry.id).copied().unwrap_or_default())
                }
                Mode::Eventual => {
                    let mut count = 0;
                    let counted = self.shard(state, catalog, name, entry).and_then(|shard| {
                        let counted = shard.for_each_key(b"", &mut |_key, _view| count += 1);
                        counted.map_err(|source| RecoveryError::Shard {
                            namespace: name.clone(),
                            source,
                        })
                    });
                    if let Err(error) = counted {
                        damage.push(Damage { group: None, reason: causes(&error) });
                    }
                    ("eventual", count)
                }
            };
            namespaces.push(NamespaceReport { namespace: name.clone(), mode, keys });
        }
        let known = names(catalog);
        for (id, count) in keys.iter().filter(|(id, _)| !known.contains_key(&id.0)) {
            let (namespace, mode) = (format!("(id {id}, without a name)"), "linearizable");
            namespaces.push(NamespaceReport { namespace, mode, keys: *count });
        }
        namespaces
    }
}

const fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Active => "active",
        NodeState::Joining => "joining",
        NodeState::Replaced { .. } => "replaced",
        NodeState::Removed => "removed",
        NodeState::Leaving => "leaving",
    }
}
