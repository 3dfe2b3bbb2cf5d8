//! The origin of a session: the cluster in which it began, and the epoch of the last restore before that.
//!
//! Why it exists: the positions of a session mean nothing in another cluster, and a namespace that was
//! restored may lack what an earlier session has seen.
//!
//! The origin is stored as the position of a group that cannot exist. So clients accept it,
//! keep it and merge it like any other position:
//!
//! ```text
//! group: 1 | the low 34 bits of the cluster's id
//! index: the number of recoveries << 40 | the low 32 bits of the epoch, inverted
//! ```
//!
//! Promises: a merged session has the origins of all clusters of its parts, and for each the earliest
//! epoch. A session without an origin, as release 0.2.0 makes it, counts as begun with its cluster.

use tetrarch_model::GroupId;
use tetrarch_model::recovery::first_index_after;
use tetrarch_placement::Catalog;

use super::{Session, SessionError};

/// The lowest group that stands for a cluster.
const FIRST_CLUSTER: u64 = 1 << 34;

/// The bits of an epoch that change within one cluster.
const EPOCH_MASK: u64 = 0xffff_ffff;

/// The origin of the sessions that begin at one catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionOrigin {
    pub(super) group: GroupId,
    pub(super) index: u64,
}

impl SessionOrigin {
    /// Most characters that an origin adds to the text of a session.
    pub const TEXT_BYTES_MAX: usize = 20;

    /// Returns the origin of a session that begins at this catalog.
    pub fn of(catalog: &Catalog) -> Self {
        let restores = catalog.floors.values().map(|floor| floor.epoch);
        Self::at(catalog, restores.fold(catalog.epoch & !EPOCH_MASK, u64::max))
    }

    const fn at(catalog: &Catalog, epoch: u64) -> Self {
        Self {
            group: GroupId(FIRST_CLUSTER | (catalog.cluster.0 % FIRST_CLUSTER)),
            index: first_index_after(catalog.recoveries()) | (!epoch & EPOCH_MASK),
        }
    }
}

impl Session {
    /// Returns the origin of a session that continues this one, at a node where new ones get `now`.
    pub fn origin(&self, now: SessionOrigin) -> SessionOrigin {
        match self.groups.get(&now.group) {
            Some(&index) => SessionOrigin { index, ..now },
            None if self.is_empty() => now,
            None => SessionOrigin { index: now.index | EPOCH_MASK, ..now },
        }
    }

    /// Returns the highest id of a group that the session has seen.
    pub(crate) fn newest_group(&self) -> Option<GroupId> {
        self.groups.range(..GroupId(FIRST_CLUSTER)).next_back().map(|(group, _)| *group)
    }

    /// Returns whether the session has a position in a group.
    pub(crate) fn has_seen(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Records the origin.
    pub fn note_origin(&mut self, origin: SessionOrigin) {
        self.note(origin.group, origin.index);
    }

    /// Checks that the cluster has all that the session has seen. `namespace` is that of the request.
    ///
    /// # Errors
    ///
    /// When the session is from another cluster, from before a recovery, or from before the restore of the
    /// namespace.
    pub fn check(&self, catalog: &Catalog, namespace: &str) -> Result<(), SessionError> {
        if self.is_empty() {
            return Ok(());
        }
        self.check_recoveries(catalog.recoveries())?;
        let now = SessionOrigin::at(catalog, catalog.epoch);
        if self.groups.range(GroupId(FIRST_CLUSTER)..).any(|(group, _)| *group != now.group) {
            let why = "it is from another cluster, or from before the cluster was recovered or \
                       restored: begin a new session, without this header";
            return Err(SessionError { why });
        }
        let began = (catalog.epoch & !EPOCH_MASK) | (!self.origin(now).index & EPOCH_MASK);
        let floor = catalog.namespace(namespace).and_then(|entry| catalog.floors.get(&entry.id));
        if floor.is_some_and(|floor| began < floor.epoch) {
            let why = "it is from before the namespace was restored, and what it has seen may be \
                       lost: begin a new session, without this header";
            return Err(SessionError { why });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::recovery::{RECOVERIES_MAX, recoveries_before};
    use tetrarch_model::{ClusterId, NamespaceId};

    fn catalog(cluster: u64, recoveries: u64) -> Catalog {
        let epoch = (recoveries << 32) + 7;
        Catalog { cluster: ClusterId(cluster), epoch, ..Catalog::unfounded() }
    }

    fn begun(catalog: &Catalog, index: u64) -> Session {
        let text = Session::text_of(GroupId(1), index, SessionOrigin::of(catalog));
        Session::parse(str::from_utf8(&text).unwrap()).unwrap()
    }

    #[test]
    fn sessions_go_on_after_an_index_has_passed_2_to_the_40() {
        for recoveries in [0, 2] {
            let (catalog, index) = (catalog(1, recoveries), first_index_after(recoveries + 3) + 9);
            begun(&catalog, index).check(&catalog, "").unwrap();
            Session::from_iter([(GroupId(1), index)]).check(&catalog, "").unwrap();
        }
    }

    #[test]
    fn a_session_with_a_part_of_another_cluster_is_refused() {
        let (old, new) = (catalog(u64::MAX, 0), catalog(2, 0));
        let mut session = begun(&old, 5);
        assert!(session.check(&new, "").is_err());
        session.merge(&begun(&new, 9));
        assert!(session.check(&new, "").is_err());
        assert!(begun(&old, first_index_after(1) + 9).check(&catalog(3, 1), "").is_err());
    }

    #[test]
    fn origin_is_a_valid_position_and_links_have_capacity_for_it() {
        for recoveries in [0, 1, RECOVERIES_MAX] {
            let origin = SessionOrigin::of(&catalog(u64::MAX, recoveries));
            // This is all that a client asks of a position.
            assert_eq!(recoveries_before(origin.index), recoveries);
            let mut session = Session::default();
            session.note_vector(NamespaceId(1), &tetrarch_model::eventual::Vector::default());
            let before = session.to_string().len();
            session.note_origin(origin);
            assert!(session.to_string().len() <= before + SessionOrigin::TEXT_BYTES_MAX);
        }
    }
}
