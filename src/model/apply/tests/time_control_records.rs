//! Tests of the marks that give removals their times.

use super::*;
use crate::change_time::{CHANGE_TIME_CONTROL, time_of};
use crate::control_record::{CHANGE_TXN_CONTROL, TxnControlRecord, control_key};
use tetrarch_runtime::Recorded;

/// Returns the kind and the time of each recorded change.
fn times(effects: &[Effect]) -> Vec<(u8, Option<u64>)> {
    let of = |effect: &Effect| {
        let Recorded { before, change_kind: kind } = effect.history.as_ref()?;
        Some((*kind, time_of(*kind, &effect.key, before.as_deref(), effect.value.as_deref())))
    };
    effects.iter().filter_map(of).collect()
}

/// Applies writes as they are proposed today, or else as in format 3, whose removals have no time.
fn write(group: &mut Group, is_current: bool, ops: Vec<KeyOp>) -> Vec<Effect> {
    let command = request(Action::Many(spread(), ops));
    group.outcome(&if is_current { command } else { in_format(3, command) }).effects
}

#[test]
fn removals_get_a_time_mark_unless_they_are_of_format_3() {
    let (group, deleted) = (&mut Group::new(), (CHANGE_DELETE, None));
    let puts = vec![put("a", "1"), put("b", "1"), put("c", "1")];
    assert_eq!(times(&write(group, true, puts)), [(CHANGE_PUT, Some(7)); 3]);
    assert_eq!(times(&write(group, false, vec![delete("a")])), [deleted]);
    assert!(times(&write(group, true, vec![delete("a")])).is_empty());
    let both = write(group, true, vec![delete("b"), delete("c")]);
    assert_eq!(times(&both), [deleted, deleted, (CHANGE_TIME_CONTROL, Some(7))]);
}

#[test]
fn mark_of_a_transaction_needs_no_time_mark() {
    let group = &mut Group::new();
    group.key(&spread(), put("a", "1"));
    let mut effects = write(group, false, vec![delete("a")]);
    let before =
        Some(TxnControlRecord::Decided { at_ms: 5, parts: Vec::new(), open_from: 1 }.encode());
    let history = Some(Recorded { before, change_kind: CHANGE_TXN_CONTROL });
    effects.push(Effect { key: control_key(spread().id), value: None, history });
    mark_removals(&mut effects, 9);
    assert_eq!(times(&effects), [(CHANGE_DELETE, None), (CHANGE_TXN_CONTROL, Some(5))]);
}

#[test]
fn expiry_has_one_time_mark_for_each_namespace() {
    let mut group = Group::new();
    for id in [NamespaceId(1), NamespaceId(3)] {
        group.key(&NamespaceSpec { id, ..spread() }, put_on("a", "1", KeyExpiry::Ttl(900)));
    }
    let expired_leases = group.leases.values().map(|it| (it.id, it.renewed)).collect();
    let work = Maintenance { expired_leases, ..Maintenance::default() };
    let effects = group.outcome(&Command::for_maintenance(work, 99)).effects;
    let (expired, mark) = ((CHANGE_EXPIRE, None), (CHANGE_TIME_CONTROL, Some(99)));
    assert_eq!(times(&effects), [expired, expired, mark, mark]);
}

#[test]
fn timed_maintenance_keeps_its_bytes() {
    let command = Command::TimedMaintenance(Maintenance::default(), 99);
    assert_eq!(command.encode().as_ref(), [1, 12, 0, 0, 0, 0, 99]);
    assert!(command.frees_space());
}
