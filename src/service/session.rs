//! The positions that a client has seen: an index for each group, and for each eventual namespace
//! that it has used a version vector.
//!
//! Why it exists: every group has an order of its own, so one number cannot mean "not older than
//! what I have seen". Promises: a session parses to what was printed, and any other text fails its
//! checksum. Merging only ever raises the requirements, with one exception: of more eventual
//! namespaces than [`SESSION_SPACES_MAX`], or than fit into the longest text, the least recently
//! used are dropped. Does not promise secrecy: a client that forges a session harms only itself.
//! The text is a [`sealed_text`].

mod origin;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use tetrarch_model::eventual::Vector;
use tetrarch_model::recovery::first_index_after;
use tetrarch_model::{GroupId, NamespaceId, sealed_text};
use tetrarch_runtime::limits::{GROUPS_MAX, SESSION_SPACES_MAX, SESSION_TEXT_BYTES_MAX};
use tetrarch_runtime::transient;

pub use origin::SessionOrigin;

/// The version of the text without eventual namespaces, and with them.
const VERSION: u8 = 1;
const VERSION_WITH_VECTORS: u8 = 2;

/// The positions that a client has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session {
    groups: BTreeMap<GroupId, u64>,
    /// The vectors of eventual namespaces, the most recently used one last.
    vectors: Vec<(NamespaceId, Vector)>,
}

/// The text is not a session, or not one of this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session cannot be used: {why}")]
pub struct SessionError {
    why: &'static str,
}

impl Session {
    /// Parses the text of a session; the empty text is the empty session.
    ///
    /// # Errors
    ///
    /// When the text is not what [`Session`]'s `Display` writes.
    pub fn parse(text: &str) -> Result<Self, SessionError> {
        let wrong = |why| SessionError { why };
        if text.is_empty() {
            return Ok(Self::default());
        }
        let (version, content) =
            sealed_text::decode(text, SESSION_TEXT_BYTES_MAX).map_err(wrong)?;
        let unread = |_error| wrong("its content cannot be read");
        let (groups, vectors): (BTreeMap<GroupId, u64>, Vec<(NamespaceId, Vector)>) = match version
        {
            VERSION => (postcard::from_bytes(&content).map_err(unread)?, Vec::new()),
            VERSION_WITH_VECTORS => postcard::from_bytes(&content).map_err(unread)?,
            _ => return Err(wrong("its version is not supported")),
        };
        // One position is the origin.
        if u64::try_from(groups.len()).is_ok_and(|groups| groups > GROUPS_MAX + 1) {
            return Err(wrong("it has more groups than there can be"));
        }
        if vectors.len() > SESSION_SPACES_MAX {
            return Err(wrong("it has more eventual namespaces than allowed"));
        }
        Ok(Self { groups, vectors })
    }

    /// Checks that the session is not from before one of the cluster's recoveries: what it has seen may
    /// be lost. A higher index tells nothing, since a busy group grows into it.
    fn check_recoveries(&self, recoveries: u64) -> Result<(), SessionError> {
        // A replica without any entry has index 0.
        let mut positions = self.groups.values().filter(|index| **index > 0);
        let is_older = positions.any(|index| *index < first_index_after(recoveries));
        let is_unmarked = !self.vectors.is_empty() && !self.groups.contains_key(&GroupId::SYSTEM);
        if is_older || (recoveries > 0 && is_unmarked) {
            let why = "it is from before the cluster was recovered, and what it has seen may be lost: \
                       begin a new session, without this header";
            return Err(SessionError { why });
        }
        Ok(())
    }

    /// Marks a session with vectors of eventual namespaces, which do not show by themselves how often
    /// the cluster was recovered.
    pub fn note_recoveries(&mut self, recoveries: u64) {
        if recoveries > 0 {
            self.note(GroupId::SYSTEM, first_index_after(recoveries));
        }
    }

    /// Returns the text of the session with this position only: that of a client that sent none.
    pub fn text_of(group: GroupId, index: u64, origin: SessionOrigin) -> Bytes {
        let positions = [(group, index), (origin.group, origin.index)];
        transient::written(0, |mut bytes| {
            bytes.push(VERSION);
            // A map is written as the sequence of its entries.
            sealed(bytes, &positions[..]).into_bytes()
        })
    }

    /// Records that the client has seen this group at this index.
    pub fn note(&mut self, group: GroupId, index: u64) {
        let seen = self.groups.entry(group).or_default();
        *seen = (*seen).max(index);
    }

    /// Records that the client has seen this vector of an eventual namespace.
    pub fn note_vector(&mut self, namespace: NamespaceId, seen: &Vector) {
        let known = self.vectors.iter().position(|(known, _)| *known == namespace);
        let mut vector = known.map(|at| self.vectors.remove(at).1).unwrap_or_default();
        vector.join(seen);
        if self.vectors.len() >= SESSION_SPACES_MAX {
            self.vectors.remove(0);
        }
        self.vectors.push((namespace, vector));
    }

    /// Removes the actors of a namespace of which the session requires no more than `known`.
    pub fn omit(&mut self, namespace: NamespaceId, known: &Vector) {
        if let Some((_, vector)) = self.vectors.iter_mut().find(|(id, _)| *id == namespace)
            // An old copy of a directory would satisfy an empty vector.
            && !known.includes(vector)
        {
            vector.0.retain(|actor, counter| *counter > known.of(*actor));
        }
    }

    /// Returns the vector that a read of this eventual namespace must reflect at least.
    pub fn vector_of(&self, namespace: NamespaceId) -> Option<&Vector> {
        self.vectors.iter().find(|(known, _)| *known == namespace).map(|(_, vector)| vector)
    }

    /// Adds the positions of another session.
    pub fn merge(&mut self, other: &Self) {
        for (&group, &index) in &other.groups {
            self.note(group, index);
        }
        for (namespace, vector) in &other.vectors {
            self.note_vector(*namespace, vector);
        }
    }

    /// Returns the index that a read of this group must reflect at least; 0 when there is none.
    pub fn of(&self, group: GroupId) -> u64 {
        self.groups.get(&group).copied().unwrap_or(0)
    }

    /// Returns whether the session has no positions.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.vectors.is_empty()
    }
}

impl FromIterator<(GroupId, u64)> for Session {
    fn from_iter<T: IntoIterator<Item = (GroupId, u64)>>(seen: T) -> Self {
        let mut session = Self::default();
        for (group, index) in seen {
            session.note(group, index);
        }
        session
    }
}

/// Returns the beginning of an encoded session, with room for the usual positions.
fn with_version(version: u8) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.push(version);
    bytes
}

/// Returns the text of a session whose encoding is `content` after the bytes of `header`.
fn sealed(header: Vec<u8>, content: &(impl serde::Serialize + ?Sized)) -> String {
    let written = postcard::serialize_with_flavor(content, header);
    sealed_text::encode(written.expect("numbers are written into memory, which does not fail"))
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return Ok(());
        }
        let text = |vectors: &[(NamespaceId, Vector)]| match vectors.is_empty() {
            true => sealed(with_version(VERSION), &self.groups),
            false => sealed(with_version(VERSION_WITH_VECTORS), &(&self.groups, vectors)),
        };
        let mut vectors = &self.vectors[..];
        let mut written = text(vectors);
        while written.len() > SESSION_TEXT_BYTES_MAX
            && let Some((_oldest, rest)) = vectors.split_first()
        {
            vectors = rest;
            written = text(vectors);
        }
        f.write_str(&written)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use tetrarch_model::eventual::Actor;

    proptest! {
        #[test]
        fn a_session_reads_back_as_printed(seen: BTreeMap<u64, u64>) {
            let session: Session = seen.into_iter().map(|(g, i)| (GroupId(g), i)).collect();
            prop_assert_eq!(Session::parse(&session.to_string()), Ok(session));
        }

        #[test]
        fn any_text_is_a_session_or_an_error(text: String) {
            drop(Session::parse(&text));
        }
    }

    fn vector(counters: &[u64]) -> Vector {
        let actor = |node| Actor { node, short_incarnation: 7, run: 1 };
        Vector((1..).zip(counters).map(|(node, counter)| (actor(node), *counter)).collect())
    }

    #[test]
    fn eventual_vectors_round_trip_and_only_grow() {
        let mut session: Session = [(GroupId(1), 5)].into_iter().collect();
        session.note_vector(NamespaceId(4), &vector(&[3, 9]));
        session.note_vector(NamespaceId(4), &vector(&[5, 2]));
        let mut read = Session::parse(&session.to_string()).unwrap();
        assert_eq!(read, session);
        assert_eq!(read.vector_of(NamespaceId(4)), Some(&vector(&[5, 9])));
        assert_eq!((read.vector_of(NamespaceId(5)), read.of(GroupId(1))), (None, 5));
        for namespace in 100.. {
            if read.vector_of(NamespaceId(4)).is_none() {
                assert_eq!(namespace, 100 + SESSION_SPACES_MAX as u64);
                break;
            }
            read.note_vector(NamespaceId(namespace), &vector(&[1]));
        }
        assert_eq!(Session::parse(&read.to_string()), Ok(read));
    }

    #[test]
    fn only_covered_actors_are_omitted() {
        let mut session = Session::default();
        session.note_vector(NamespaceId(4), &vector(&[3, 9]));
        session.omit(NamespaceId(5), &vector(&[9, 9]));
        session.omit(NamespaceId(4), &vector(&[9, 9]));
        session.omit(NamespaceId(4), &vector(&[2, 9]));
        assert_eq!(session.vector_of(NamespaceId(4)), Some(&vector(&[3])));
    }

    #[test]
    fn overlong_session_drops_its_oldest_vectors() {
        let actor = |run| Actor { node: 1 << 40, short_incarnation: u32::MAX, run };
        let many = Vector((0..500).map(|run| (actor(u32::MAX - run), u64::MAX)).collect());
        let mut session = Session::default();
        for namespace in 1..=4 {
            session.note_vector(NamespaceId(namespace), &many);
        }
        let text = session.to_string();
        let read = Session::parse(&text).unwrap();
        assert!(text.len() > SESSION_TEXT_BYTES_MAX / 2, "no more goes than must");
        assert_eq!(read.vector_of(NamespaceId(1)), None);
        assert_eq!(read.vector_of(NamespaceId(4)), Some(&many));
    }

    #[test]
    fn a_changed_character_is_detected() {
        let mut session = Session::default();
        session.note(GroupId(3), 900);
        let text = session.to_string();
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(bytes).unwrap();
            assert!(Session::parse(&changed).is_err(), "{changed} passes for {text}");
        }
    }

    #[test]
    fn text_of_matches_a_session_of_one_position() {
        let origin = SessionOrigin::of(&tetrarch_placement::Catalog::unfounded());
        for (group, index) in [(GroupId(1), 0), (GroupId(3), 900), (GroupId(GROUPS_MAX), u64::MAX)]
        {
            let mut session: Session = [(group, index)].into_iter().collect();
            session.note_origin(origin);
            assert_eq!(Session::text_of(group, index, origin), session.to_string());
        }
    }

    #[test]
    fn a_session_from_before_a_recovery_is_refused() {
        let at = |index| Session::from_iter([(GroupId(1), index)]);
        let mut eventual = Session::default();
        eventual.note_vector(NamespaceId(4), &vector(&[3]));
        for session in [Session::default(), at(0), at(900), eventual.clone()] {
            session.check_recoveries(0).unwrap();
        }
        for session in [at(900), eventual.clone(), at(first_index_after(1) - 1)] {
            let refused = session.check_recoveries(1).unwrap_err().to_string();
            assert!(refused.contains("before the cluster was recovered"), "{refused}");
        }
        eventual.note_recoveries(1);
        for session in [Session::default(), at(first_index_after(1) + 9), eventual] {
            session.check_recoveries(1).unwrap();
            assert!(session.is_empty() || session.check_recoveries(2).is_err());
        }
    }

    #[test]
    fn merging_never_lowers_a_position() {
        let mut session: Session = [(GroupId(1), 5), (GroupId(2), 9)].into_iter().collect();
        session.merge(&[(GroupId(1), 7), (GroupId(2), 3)].into_iter().collect());
        session.note(GroupId(3), 0);
        assert_eq!([1, 2, 3, 4].map(|g| session.of(GroupId(g))), [7, 9, 0, 0]);
    }

    #[test]
    fn a_far_too_long_text_is_refused_unread() {
        let text = "A".repeat(SESSION_TEXT_BYTES_MAX + 1);
        assert!(Session::parse(&text).unwrap_err().to_string().contains("too long"));
    }
}
