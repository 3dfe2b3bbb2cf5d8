//! One list of scenarios that the Rust, Python and TypeScript clients must pass on a real cluster.
//!
//! Each client runs behind a [`driver`]. All drivers go through a scenario together, each in its own
//! namespaces, so that a cluster and a fault are paid for once. `TETRARCH_DRIVERS` (such as
//! `python,rust`) and `TETRARCH_SCENARIO` (a part of a name) select among them.
//!
//! Promises: a scenario with a fault fails if the fault did not happen. A failure names its scenario
//! and its driver.

mod access;
mod driver;
mod eventual;
mod homes;
pub(crate) mod ingress;
mod keys;
mod leases;
mod lost_responses;
mod network;
mod node_faults;
mod outages;
mod overload;
mod regions;
mod routing;
mod rust_driver;
mod setup;
mod transactions;
mod watches;

use std::time::Instant;

use futures_util::future::LocalBoxFuture;

use crate::support::cluster::Cluster;
use driver::{Driver, each};
use setup::Setup;

const DRIVERS: [&str; 4] = ["python", "python-asyncio", "typescript", "rust"];

/// The drivers of the packages of the last release.
const RELEASED_DRIVERS: [&str; 2] = ["released-python", "released-typescript"];

struct Scenario {
    setup: Setup,
    name: &'static str,
    run: for<'a> fn(&'a mut Cluster, &'a [Driver]) -> LocalBoxFuture<'a, ()>,
}

/// A scenario that `each` driver runs by itself, or one that changes the cluster for `all`.
macro_rules! scenario {
    ($setup:ident, each $run:path) => {
        Scenario {
            setup: Setup::$setup,
            name: stringify!($run),
            run: |cluster, drivers| {
                let cluster: &Cluster = cluster;
                Box::pin(each(drivers, move |driver| $run(cluster, driver)))
            },
        }
    };
    ($setup:ident, all $run:path) => {
        Scenario {
            setup: Setup::$setup,
            name: stringify!($run),
            run: |cluster, drivers| Box::pin($run(cluster, drivers)),
        }
    };
}

const SCENARIOS: &[Scenario] = &[
    scenario!(OneNode, all keys::any_key_works_also_behind_nginx),
    scenario!(OneNode, each keys::values_keep_their_bytes),
    scenario!(OneNode, each keys::conditions_guard_writes),
    scenario!(OneNode, each keys::patches_keep_all_digits),
    scenario!(OneNode, each keys::ttl_is_set_kept_and_removed),
    scenario!(OneNode, each keys::ttl_changes_without_the_value),
    scenario!(OneNode, each keys::scan_follows_its_pages),
    scenario!(OneNode, each keys::rollback_restores_a_version),
    scenario!(OneNode, each keys::batch_has_a_result_for_each_operation),
    scenario!(OneNode, each transactions::conditions_choose_the_branch),
    scenario!(OneNode, each transactions::conflict_runs_the_function_again),
    scenario!(OneNode, each transactions::applied_transaction_is_no_plain_failure),
    scenario!(OneNode, each watches::watch_starts_at_once_and_resumes),
    scenario!(OneNode, each watches::mirror_shows_whole_transactions),
    scenario!(OneNode, each watches::stale_start_becomes_current),
    scenario!(OneNode, each outages::streams_and_leases_outlast_a_proxy),
    scenario!(OneNode, each outages::mirror_waits_for_its_namespace),
    scenario!(OneNode, each leases::keys_end_with_their_lease),
    scenario!(OneNode, each leases::waiter_gets_a_higher_token),
    scenario!(OneNode, each leases::revoked_lock_is_lost_and_fenced),
    scenario!(OneNode, each overload::budget_spares_failover_and_locks),
    scenario!(OneNode, each network::forgotten_connections_are_discarded),
    scenario!(OneNode, each network::mirror_leaves_a_connection_that_calls_found_dead),
    scenario!(OneNode, each eventual::siblings_are_resolved),
    scenario!(OneNode, each eventual::counters_and_sets_change),
    scenario!(ThreeNodes, each routing::writes_go_to_leaders),
    scenario!(ThreeNodes, each routing::balancer_suffices),
    scenario!(ThreeNodes, each lost_responses::writes_count_once),
    scenario!(ThreeNodes, each lost_responses::lock_is_acquired_once),
    scenario!(ThreeNodes, each lost_responses::eventual_add_succeeds_without_its_node),
    scenario!(ThreeNodes, each lost_responses::eventual_add_counts_once_behind_a_balancer),
    scenario!(ThreeNodes, each eventual::session_covers_concurrent_writes),
    scenario!(ThreeNodes, each eventual::session_covers_a_batch),
    scenario!(ThreeNodes, each leases::lease_outlives_its_ttl),
    scenario!(Home, each homes::calls_go_to_the_home),
    scenario!(Home, each homes::weak_reads_stay_at_the_endpoint),
    scenario!(Home, each leases::keys_end_with_their_lease),
    scenario!(Home, each keys::conditions_guard_writes),
    scenario!(Home, each keys::scan_follows_its_pages),
    scenario!(Home, each keys::rollback_restores_a_version),
    scenario!(Home, each keys::batch_has_a_result_for_each_operation),
    scenario!(Home, each transactions::conditions_choose_the_branch),
    scenario!(Home, each watches::mirror_shows_whole_transactions),
    scenario!(Home, each leases::waiter_gets_a_higher_token),
    scenario!(Home, each leases::revoked_lock_is_lost_and_fenced),
    scenario!(Regions, all regions::home_serves_while_cut_off),
    scenario!(Regions, each regions::home_moves),
    scenario!(FailingNodes, all node_faults::frozen_node),
    scenario!(FailingNodes, all node_faults::killed_node),
    scenario!(FailingNodes, all node_faults::resharding),
    scenario!(FailingNodes, all node_faults::all_nodes_killed),
    scenario!(Secure, each access::user_is_limited_to_a_prefix),
    scenario!(Secure, each access::wrong_ca_sends_nothing),
    scenario!(Secure, each access::refused_certificate_is_named),
    scenario!(Secure, each outages::streams_wait_for_a_new_token),
    scenario!(Secure, each access::rotated_ca_is_read_again),
    scenario!(Secure, each network::slow_connection_setup_succeeds),
    scenario!(Secure, each access::revoked_token_ends_everything),
];

async fn run(setup: Setup, names: &[&'static str]) {
    let wanted = std::env::var("TETRARCH_SCENARIO").unwrap_or_default();
    let mut scenarios = Vec::from_iter(SCENARIOS.iter().filter(|it| it.name.contains(&wanted)));
    assert!(!scenarios.is_empty(), "no scenario has {wanted:?} in its name");
    scenarios.retain(|scenario| scenario.setup == setup);
    if scenarios.is_empty() {
        return;
    }
    let files = tempfile::TempDir::with_prefix("tetrarch-test-").unwrap();
    let (mut cluster, drivers) = Box::pin(setup.start(names, files.path())).await;
    for scenario in scenarios {
        println!("scenario {}", scenario.name);
        let started = Instant::now();
        each(&drivers, |driver| driver.connect(serde_json::json!({}))).await;
        (scenario.run)(&mut cluster, &drivers).await;
        each(&drivers, Driver::close_all).await;
        println!("  passed in {:.1?}", started.elapsed());
    }
    for driver in drivers {
        driver.finish().await;
    }
}

fn selected_drivers() -> Vec<&'static str> {
    let Ok(names) = std::env::var("TETRARCH_DRIVERS") else { return DRIVERS.to_vec() };
    let find = |name: &str| {
        let found = DRIVERS.into_iter().find(|known| *known == name);
        found.unwrap_or_else(|| panic!("{name:?} is none of {DRIVERS:?}"))
    };
    names.split(',').map(find).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_client_conforms() {
    run(Setup::OneNode, &["rust"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_use_the_api() {
    run(Setup::OneNode, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_route_and_retry() {
    run(Setup::ThreeNodes, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_use_a_home() {
    run(Setup::Home, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_keep_a_home_that_is_cut_off_or_moves() {
    run(Setup::Regions, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_survive_faults() {
    run(Setup::FailingNodes, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python and Node.js, and their registries"]
async fn all_clients_authenticate() {
    run(Setup::Secure, &selected_drivers()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: installs the packages of release 0.6.0"]
async fn released_clients_use_a_home() {
    for setup in [Setup::Home, Setup::Regions] {
        run(setup, &RELEASED_DRIVERS).await;
    }
}
