//! Follows the members of the cluster in the background, and checks the addresses that nodes name.
//!
//! Why it exists: a lock, a watch or an archive can outlive all nodes that it was started with.
//! Promises: a client that ends within a second sends no request for this, and a pinned client never
//! does. An address gets the token only after it has shown the id of the cluster. No call waits for
//! any of this, only for its own probe. The task ends with the last clone of the client.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::call::Call;
use super::endpoint;
use super::retry::classify;
use super::retry_state::RetryState;
use super::token::Authorization;
use super::{Answer, Client, ClientError, ExpectedCluster, HttpVersion, Inner, RetryPolicy};
use crate::limits;
use tetrarch_wire::{CLUSTER_PATH, MEMBERS_PATH, MembersView};

/// What the clones of a client share with the task that follows the members.
#[derive(Debug, Default)]
pub(super) struct MemberFollower {
    pub(super) is_running: AtomicBool,
    /// The credentials of the last call that succeeded; `None` once a node has refused them.
    credentials: Mutex<Option<Credentials>>,
}

#[derive(Clone, Debug)]
struct Credentials(Option<Authorization>, Option<Arc<ExpectedCluster>>);

async fn follow(inner: Weak<Inner>) {
    let mut pause = limits::CLIENT_MEMBERS_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        let Some(inner) = inner.upgrade() else { return };
        let credentials = inner.members.credentials.lock().clone();
        let Some(Credentials(authorization, expected)) = credentials else { continue };
        let (policy, http_version) = (RetryPolicy::default(), HttpVersion::Http1);
        pause = Client {
            scans_snapshots: false,
            scans_siblings: false,
            range_reads: crate::ReadMode::Usual,
            has_minimal_patches: false,
            throttle: None,
            in_sequence: None,
            inner,
            policy,
            http_version,
            on_duplicate: None,
            authorization,
            expected,
            relayed_to: None,
        }
        .refresh_members()
        .await;
    }
}

impl Client {
    /// Makes the client learn the members of the cluster from now on, unless it is pinned. Every
    /// call that succeeds does this too.
    pub fn follow_members(&self) {
        let inner = &self.inner;
        if inner.options.pinned {
            return;
        }
        *inner.members.credentials.lock() =
            Some(Credentials(self.authorization.clone(), self.expected.clone()));
        if !inner.members.is_running.swap(true, Ordering::Relaxed) {
            inner.env.tasks.spawn("members", follow(Arc::downgrade(inner)));
        }
    }

    /// Returns the base URLs of the members that the client has learned, that are not among its
    /// endpoints, and that lead to the same cluster at this moment.
    pub async fn reachable_members(&self) -> Vec<String> {
        let selector = &self.inner.selector;
        let mut members = selector.checked_members();
        members.extend(selector.members_to_check(self.inner.env.clock.now()));
        join_all(members.iter().map(|member| self.check_address(member))).await;
        selector.checked_members()
    }

    /// Records that an address could not serve a request. If no endpoint can, the members are
    /// checked in the background.
    pub(super) fn note_failure(&self, address: &str) {
        let (selector, env) = (&self.inner.selector, &self.inner.env);
        selector.set_working(address, false);
        if selector.needs_members() {
            selector.members_to_check(env.clock.now()).into_iter().for_each(|at| self.check(at));
        }
    }

    /// Checks an address in the background.
    pub(super) fn check(&self, address: String) {
        let client = self.clone();
        let check = async move { client.check_address(&address).await };
        self.inner.env.tasks.spawn("address-check", check);
    }

    /// Reads the members from one node, and returns the pause before the next time.
    pub(super) async fn refresh_members(&self) -> Duration {
        let (selector, clock) = (&self.inner.selector, &self.inner.env.clock);
        if selector.needs_members() && !selector.checked_members().is_empty() {
            join_all(self.endpoints().iter().map(|endpoint| self.probe_endpoint(endpoint))).await;
        }
        let address = selector.working_endpoint(clock.now());
        let answer = self.ask(&address, MEMBERS_PATH).await;
        let Some(answer) = answer.filter(|answer| answer.status < 500) else {
            if !self.endpoints().contains(&address) {
                // The address needs a new check: another program may answer there next.
                selector.back_off(&address, clock.now());
            }
            self.note_failure(&address);
            return limits::CLIENT_MEMBER_RETRY;
        };
        if answer.status == 401 {
            *self.inner.members.credentials.lock() = None;
        }
        if let Ok(view) = answer.json() {
            selector.update_members(&view);
        }
        limits::CLIENT_MEMBERS_EVERY
    }

    /// Handles an endpoint that leaves a patch to the node of its first try. If the members show that it is that
    /// node, and no load balancer, the next try goes there and may be executed.
    pub(super) async fn identify_first_node(
        &self,
        call: &mut Call<'_>,
        state: &mut RetryState,
        url: &str,
    ) {
        if call.tried_at.as_deref() != Some(url) || call.is_tried_at_one_node.is_some() {
            return;
        }
        let share = state.deadline.since(self.inner.env.clock.now()) / 2;
        if let Ok(Some(answer)) = tokio::time::timeout(share, self.ask(url, MEMBERS_PATH)).await
            && answer.status == 200
            && let Ok(members) = answer.json::<MembersView>()
        {
            let is_one = is_one_node(endpoint::address(url), &members.addresses);
            call.is_tried_at_one_node = Some(is_one);
            if is_one {
                state.hint = Some(url.to_owned());
            }
        }
    }

    /// Returns whether the client has one endpoint, and does not follow the members yet.
    pub(super) fn has_one_address(&self) -> bool {
        self.endpoints().len() == 1 && !self.inner.members.is_running.load(Ordering::Relaxed)
    }

    /// Checks that a node answers at an address, if the client may know another one. The probe has a path
    /// of the API, since a proxy may pass on no others.
    pub(super) async fn check_node_answers(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<(), ClientError> {
        if self.has_one_address() {
            return Ok(());
        }
        let (http, call) = (&self.inner.http, Call::read(MEMBERS_PATH.to_owned()));
        let answer = match http.send(self.request(address, &call, timeout)).await {
            Ok(response) => Answer::read(response, address).await,
            Err(error) => Err(classify(address, &error)),
        };
        let is_of_a_node = |answer: &Answer| {
            answer.status < 500
                || matches!(ClientError::of(answer, false), ClientError::Refused { .. })
        };
        match answer {
            Ok(answer) if is_of_a_node(&answer) => Ok(()),
            Err(error @ ClientError::Unreachable { .. }) => Err(error),
            Ok(_) | Err(_) => Err(ClientError::not_answering(address)),
        }
    }

    /// Returns to an endpoint that is ready again, if it still belongs to the cluster.
    async fn probe_endpoint(&self, endpoint: &str) {
        let selector = &self.inner.selector;
        let answer = self.probe(endpoint, "/readyz", limits::CLIENT_ADDRESS_CHECK).await;
        let is_ready = answer.is_ok_and(|answer| answer.status == 200);
        if is_ready && selector.is_own_cluster(self.cluster_at(endpoint).await.as_deref()) {
            selector.set_working(endpoint, true);
        }
    }

    async fn check_address(&self, address: &str) {
        let (selector, clock) = (&self.inner.selector, &self.inner.env.clock);
        if !selector.knows_cluster()
            && let Some(answer) =
                self.ask(&selector.next_endpoint(clock.now(), None, false), CLUSTER_PATH).await
            && let Ok(view) = answer.json()
        {
            selector.update(&view);
        }
        selector.checked(address, self.cluster_at(address).await.as_deref(), clock.now());
    }

    /// Returns the cluster of the node at an address, which does not get the token.
    async fn cluster_at(&self, address: &str) -> Option<String> {
        self.read_cluster_at(address, limits::CLIENT_ADDRESS_CHECK).await.ok()?
    }

    /// Sends one request with the token, which updates no routes.
    pub(super) async fn ask(&self, address: &str, path: &str) -> Option<Answer> {
        self.check_cluster_at(address, limits::CLIENT_ADDRESS_CHECK).await.ok()?;
        let (http, call) = (&self.inner.http, Call::read(path.to_owned()));
        let request = self.request(address, &call, limits::CLIENT_ADDRESS_CHECK);
        Answer::read(http.send(request).await.ok()?, address).await.ok()
    }
}

/// Returns whether an address leads to only one of the members.
fn is_one_node(address: &str, members: &[String]) -> bool {
    let numeric = address.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    members.len() == 1
        || members.iter().any(|member| member == address || Some(member) == numeric.as_ref())
}
