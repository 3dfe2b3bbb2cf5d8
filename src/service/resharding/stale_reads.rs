//! Stale reads between the seal of a parent and the activation of its children, when no group owns the slots.
//!
//! Why it exists: a node that is cut off at this step stays there, with all its keys. Promises: such a read shows the
//! rows of the seal, as a replica that lags would. Its age is unknown, since the children may take writes while the
//! parent still has a leader. Relies on: `catch_up_with_session`, so that no session returns from a child to a parent.

use std::time::Duration;

use tetrarch_model::rows::purged_from_parent_key;
use tetrarch_model::{GroupId, NamespaceId, OWNED_KEY, Slot, split_data_key};

use super::sealed_at;
use crate::local_groups::LocalGroups;
use crate::routing::forward::{ForwardError, GroupResponse, RowRead};
use crate::routing::local::{LocalExecution, read_rejection};

/// Returns the index of the seal of a parent to which this node still routes.
pub(crate) fn pending_seal(groups: &dyn LocalGroups, group: GroupId) -> Option<u64> {
    let is_routed = groups.catalog().borrow().as_ref()?.groups.contains_key(&group);
    sealed_at(groups, group).filter(|_| is_routed)
}

/// Returns whether a group is a committed child that has all rows of its parents at an index.
pub(crate) fn is_filled(groups: &dyn LocalGroups, group: GroupId, index: u64) -> bool {
    let catalog = groups.catalog().borrow().clone();
    let mut lineage = catalog.iter().flat_map(|it| &it.resharding.lineage);
    lineage.find_map(|past| past.children.get(&group)).is_some_and(|(_, filled)| *filled <= index)
}

impl LocalExecution<'_> {
    /// Like `check_ownership`, but also accepts a group that has the rows of a seal. Call it before and after a read.
    pub(crate) fn check_stale_rows(
        &self,
        namespace: NamespaceId,
        slot: Slot,
    ) -> Result<u64, ForwardError> {
        let refusal = match self.check_ownership(slot) {
            Err(refusal @ ForwardError::NotOwner { epoch }) if epoch <= self.epoch => refusal,
            checked => return checked,
        };
        let (groups, group) = (&*self.coordinator.groups, self.group);
        let get = |key: &[u8]| groups.get(group, key).map_err(read_rejection);
        let owned = get(OWNED_KEY)?;
        let has_rows = if owned.value.is_none() {
            is_filled(groups, group, owned.index)
        } else {
            pending_seal(groups, group).is_some()
                && get(&purged_from_parent_key(namespace))?.value.is_none()
        };
        if has_rows { Ok(owned.index) } else { Err(refusal) }
    }

    /// Returns a row for a stale read. Only keys are read without ownership: a missing lease would look expired.
    pub(crate) fn stale_row(
        &self,
        row_read: &RowRead,
        age: Option<Duration>,
    ) -> Result<GroupResponse, ForwardError> {
        let refusal = match self.row(row_read, age) {
            Err(refusal @ ForwardError::NotOwner { .. }) => refusal,
            read => return read,
        };
        let (namespace, _) = split_data_key(&row_read.key).ok_or(refusal)?;
        self.check_stale_rows(namespace, row_read.slot)?;
        let (row, expires_in_ms) = self.row_with_ttl(&row_read.key)?;
        self.check_stale_rows(namespace, row_read.slot)?;
        Ok(GroupResponse::Read { index: row.index, row: row.value, age: None, expires_in_ms })
    }
}
