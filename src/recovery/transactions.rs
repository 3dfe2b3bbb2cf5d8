//! Ends the transactions across groups that were open when the cluster was lost.
//!
//! Promises: the new cluster has no intent and no decision. An intent is applied if its primary has the decision,
//! and dropped otherwise. The report names each open transaction that may then be in the new cluster in part.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::KeyName;
use super::loss::{GroupLoss, Missing};
use super::salvage::{GroupRows, invalid};
use tetrarch_model::apply::transaction::{intents, settle_all};
use tetrarch_model::rows::DECISIONS_KEY;
use tetrarch_model::transaction::{Decision, Decisions, Intent, TxnId, decode_table};
use tetrarch_model::{Effect, GroupId, Slot, TxnOp};
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::StorageError;

/// A transaction across groups that a recovery cannot complete.
#[derive(Clone, Debug, Serialize)]
pub struct TransactionLoss {
    /// Its id.
    pub id: String,
    /// Whether it is known to be committed.
    pub is_committed: bool,
    /// The groups whose part may be missing.
    pub groups: BTreeSet<u64>,
    /// Its namespace, if an intent is left.
    pub namespace: Option<String>,
    /// The keys that its remaining intents may write.
    pub keys: Vec<KeyName>,
}

/// The intents and decisions of all groups.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    intents: BTreeMap<TxnId, Vec<(GroupId, Intent)>>,
    decisions: BTreeMap<TxnId, (GroupId, Decision)>,
}

impl OpenTransactions {
    /// Adds those of a group.
    pub(super) fn add(&mut self, rows: GroupRows<'_>) -> Result<(), StorageError> {
        for intent in intents(&rows).map_err(invalid)? {
            let Some(id) = intent.prepared().map(|(_, asked)| asked.part.id) else { continue };
            self.intents.entry(id).or_default().push((rows.group, intent));
        }
        let row = rows.state.get(rows.group.0, DECISIONS_KEY)?.value;
        let decisions: Decisions = decode_table(row.as_ref()).map_err(invalid)?;
        self.decisions.extend(decisions.into_iter().map(|found| (found.id, (rows.group, found))));
        Ok(())
    }

    /// Returns the changes that end the transactions of a group, as an entry at `index`.
    pub(super) fn settle(
        &self,
        catalog: &Catalog,
        rows: GroupRows<'_>,
        index: u64,
    ) -> Result<Vec<Effect>, StorageError> {
        let branch_of = |id, intent| {
            let (_, decision) = self.decisions.get(&id)?;
            let is_named = |(slot, at): &(Slot, u64)| {
                *at == intent && catalog.group_of(*slot) == Some(rows.group)
            };
            decision.intents.iter().any(is_named).then_some(decision.outcome.succeeded)
        };
        settle_all(&rows, index, branch_of).map_err(invalid)
    }

    /// Returns whether an earlier member of an intent's batch may write, and has no decision. If that one was finished
    /// in a lost entry, this one finds other rows than at first, and its steps may fail.
    fn follows_dropped(&self, id: TxnId, group: GroupId, intent: &Intent) -> bool {
        let dropped = self.intents.range(..id).filter(|(id, _)| !self.decisions.contains_key(*id));
        dropped
            .flat_map(|(_, parts)| parts)
            .filter(|(other, earlier)| (*other, earlier.index) == (group, intent.index))
            .filter_map(|(_, earlier)| earlier.prepared())
            .any(|(_, asked)| asked.part.txn.writes().next().is_some())
    }

    /// Returns the transactions that may be in the new cluster in part.
    pub(super) fn losses(&self, catalog: &Catalog, groups: &[GroupLoss]) -> Vec<TransactionLoss> {
        let loss = |group: GroupId| groups.iter().find(|loss| loss.group == group.0);
        let is_complete = |group| loss(group).is_some_and(|loss| loss.missing == Missing::Nothing);
        let has_entry = |group, index| {
            loss(group).is_some_and(|loss| loss.lost.is_none() && loss.kept_to >= Some(index))
        };
        let ids: BTreeSet<&TxnId> =
            self.intents.keys().chain(self.decisions.keys()).collect_btree();
        let losses = ids.into_iter().map(|id| {
            let intents = self.intents.get(id).map_or(&[][..], Vec::as_slice);
            let parts =
                intents.iter().filter_map(|(group, intent)| Some((*group, intent.prepared()?)));
            let lacking: BTreeSet<GroupId> =
                if let Some((primary, decision)) = self.decisions.get(id) {
                    let all = decision
                        .intents
                        .iter()
                        .filter_map(|(slot, at)| Some((catalog.group_of(*slot)?, *at)));
                    let dependent = intents.iter().filter(|(group, intent)| {
                        !is_complete(*group) && self.follows_dropped(*id, *group, intent)
                    });
                    all.chain([(*primary, 0)])
                        .filter(|(group, at)| !has_entry(*group, *at))
                        .map(|it| it.0)
                        .chain(dependent.map(|it| it.0))
                        .collect_btree()
                } else {
                    // The primary may lack the decision, or have forgotten it after a `Finish` that is lost.
                    let is_in_doubt = |group, primary| {
                        !is_complete(group) || !catalog.group_of(primary).is_some_and(is_complete)
                    };
                    parts
                        .clone()
                        .filter(|(group, (_, asked))| is_in_doubt(*group, asked.primary))
                        .map(|it| it.0)
                        .collect_btree()
                };
            let steps = parts.clone().flat_map(|(_, (_, asked))| {
                asked.part.txn.then.iter().chain(&asked.part.txn.or_else)
            });
            let keys: BTreeSet<_> = steps
                .filter(|step| matches!(step, TxnOp::Write(_)))
                .map(TxnOp::key)
                .collect_btree();
            let space = parts.clone().next().map(|(_, (space, _))| space.id);
            let named = catalog.namespaces.iter().find(|(_, entry)| Some(entry.id) == space);
            TransactionLoss {
                id: id.to_string(),
                is_committed: self.decisions.contains_key(id),
                groups: lacking.into_iter().map(|group| group.0).collect_btree(),
                namespace: named.map(|(name, _)| name.clone()),
                keys: keys.into_iter().map(|key| KeyName::of(key)).collect(),
            }
        });
        losses
            .filter(|loss| !loss.groups.is_empty() && (loss.is_committed || !loss.keys.is_empty()))
            .collect()
    }
}

impl fmt::Display for TransactionLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<String> = self.groups.iter().map(ToString::to_string).collect();
        let (id, groups) = (&self.id, groups.join(", "));
        match self.is_committed {
            true => write!(
                f,
                "transaction {id} is committed, but its part in group {groups} may be missing"
            )?,
            false => write!(
                f,
                "transaction {id} may have committed, but its decision is lost: its part in group {groups} is left out"
            )?,
        }
        let keys: Vec<String> = self.keys.iter().map(ToString::to_string).collect();
        match &self.namespace {
            Some(name) if !keys.is_empty() => {
                write!(f, " (namespace {name}, keys {})", keys.join(", "))
            }
            _ => Ok(()),
        }
    }
}
