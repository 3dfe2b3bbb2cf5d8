//! Translates a run in which groups were split or merged into one with the founding groups.
//!
//! Why it works: the log of a child begins above those of its parents, so the groups that have a slot
//! one after the other form one log. Promises: ETags and indexes stay as they are, and a position in
//! another founding group stays wrong.

use serde_json::Value as Json;

use crate::history::History;
use crate::nemesis::RESHARD;
use crate::workload::whole_api::call::{Op, Recorded, code};
use crate::workload::whole_api::malformed;

/// Returns whether the nemesis has tried to change the groups. An order may take effect although the
/// fault is not `installed`.
pub(super) fn was_ordered(history: &History) -> bool {
    history.nemesis().any(|event| event.f.strip_prefix("start-") == Some(RESHARD))
}

/// Replaces the group in a response by one that stands for all groups of its slot.
pub(super) fn translate(Recorded { call, answer, .. }: &mut Recorded<'_>) {
    call.space.is_resharded = true;
    let is_child = |group: u64| group > call.space.founding_groups;
    // Merges may have left one group.
    if matches!(&call.op, Op::Malformed(name) if name == malformed::SEVERAL_GROUPS)
        && answer.as_ref().is_none_or(|answer| {
            code(&answer.seen) != "cross_group"
                && answer.position.is_none_or(|(group, _)| is_child(group))
        })
    {
        call.op = Op::Txn(malformed::several_groups());
    }
    let Some(answer) = answer else { return };
    let Some((group, index)) = answer.position else { return };
    if call.op.is_far() {
        // Each such lease counts as a group of its own, with the id of the lease.
        let granted = || answer.seen.pointer("/body/id").and_then(Json::as_str);
        let id = call.op.lease().map(|lease| lease.id.as_str()).or_else(granted);
        let own = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        answer.position = own.map(|own| (own, index));
    } else if is_child(group) {
        answer.position = Some((call.space.group, index));
        if let Some(named) = answer.seen.pointer_mut("/body/group").filter(|it| **it == group) {
            *named = call.space.group.into();
        }
    }
}
