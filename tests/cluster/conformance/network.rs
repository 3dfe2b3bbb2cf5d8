//! Scenarios behind one address, such as that of a load balancer, which forgets its connections or is slow to set up
//! new ones.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::time::sleep;

use super::access::create_token;
use super::driver::Driver;
use super::watches::expect_balanced_until;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// More connections than the attempts of one call could use up.
const POOLED: usize = 24;

/// The default timeout of the clients.
const TIMEOUT_MS: u64 = 5_000;

/// More than a client allows for a connection at first.
const SLOW_SETUP: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    opened: usize,
    /// The connections up to this number pass nothing more.
    forgotten: usize,
    /// The chunks of clients that were dropped.
    dropped: usize,
    /// Until so many connections are open, none passes anything.
    waits_for: usize,
    setup: Duration,
    /// The chunks that the node has sent on forgotten connections: a stream's are its bookmarks.
    unheard: usize,
}

struct Balancer(Arc<Mutex<State>>, FaultProxy);

struct Connection {
    state: Arc<Mutex<State>>,
    number: usize,
    setup: Duration,
}

impl Filter for Connection {
    async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
        sleep(std::mem::take(&mut self.setup)).await;
        let is_open = |state: &State| state.opened >= state.waits_for;
        while !is_open(&self.state.lock()) {
            sleep(Duration::from_millis(10)).await;
        }
        let mut state = self.state.lock();
        if self.number > state.forgotten {
            return Action::Forward(chunk);
        }
        *(if from == Side::Client { &mut state.dropped } else { &mut state.unheard }) += 1;
        Action::Forward(Vec::new())
    }
}

impl Balancer {
    async fn start(cluster: &Cluster, state: State) -> Self {
        let (state, node) = (Arc::new(Mutex::new(state)), cluster.node(1).address());
        let shared = Arc::clone(&state);
        let proxy = FaultProxy::start(move |_| {
            let mut state = shared.lock();
            state.opened += 1;
            let (number, setup) = (state.opened, state.setup);
            (node.clone(), Connection { state: Arc::clone(&shared), number, setup })
        });
        Self(state, proxy.await.unwrap())
    }

    fn variables(&self) -> Value {
        json!({"TETRARCH_ENDPOINTS": self.1.address().to_string(), "TETRARCH_ENDPOINTS_ONLY": "1"})
    }

    fn forget(&self) {
        let mut state = self.0.lock();
        state.forgotten = state.opened;
    }
}

pub(super) async fn forgotten_connections_are_discarded(cluster: &Cluster, driver: &Driver) {
    let balancer =
        Balancer::start(cluster, State { waits_for: POOLED / 2, ..State::default() }).await;
    driver.connect_with_timeout(balancer.variables(), 2 * TIMEOUT_MS).await;
    let keys = Vec::from_iter((0..POOLED).map(|key| format!("pooled/{key}")));
    driver.expect("add_each", json!({"keys": keys}), json!(vec!["applied"; POOLED])).await;
    balancer.forget();
    driver.expect("add", json!({"key": "pooled/0", "amount": "1"}), json!("2")).await;
    assert!(balancer.0.lock().dropped > 0, "no request met a forgotten connection");
}

pub(super) async fn mirror_leaves_a_connection_that_calls_found_dead(
    cluster: &Cluster,
    driver: &Driver,
) {
    /// The bookmarks in the 15 s after which any silent stream ends.
    const BOOKMARKS: usize = 15;
    let balancer = Balancer::start(cluster, State::default()).await;
    driver.connect_with_timeout(balancer.variables(), TIMEOUT_MS).await;
    let transfer = json!({"from": "silent/debt", "to": "silent/1", "amount": "1"});
    driver.call("mirror", json!({"as": "mirror", "prefix": "silent/"})).await;
    driver.call("transfer", transfer.clone()).await;
    expect_balanced_until(driver, "silent/debt", -1).await;
    balancer.forget();
    wait_until("the stream has lost a bookmark", async || {
        (balancer.0.lock().unheard > 0).then_some(()).ok_or_else(String::new)
    })
    .await;
    driver.call("transfer", transfer).await;
    expect_balanced_until(driver, "silent/debt", -2).await;
    let State { dropped, unheard, .. } = *balancer.0.lock();
    assert!(
        dropped > 0 && unheard < BOOKMARKS - 1,
        "{dropped} requests and {unheard} events were lost"
    );
}

/// A slow TLS handshake stands for any slow step before the first request, such as a name lookup.
pub(super) async fn slow_connection_setup_succeeds(cluster: &Cluster, driver: &Driver) {
    let balancer = Balancer::start(cluster, State { setup: SLOW_SETUP, ..State::default() }).await;
    let mut variables = balancer.variables();
    variables["TETRARCH_TOKEN"] = json!(create_token(driver).await.token);
    driver.connect(variables).await;
    driver.call("put", json!({"key": "own/slow", "value": "x"})).await;
    assert!(balancer.0.lock().opened > 0);
}
