//! Decides which namespaces a backup has, if they change while it is made.
//!
//! Promises: a backup has no namespace of which it has read only a part. A name that exists at its
//! beginning and at its end is in the backup, or the backup fails, or the user is told.

use tetrarch_wire::NamespaceView;

use crate::error::BackupError;
use crate::manifest::is_recorded;

/// Returns the namespaces of a moment whose keys the backup has. `first` are those at its beginning.
pub(super) fn of_moment(
    first: &[NamespaceView],
    moment: &[NamespaceView],
) -> Result<Vec<NamespaceView>, BackupError> {
    // A switch or a restore may have filled a new namespace without history after some groups were read.
    let is_whole =
        |one: &NamespaceView| is_recorded(one) || first.iter().any(|old| old.id == one.id);
    let (whole, partial): (Vec<_>, Vec<_>) = moment.iter().cloned().partition(is_whole);
    check_modes(first, &partial)?;
    Ok(whole)
}

/// Fails if a namespace has another mode in the later list.
pub(super) fn check_modes(
    earlier: &[NamespaceView],
    later: &[NamespaceView],
) -> Result<(), BackupError> {
    let is_switched =
        |old: &&NamespaceView| later.iter().any(|new| new.name == old.name && new.mode != old.mode);
    earlier
        .iter()
        .find(is_switched)
        .map_or(Ok(()), |old| Err(BackupError::Switched(old.name.clone())))
}

/// Returns the names that exist at the beginning and at the end of a backup, and are not in it.
pub(super) fn left_out<'a>(
    first: &'a [NamespaceView],
    last: &[NamespaceView],
    stored: &[NamespaceView],
) -> Vec<&'a str> {
    let has = |all: &[NamespaceView], name: &str| all.iter().any(|one| one.name == name);
    let names = first.iter().map(|old| old.name.as_str());
    names.filter(|name| has(last, name) && !has(stored, name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(name: &str, id: u64, mode: &str, history: &str) -> NamespaceView {
        let mut view = NamespaceView::default();
        name.clone_into(&mut view.name);
        view.id = id;
        mode.clone_into(&mut view.mode);
        history.clone_into(&mut view.history);
        view
    }

    #[test]
    fn a_switch_to_a_namespace_without_history_fails_the_backup() {
        let first = [view("carts", 2, "eventual", "0s")];
        let failed = of_moment(&first, &[view("carts", 3, "linearizable", "0s")]);
        assert!(matches!(failed, Err(BackupError::Switched(name)) if name == "carts"));
        let recorded = [view("carts", 3, "linearizable", "5m")];
        assert_eq!(of_moment(&first, &recorded).unwrap(), recorded);
    }

    #[test]
    fn a_replaced_namespace_is_named_and_a_new_or_deleted_one_is_not() {
        let plain = |name, id| view(name, id, "linearizable", "0s");
        let first = [plain("same", 1), plain("replaced", 2), plain("deleted", 3)];
        let last = [plain("same", 1), plain("replaced", 4), plain("new", 5)];
        let stored = of_moment(&first, &last).unwrap();
        assert_eq!(stored, [plain("same", 1)]);
        assert_eq!(left_out(&first, &last, &stored), ["replaced"]);
    }
}
