//! What a recovery may lose, as a report for operators and scripts.
//!
//! Promises: every acknowledged write is in the new cluster, or the report names it as one that may be
//! missing. "Nothing is missing" is said only if the directories prove it.

use std::fmt;

use serde::Serialize;

use super::{AccessReport, Damage, LostKeys, TransactionLoss};

/// What a recovery keeps, and what may be missing.
#[derive(Clone, Debug, Serialize)]
pub struct RecoveryReport {
    /// The id of the new cluster.
    pub cluster: String,
    /// The id of its only node.
    pub node: u64,
    /// The directories.
    pub from: Vec<SourceReport>,
    /// The groups of the linearizable namespaces.
    pub groups: Vec<GroupLoss>,
    /// The eventual namespaces.
    pub namespaces: Vec<EventualLoss>,
    /// The open transactions across groups that cannot be completed.
    pub transactions: Vec<TransactionLoss>,
    /// Who can use the new cluster.
    pub access: AccessReport,
    /// Other things that an operator has to know.
    pub notes: Vec<String>,
}

/// A directory from which the cluster is recovered.
#[derive(Clone, Debug, Serialize)]
pub struct SourceReport {
    /// Its path.
    pub directory: String,
    /// Its node.
    pub node: u64,
    /// What cannot be read.
    pub damage: Vec<Damage>,
}

/// How much may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Missing {
    /// Every acknowledged write is there.
    Nothing,
    /// Later writes than the named ones may be missing.
    Later,
    /// Everything is lost.
    Everything,
}

/// What may be missing of a group.
#[derive(Clone, Debug, Serialize)]
pub struct GroupLoss {
    /// The group.
    pub group: u64,
    /// The name of the namespace whose home it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// How much may be missing.
    pub missing: Missing,
    /// Every acknowledged write up to this log index is there; `None` if none is certain.
    pub complete_to: Option<u64>,
    /// The last entry that was found. Those behind `complete_to` are kept, acknowledged or not.
    pub kept_to: Option<u64>,
    /// The node whose replica is taken.
    pub node: Option<u64>,
    /// The number of keys.
    pub keys: u64,
    /// What the directories say about it.
    pub reason: String,
    /// What a damaged checkpoint has cost. If it names keys, `complete_to` is `None`.
    pub lost: Option<LostKeys>,
}

/// What may be missing of an eventual namespace.
#[derive(Clone, Debug, Serialize)]
pub struct EventualLoss {
    /// The namespace.
    pub namespace: String,
    /// How much may be missing.
    pub missing: Missing,
    /// The nodes of which every acknowledged write is there.
    pub complete: Vec<u64>,
    /// Of the other nodes: the last write of each that had arrived.
    pub writers: Vec<WriterReport>,
    /// What a damaged checkpoint has cost. If it names keys, `complete` and `writers` are empty.
    pub lost: Option<LostKeys>,
}

/// The last write of a node that had arrived in an eventual namespace.
#[derive(Clone, Debug, Serialize)]
pub struct WriterReport {
    /// The node.
    pub node: u64,
    /// The receipt of the write: later ones have a greater number behind the dot.
    pub last_receipt: String,
}

impl RecoveryReport {
    /// Returns whether every acknowledged write is certain to be there.
    pub fn is_complete(&self) -> bool {
        self.groups.iter().all(|group| group.missing == Missing::Nothing)
            && self.namespaces.iter().all(|namespace| namespace.missing == Missing::Nothing)
    }
}

impl fmt::Display for GroupLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, keys, .. } = self;
        let group = match &self.home {
            Some(name) => format!("{} (the home of namespace {name})", self.group),
            None => self.group.to_string(),
        };
        let lost = self.lost.as_ref().filter(|lost| lost.has_keys());
        match (self.missing, self.complete_to) {
            _ if lost.is_some() => {
                write!(f, "group {group}: SOME OF ITS KEYS ARE DAMAGED; of the others ")?;
                match lost.map(|lost| (lost.are_others_complete, lost.others_complete_to)) {
                    Some((true, _)) => f.write_str("nothing is missing")?,
                    Some((_, Some(index))) => {
                        write!(f, "writes after index {index} may be missing")?;
                    }
                    _ => f.write_str("any write may be missing")?,
                }
                write!(f, ": {reason}")?;
            }
            (Missing::Nothing, _) => write!(f, "group {group}: nothing is missing: {reason}")?,
            (Missing::Later, Some(index)) => {
                write!(f, "group {group}: writes after index {index} may be missing: {reason}")?;
            }
            (Missing::Later, None) => {
                write!(f, "group {group}: any write may be missing: {reason}")?;
            }
            (Missing::Everything, _) => {
                return write!(f, "group {group}: ALL ITS KEYS ARE LOST: {reason}");
            }
        }
        write!(f, " ({keys} keys)")?;
        self.lost.iter().try_for_each(|lost| lost.fmt(f))
    }
}

impl fmt::Display for EventualLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lost.as_ref().filter(|lost| lost.has_keys()) {
            None => self.describe_writes(f)?,
            Some(lost) => {
                let others = match lost.are_others_complete {
                    true => "nothing is missing",
                    false => "the last writes may be missing",
                };
                let namespace = &self.namespace;
                write!(
                    f,
                    "namespace {namespace}: SOME OF ITS KEYS ARE DAMAGED; of the others {others}"
                )?;
            }
        }
        self.lost.iter().try_for_each(|lost| lost.fmt(f))
    }
}

impl GroupLoss {
    /// Adds what a damaged checkpoint has cost.
    pub(super) fn with_lost(mut self, mut lost: Option<LostKeys>) -> Self {
        if let Some(lost) = &mut lost {
            lost.are_others_complete = self.missing == Missing::Nothing;
            lost.others_complete_to = self.complete_to;
            if lost.has_keys() {
                (self.missing, self.complete_to) = (Missing::Later, None);
            }
        }
        Self { lost, ..self }
    }
}

impl EventualLoss {
    /// Adds what a damaged checkpoint has cost.
    pub(super) fn with_lost(mut self, mut lost: Option<LostKeys>) -> Self {
        if let Some(lost) = &mut lost {
            lost.are_others_complete = self.missing == Missing::Nothing;
            if lost.has_keys() {
                (self.missing, self.complete, self.writers) =
                    (Missing::Later, Vec::new(), Vec::new());
            }
        }
        Self { lost, ..self }
    }

    fn describe_writes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, complete, writers, .. } = self;
        let nodes =
            |nodes: &[u64]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match self.missing {
            Missing::Nothing => write!(f, "namespace {namespace}: nothing is missing"),
            Missing::Everything => {
                write!(
                    f,
                    "namespace {namespace}: ALL ITS KEYS ARE LOST: no directory has it readable"
                )
            }
            Missing::Later => {
                write!(f, "namespace {namespace}: ")?;
                match complete.is_empty() {
                    true => f.write_str("the last writes may be missing")?,
                    false => write!(
                        f,
                        "all writes that node {} accepted are there; the last writes that other nodes \
                         accepted may be missing",
                        nodes(complete)
                    )?,
                }
                let last: Vec<&str> =
                    writers.iter().map(|writer| writer.last_receipt.as_str()).collect();
                match last.is_empty() {
                    true => Ok(()),
                    false => write!(f, " (those after the receipts {})", last.join(", ")),
                }
            }
        }
    }
}
