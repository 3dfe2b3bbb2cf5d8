//! The session: the newest index of each group that this client has seen, and for eventual
//! namespaces the newest operation of each actor, from the server's `KV-Session` header.
//!
//! Promises: its requirements only grow, even when simultaneous responses arrive in any order: two
//! sessions are merged group by group. A session in an unknown format replaces the old one, which
//! is correct for one request after another.
//!
//! Relies on: the format of a session: base64 of a version byte, the indices of the groups
//! (postcard), since version 2 the vectors of eventual namespaces, and eight bytes of xxh3
//! (big-endian) over all of it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::Client;
use super::encoding::{from_base64, to_base64};
use tetrarch_runtime::limits::{SESSION_SPACES_MAX, SESSION_TEXT_BYTES_MAX};
use tetrarch_types::Vector;

/// The supported versions of the format: without eventual namespaces, and with them.
const VERSION: u8 = 1;
const VERSION_WITH_SPACES: u8 = 2;

/// The length up to which a session is always merged, which saves a copy for each request.
const LONG_BYTES: usize = 1024;

/// The indices of the groups and the vectors of eventual namespaces, of which the server keeps the
/// last ones.
type Seen = (BTreeMap<u64, u64>, Vec<(u64, Vector)>);

#[derive(Debug, Default)]
pub(super) struct Session {
    token: Mutex<Option<String>>,
}

impl Session {
    pub(super) fn get(&self) -> Option<String> {
        self.token.lock().clone()
    }

    /// Returns the session if it is so long that a response may omit actors of it.
    pub(super) fn get_if_long(&self) -> Option<String> {
        self.token.lock().as_ref().filter(|token| token.len() > LONG_BYTES).cloned()
    }

    /// Takes the session of the response to a request with `sent`. Unless the session has changed since, it is
    /// replaced: a merge would bring back the actors that the server has omitted.
    pub(super) fn take_reply(&self, sent: Option<&str>, seen: &str) {
        if let Some(sent) = sent
            && let Some(token) = self.token.lock().as_mut().filter(|token| token.as_str() == sent)
        {
            return seen.clone_into(token);
        }
        self.take(seen);
    }

    pub(super) fn clear(&self) {
        *self.token.lock() = None;
    }

    /// Merges the session of a response.
    pub(super) fn take(&self, seen: &str) {
        let mut token = self.token.lock();
        if token.as_deref() == Some(seen) {
            return;
        }
        let joined = token.as_deref().and_then(|known| join(known, seen));
        *token = Some(joined.unwrap_or_else(|| seen.to_owned()));
    }
}

impl Client {
    /// Begins a new session: later reads may be older than what the client has seen. A cluster refuses the
    /// old session after a recovery, and so does a namespace after its restore.
    pub fn reset_session(&self) {
        self.inner.session.clear();
    }
}

fn join(one: &str, other: &str) -> Option<String> {
    let (mut groups, mut spaces) = decode(one)?;
    let (more_groups, more_spaces) = decode(other)?;
    for (group, index) in more_groups {
        let newest = groups.entry(group).or_default();
        *newest = index.max(*newest);
    }
    for (space, seen) in more_spaces {
        let known = spaces.iter().position(|(known, _)| *known == space);
        let mut vector = known.map(|at| spaces.remove(at).1).unwrap_or_default();
        vector.join(&seen);
        if spaces.len() >= SESSION_SPACES_MAX {
            spaces.remove(0);
        }
        spaces.push((space, vector));
    }
    // The server would reject a longer session.
    let mut seen = (groups, spaces);
    loop {
        let token = encode(&seen)?;
        if token.len() <= SESSION_TEXT_BYTES_MAX || seen.1.is_empty() {
            return Some(token);
        }
        seen.1.remove(0);
    }
}

fn decode(token: &str) -> Option<Seen> {
    let bytes = from_base64(token)?;
    let (bytes, check) = bytes.split_last_chunk::<8>()?;
    let (version, seen) = bytes.split_first()?;
    match *version {
        _ if xxh3_64(bytes).to_be_bytes() != *check => None,
        VERSION => postcard::from_bytes(seen).ok().map(|groups| (groups, Vec::new())),
        VERSION_WITH_SPACES => postcard::from_bytes(seen).ok(),
        _ => None,
    }
}

fn encode(seen: &Seen) -> Option<String> {
    let (groups, spaces) = seen;
    let mut bytes = if spaces.is_empty() {
        postcard::serialize_with_flavor(groups, vec![VERSION]).ok()?
    } else {
        postcard::serialize_with_flavor(seen, vec![VERSION_WITH_SPACES]).ok()?
    };
    let check = xxh3_64(&bytes);
    bytes.extend(check.to_be_bytes());
    Some(to_base64(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_types::Actor;

    fn token(groups: &[(u64, u64)]) -> String {
        encode(&(groups.iter().copied().collect(), Vec::new())).unwrap()
    }

    #[test]
    fn vectors_of_eventual_namespaces_are_joined_too() {
        let of = |counter| {
            let actor = Actor { node: 1, short_incarnation: 2, run: 3 };
            let seen = vec![(4, Vector([(actor, counter)].into()))];
            encode(&([(1, counter)].into(), seen)).unwrap()
        };
        let session = Session::default();
        session.take(&token(&[(1, 9)]));
        session.take(&of(7));
        session.take(&of(5));
        let (groups, spaces) = decode(&session.get().unwrap()).unwrap();
        assert_eq!(groups, [(1, 9)].into());
        assert_eq!((spaces.len(), spaces[0].1.missing(&decode(&of(8)).unwrap().1[0].1)), (1, 1));
    }

    #[test]
    fn reply_replaces_only_the_session_that_was_sent() {
        let (session, sent) = (Session::default(), token(&[(1, 1)]));
        session.take(&sent);
        session.take_reply(Some(&sent), &token(&[(2, 2)]));
        session.take_reply(Some(&sent), &token(&[(3, 3)]));
        assert_eq!(session.get(), Some(token(&[(2, 2), (3, 3)])));
    }

    #[test]
    fn long_session_drops_its_oldest_vectors() {
        let of = |space| {
            let actor =
                |run| Actor { node: 1 << 40, short_incarnation: u32::MAX, run: u32::MAX - run };
            let all = Vector((0..200).map(|run| (actor(run), u64::MAX)).collect());
            encode(&([(1, 9)].into(), vec![(space, all)])).unwrap()
        };
        let session = Session::default();
        for space in 1..=5 {
            session.take(&of(space));
            assert!(session.get().unwrap().len() <= SESSION_TEXT_BYTES_MAX);
        }
        let (groups, spaces) = decode(&session.get().unwrap()).unwrap();
        assert_eq!((groups.len(), spaces.last().unwrap().0), (1, 5));
        assert!(spaces.iter().all(|(space, _)| *space != 1) && spaces.len() > 1);
    }

    #[test]
    fn sessions_of_simultaneous_requests_are_joined() {
        let session = Session::default();
        session.take(&token(&[(1, 5), (2, 9)]));
        session.take(&token(&[(1, 7), (2, 3), (4, 1)]));
        assert_eq!(session.get().unwrap(), token(&[(1, 7), (2, 9), (4, 1)]));
    }

    #[test]
    fn a_session_in_an_unknown_format_is_kept_unchanged() {
        let session = Session::default();
        session.take(&token(&[(1, 5)]));
        session.take("of-another-release");
        assert_eq!(session.get().unwrap(), "of-another-release");
        session.take(&token(&[(1, 6)]));
        assert_eq!(session.get().unwrap(), token(&[(1, 6)]));
    }
}
