//! Lets the nodes keep the changes that a backup has yet to read, however long it takes.
//!
//! A backup reads the rows of a group at one index, and later the changes since then. The nodes keep changes only for
//! the `history` of their namespaces, unless a *hold* asks for more. So the backup renews its holds while it runs.
//!
//! Promises: a backup fails as soon as the nodes have given up changes that it needs, since it would meet the same lack
//! of disk space again. A renewal that fails for another reason ends nothing: nodes of release 0.6.0 refuse it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use tetrarch_client::Client;
use tetrarch_wire::GroupIndex;

use crate::error::BackupError;
use crate::limits::{HOLDS_PER_REQUEST, HOLDS_RENEW_EVERY};

/// The holds of one backup or restore point. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holds(Arc<Mutex<Indexes>>);

/// The indexes after which changes are held, by group.
#[derive(Debug, Default)]
struct Indexes {
    /// Without these changes, the rows that were read are of no use.
    needed: BTreeMap<u64, u64>,
    /// Without these, the next restore point of an archive is a full backup.
    wanted: BTreeMap<u64, u64>,
    /// The rows that were requested are at least this new. The index can be long past, so it need not be held.
    expected: BTreeMap<u64, u64>,
}

impl Holds {
    /// Holds the changes that a group still has after an index, until the index of its rows is known.
    pub(crate) fn expect_rows(&self, group: u64, after: u64) {
        self.0.lock().expected.insert(group, after);
    }

    /// Holds the changes since the rows of a group.
    pub(crate) fn need(&self, group: u64, after: u64) {
        let mut indexes = self.0.lock();
        indexes.expected.remove(&group);
        indexes.needed.insert(group, after);
    }

    /// Releases the needed changes of a group that have been read.
    pub(crate) fn advance(&self, group: u64, after: u64) {
        self.0.lock().needed.entry(group).and_modify(|index| *index = after);
    }

    /// Releases a group without which the backup goes on.
    pub(crate) fn release(&self, group: u64) {
        let mut indexes = self.0.lock();
        indexes.expected.remove(&group);
        indexes.needed.remove(&group);
    }

    /// Holds the changes since the last restore point.
    pub(crate) fn want(&self, indexes: &BTreeMap<u64, u64>) {
        self.0.lock().wanted.clone_from(indexes);
    }

    /// Notes that all needed changes have been read. The later ones stay held for the next restore point.
    pub(crate) fn complete(&self) {
        let Indexes { needed, wanted, .. } = &mut *self.0.lock();
        for (group, after) in std::mem::take(needed) {
            wanted.entry(group).or_insert(after);
        }
    }

    /// Renews the holds while some work runs.
    ///
    /// # Errors
    ///
    /// Those of the work, which is dropped if the nodes give up needed changes.
    pub(crate) async fn during<T>(
        self,
        client: Client,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        tokio::select! {
            biased;
            done = work => done,
            group = Box::pin(self.renew_until_given_up(&client)) => Err(BackupError::NoSpaceForChanges(group)),
        }
    }

    /// Returns a group whose needed changes the nodes have given up.
    async fn renew_until_given_up(&self, client: &Client) -> u64 {
        loop {
            tokio::time::sleep(HOLDS_RENEW_EVERY).await;
            for holds in self.all().chunks(HOLDS_PER_REQUEST) {
                match client.hold_history(holds.to_vec()).await {
                    Ok(held) => {
                        if let Some(lost) = held.given_up.iter().find(|at| self.needs(**at)) {
                            return lost.group;
                        }
                    }
                    Err(error) => tracing::debug!(%error, "cannot renew the holds of the backup"),
                }
            }
        }
    }

    fn all(&self) -> Vec<GroupIndex> {
        let indexes = self.0.lock();
        let all = indexes.needed.iter().chain(&indexes.wanted).chain(&indexes.expected);
        all.map(|(&group, &index)| GroupIndex { group, index }).collect()
    }

    fn needs(&self, hold: GroupIndex) -> bool {
        self.0.lock().needed.get(&hold.group) == Some(&hold.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_needs_no_changes_from_before_its_rows() {
        let holds = Holds::default();
        let [old, of_rows] = [5, 9].map(|index| GroupIndex { group: 1, index });
        holds.expect_rows(1, old.index);
        assert!(holds.all() == [old] && !holds.needs(old));
        holds.need(1, of_rows.index);
        assert!(holds.all() == [of_rows] && holds.needs(of_rows));
    }
}
