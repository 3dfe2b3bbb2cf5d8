//! Limits the work of all patches in one log entry.
//!
//! While a state machine applies one entry it answers no other request, at every replica. A
//! thousand operations that each shift an array of some 100,000 items, or that copy, compare or
//! search a large part of a document, would take seconds.
//!
//! Promises: the total work is bounded if the caller spends the cost of each operation before doing
//! it. The budget counts work and never measures time, so that all replicas get the same result.

use crate::json::Json;
use crate::limits::{PATCH_COPY_BYTES, PATCH_WORK_MAX};
use crate::rejection::{PatchError, WriteRejection};

/// The work that is left: bytes read or compared, array items and members passed or shifted.
#[derive(Debug)]
pub(crate) struct Budget {
    left: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { left: PATCH_WORK_MAX }
    }
}

impl Budget {
    /// Spends a cost, or rejects the patch if too little is left.
    pub(super) fn spend(&mut self, cost: usize) -> Result<(), WriteRejection> {
        let Some(remaining) = self.left.checked_sub(cost) else { return Err(self.too_much()) };
        self.left = remaining;
        Ok(())
    }

    /// Spends the cost of copying plain bytes.
    pub(super) fn spend_copying(&mut self, bytes: usize) -> Result<(), WriteRejection> {
        self.spend(bytes / PATCH_COPY_BYTES)
    }

    /// Spends the cost of traversing a value; stops the traversal when the budget is used up.
    pub(super) fn spend_on(&mut self, value: &Json) -> Result<(), WriteRejection> {
        if value.takes(&mut self.left) { Ok(()) } else { Err(self.too_much()) }
    }

    /// Returns the position of a member, and spends the cost of the search.
    pub(super) fn position_of(
        &mut self,
        members: &[(String, Json)],
        name: &str,
    ) -> Result<Option<usize>, WriteRejection> {
        let mut cost = 0;
        let position = members.iter().position(|(known, _)| {
            cost += 1 + known.len() / PATCH_COPY_BYTES;
            known == name
        });
        self.spend(cost)?;
        Ok(position)
    }

    /// Uses up the budget, so that a smaller patch after this one is rejected without being tried.
    fn too_much(&mut self) -> WriteRejection {
        self.left = 0;
        let reason = "too much work: patch smaller values, with fewer steps, or fewer at once";
        WriteRejection::Patch { fault: PatchError::Invalid, reason: reason.to_owned() }
    }
}
