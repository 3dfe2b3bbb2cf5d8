//! The choice of an endpoint: the configured endpoints in turn, and the known leaders of the
//! groups.
//!
//! Why it exists: any node answers any request, but a request to the leader saves a hop. The table
//! of slots and leaders is read once from `/v1/cluster`, corrected by the hints in responses, and
//! read again when a response shows that it is out of date.
//!
//! Promises: a wrong hint costs a hop, never a wrong answer. An unreachable address is skipped for
//! a moment, unless there is no other. An address that only the nodes have named is used only after
//! a check: behind a tunnel or a container it can lead nowhere, or to another cluster.

mod homes;
mod members;
mod namespaces;
mod nearness;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::call::Target;
use super::endpoint::{PLAIN, TLS, is_loopback};
use crate::limits;
use tetrarch_runtime::Instant;
use tetrarch_types::NamespaceId;
use tetrarch_wire::ClusterStatus;

pub(super) use homes::HomeNumber;
pub(super) use namespaces::NamespaceSlots;

/// The id of the namespace `default`, the only one whose slots a client can compute by itself.
pub(super) const DEFAULT_NAMESPACE: NamespaceId = NamespaceId(1);

#[derive(Debug)]
pub(super) struct EndpointSelector {
    endpoints: Vec<String>,
    /// Whether a token may go without TLS only to loopback: the client has one, and no endpoint beyond loopback.
    is_plain_loopback_only: AtomicBool,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// First slot, last slot, group; by first slot.
    ranges: Vec<(u16, u16, u64)>,
    leaders: HashMap<u64, String>,
    nearness: nearness::Nearness,
    namespaces: HashMap<String, namespaces::Namespace>,
    /// The groups of the homes whose leases the client has used.
    lease_groups: HashMap<HomeNumber, u64>,
    /// Whether the cluster moves leaders to the zone of the nodes that receive the writes.
    follows_writers: bool,
    /// For each unreachable address, the time before which it gets no request.
    backing_off: HashMap<String, Instant>,
    /// For each endpoint that sent `Retry-After`, the time before which it gets no request.
    retry_after: HashMap<String, Instant>,
    turn: usize,
    refreshed_at: Option<Instant>,
    outdated: bool,
    /// Whether a call for a key was made: a program that makes only one needs no table.
    had_key_call: bool,
    /// The id of the cluster that the endpoints belong to.
    cluster: Option<String>,
    /// The checks of addresses that are not configured endpoints.
    checks: HashMap<String, Check>,
    /// The URLs of the members that are not configured endpoints.
    members: Vec<String>,
    /// The newest epoch of a list of members.
    members_epoch: u64,
    /// The addresses that could not serve their last request.
    failed: HashSet<String>,
    /// For such addresses, the groups of the homes that they could not serve.
    failed_homes: HashMap<String, HashSet<u64>>,
}

/// The result of checking that an address leads to a node of the same cluster.
#[derive(Clone, Copy, Debug)]
enum Check {
    Running,
    Passed,
    /// It did not at this moment.
    Failed(Instant),
}

/// Whether an address that a node has named may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advertised {
    /// Requests may go there.
    Usable,
    /// The caller must check it; meanwhile requests go to the endpoints.
    Unchecked,
    /// It leads nowhere, or a check is under way.
    Unusable,
}

impl Known {
    fn group(&self, ns: &str, key: &[u8]) -> Option<u64> {
        let slot = self.slot(ns, key)?;
        let after = self.ranges.partition_point(|(first, _, _)| *first <= slot);
        let (_, last, group) = self.ranges.get(after.checked_sub(1)?)?;
        (slot <= *last).then_some(*group)
    }

    fn group_of(&self, target: Target<'_>) -> Option<u64> {
        if let Some(group) = self.home_group(target) {
            return Some(group);
        }
        let (ns, key) = target.key()?;
        self.group(ns, key)
    }

    fn is_unavailable(&self, endpoint: &str, now: Instant) -> bool {
        self.available_at(endpoint).is_some_and(|until| until > now)
    }

    fn available_at(&self, endpoint: &str) -> Option<Instant> {
        self.retry_after.get(endpoint).copied().max(self.backing_off.get(endpoint).copied())
    }
}

impl EndpointSelector {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        let known = Mutex::new(Known { outdated: true, ..Known::default() });
        Self { endpoints, is_plain_loopback_only: AtomicBool::new(false), known }
    }

    /// Records that the client sends a token. Endpoints on loopback, such as a tunnel, do not permit plain HTTP on the
    /// network, so the client forgets such addresses.
    pub(super) fn protect_tokens(&self) {
        if !self.endpoints.iter().all(|endpoint| is_loopback(endpoint)) {
            return;
        }
        self.is_plain_loopback_only.store(true, Ordering::Relaxed);
        let is_safe = |url: &String| url.starts_with(TLS) || is_loopback(url);
        let mut known = self.known.lock();
        known.leaders.retain(|_, url| is_safe(url));
        known.members.retain(is_safe);
    }

    /// The URL of an address that a node has named. A client that uses TLS anywhere uses it for all
    /// such addresses.
    pub(super) fn url(&self, address: &str) -> String {
        let uses_tls = self.endpoints.iter().any(|endpoint| endpoint.starts_with(TLS))
            || (self.is_plain_loopback_only.load(Ordering::Relaxed) && !is_loopback(address));
        format!("{}{address}", if uses_tls { TLS } else { PLAIN })
    }

    /// The leader of the target's group, if it is known and available. While leaders follow the
    /// writers it must be an endpoint: the cluster takes the zone of the asked node for the client's.
    /// A read gets none if another replica is nearer.
    pub(super) fn leader_for(
        &self,
        target: Target<'_>,
        is_read: bool,
        now: Instant,
    ) -> Option<String> {
        let known = self.known.lock();
        let group = known.group_of(target)?;
        let leader = known.leaders.get(&group)?;
        if is_read && known.nearness.is_far(group, leader) {
            return None;
        }
        let is_near = !known.follows_writers || self.endpoints.contains(leader);
        (is_near && !known.is_unavailable(leader, now)).then(|| leader.clone())
    }

    /// The next available endpoint in turn, except the one to avoid. When there is none, the
    /// endpoint that is available first. Members take the place of endpoints that have all failed.
    /// An urgent call prefers an endpoint that has sent `Retry-After` to one that does not respond.
    pub(super) fn next_endpoint(
        &self,
        now: Instant,
        avoid: Option<&str>,
        is_urgent: bool,
    ) -> String {
        let mut known = self.known.lock();
        let turn = known.turn;
        known.turn = turn.wrapping_add(1);
        let substitutes = self.substitutes(&known);
        let endpoints = substitutes.as_ref().unwrap_or(&self.endpoints);
        let count = endpoints.len();
        let in_turn = || endpoints.iter().cycle().skip(turn % count).take(count);
        let free = || in_turn().filter(|endpoint| !known.is_unavailable(endpoint, now));
        let responds = |endpoint: &str| {
            avoid != Some(endpoint)
                && known.backing_off.get(endpoint).is_none_or(|until| *until <= now)
        };
        free()
            .find(|endpoint| avoid != Some(endpoint.as_str()))
            .or_else(|| in_turn().find(|endpoint| is_urgent && responds(endpoint)))
            .or_else(|| free().next())
            .or_else(|| in_turn().min_by_key(|endpoint| known.available_at(endpoint)))
            .cloned()
            .expect("a client has at least one endpoint")
    }

    /// Records that an endpoint gets no request before `until`, as its `Retry-After` requires.
    pub(super) fn set_retry_after(&self, endpoint: &str, until: Instant) {
        self.known.lock().retry_after.insert(endpoint.to_owned(), until);
    }

    /// Whether an address is neither skipped after a failure nor waiting for its `Retry-After`.
    pub(super) fn is_available(&self, endpoint: &str, now: Instant) -> bool {
        !self.known.lock().is_unavailable(endpoint, now)
    }

    /// The shortest remaining `Retry-After` of the endpoints; zero when one of them has none.
    pub(super) fn shortest_wait(&self, now: Instant) -> Duration {
        let mut known = self.known.lock();
        known.retry_after.retain(|_, until| *until > now);
        let substitutes = self.substitutes(&known);
        let endpoints = substitutes.as_ref().unwrap_or(&self.endpoints);
        let waits = endpoints.iter().map(|endpoint| known.retry_after.get(endpoint));
        let waits = waits.map(|until| until.map_or(Duration::ZERO, |until| until.since(now)));
        waits.min().unwrap_or_default()
    }

    /// Skips an address for a moment.
    pub(super) fn back_off(&self, endpoint: &str, now: Instant) {
        let mut known = self.known.lock();
        let until = now + Duration::from_millis(limits::ENDPOINT_REST_MS);
        known.backing_off.insert(endpoint.to_owned(), until);
        known.leaders.retain(|_, leader| leader != endpoint);
        known.backing_off.retain(|_, until| *until > now);
        known.checks.remove(endpoint);
    }

    /// Whether an address that a node has named may be used. Returns `Unchecked` to one caller at a
    /// time, which then checks it.
    pub(super) fn advertised(&self, address: &str, now: Instant) -> Advertised {
        if self.endpoints.iter().any(|endpoint| endpoint == address) {
            return Advertised::Usable;
        }
        let mut known = self.known.lock();
        match known.checks.get(address) {
            Some(Check::Passed) => Advertised::Usable,
            Some(Check::Running) => Advertised::Unusable,
            Some(Check::Failed(at)) if now.since(*at) < limits::CLIENT_ADDRESS_RETRY => {
                Advertised::Unusable
            }
            Some(Check::Failed(_)) | None => {
                known.checks.insert(address.to_owned(), Check::Running);
                Advertised::Unchecked
            }
        }
    }

    /// Records the result of a check: the id of the cluster that the address leads to, if any.
    pub(super) fn checked(&self, address: &str, leads_to: Option<&str>, now: Instant) {
        let mut known = self.known.lock();
        let is_same = leads_to.is_some() && known.cluster.as_deref() == leads_to;
        let check = if is_same { Check::Passed } else { Check::Failed(now) };
        known.checks.insert(address.to_owned(), check);
    }

    /// Whether the id of the endpoints' cluster is known.
    pub(super) fn knows_cluster(&self) -> bool {
        self.known.lock().cluster.is_some()
    }

    /// Records the group that a response came from, the leader that it names, and whether it says
    /// that leaders follow the writers.
    pub(super) fn update_leader(
        &self,
        target: Target<'_>,
        group: u64,
        leader: Option<String>,
        follows_writers: bool,
    ) {
        let mut known = self.known.lock();
        let is_home = known.note_home_answer(target, group);
        if !is_home && let Some((ns, key)) = target.key() {
            let is_wrong = matches!(target, Target::Key(..))
                && known.group(ns, key).is_some_and(|expected| expected != group);
            known.outdated |= is_wrong;
            known.note_namespace(ns, is_wrong);
        }
        if let Some(leader) = leader {
            known.leaders.insert(group, leader);
            known.follows_writers = follows_writers;
        }
    }

    /// Whether the caller should read the routes now. Returns `true` to one caller at a time, and
    /// not at the first call: any node answers that one sooner than the client could read the
    /// routes.
    pub(super) fn needs_refresh(&self, now: Instant) -> bool {
        let mut known = self.known.lock();
        if !std::mem::replace(&mut known.had_key_call, true) {
            return false;
        }
        let pause = Duration::from_millis(limits::ROUTES_REFRESH_MS);
        let lately = known.refreshed_at.is_some_and(|then| now.since(then) < pause);
        if !known.outdated || lately {
            return false;
        }
        known.refreshed_at = Some(now);
        true
    }

    /// Whether the routes are missing or known to be wrong.
    pub(super) fn is_outdated(&self) -> bool {
        self.known.lock().outdated
    }

    /// Replaces the routes by a node's view of the cluster.
    pub(super) fn update(&self, status: &ClusterStatus) {
        let (view, nearness) = (&status.view, self.nearness(status));
        let addresses: HashMap<u64, &str> =
            view.nodes.iter().map(|node| (node.id, node.address.as_str())).collect();
        let mut known = self.known.lock();
        known.ranges = view
            .groups
            .iter()
            .flat_map(|group| group.slots.iter().map(|[first, last]| (*first, *last, group.id)))
            .collect();
        known.ranges.sort_unstable();
        known.leaders = view
            .groups
            .iter()
            .filter_map(|g| Some((g.id, self.url(addresses.get(&g.leader?)?))))
            .collect();
        if let Some(nearness) = nearness {
            known.nearness = nearness;
        }
        known.outdated = known.ranges.is_empty();
        known.set_cluster(view.cluster.as_ref());
    }
}
