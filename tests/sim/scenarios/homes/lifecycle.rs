//! A home beside a resharding, in the slot of a deleted home, in a lost region, and in a recovered cluster.

use std::collections::BTreeSet;

use axum::http::Method;
use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::{GroupId, Slot};
use tetrarch::runtime::Env;
use tetrarch_backup::HomePlacement;
use tetrarch_recovery::{RecoveryPlan, RecoveryRequest};

use super::moves::{Kept, Load};
use super::{
    ABROAD, HOME, ORDERS, back_up, create_home, nodes_in, order_path, regions, restore, text_of,
    use_home_locally, voters,
};
use crate::scenarios::call::{Call, key_path};
use crate::scenarios::cluster::Cluster;
use crate::scenarios::resharding::{order, wait_for_groups};
use crate::scenarios::{plan, run_with};
use crate::simulation::copies::kill_all;
use crate::simulation::plan::Plan;
use crate::simulation::swarm::lost_disks::{copy_from_directory, copy_to_directory};
use crate::simulation::trace::Trace;
use crate::simulation::world::World;

/// Returns three nodes in the zone of the home.
fn one_region() -> Plan {
    Plan { groups: 1, has_fixed_groups: true, zones: vec![1], ..plan() }
}

#[test]
fn reshardings_change_nothing_in_a_home() {
    run_with(regions(7), async |cluster| {
        let shared = cluster.expect(201, &Call::put(&key_path("k"), "v")).await;
        let group = create_home(cluster, ORDERS, HOME).await;
        let kept = Kept::make(cluster).await;
        let reshard = async {
            order(cluster, 3).await;
            let has_begun = || cluster.world.catalog().unwrap().running_operation().is_some();
            cluster.wait_until("the split has begun", has_begun).await;
            // Its group has a higher id than the children, and serves before them.
            let later = create_home(cluster, "later", HOME).await;
            assert!(later > group + 1, "the children have no ids before group {later}");
            use_home_locally(cluster, 4).await;
            wait_for_groups(cluster, 3).await;
        };
        Load::beside(cluster, reshard).await;
        kept.check(cluster).await;
        let read = cluster.expect(200, &Call::get(&key_path("k"))).await;
        assert_eq!(read.header("etag"), shared.header("etag"));
        assert_eq!(
            cluster.decide(&Call::get(&order_path("kept"))).await.position().unwrap().0,
            group
        );
        use_home_locally(cluster, 7).await;
    });
}

/// Grants a lease in the home, writes keys with TTLs, and returns the ids of all these leases.
async fn lease_ids(cluster: &Cluster, home: &str) -> BTreeSet<String> {
    let grant = Call::post("/v1/leases", &json!({"ttl": "1h", "near": {"ns": home}}));
    let mut ids = BTreeSet::from([text_of(&cluster.expect(201, &grant).await.json()["id"])]);
    for key in 0..16 {
        let path = format!("/v1/ns/{home}/keys/{key}");
        cluster.expect(201, &Call::put(&format!("{path}?ttl=1h"), "v")).await;
        let read = cluster.expect(200, &Call::get(&path)).await;
        ids.insert(read.header("kv-lease").unwrap().to_owned());
    }
    ids
}

#[test]
fn no_lease_id_recurs_in_the_slot_of_a_deleted_home() {
    run_with(one_region(), async |cluster| {
        let slots = || Vec::from_iter(cluster.world.catalog().unwrap().homes.keys().copied());
        create_home(cluster, ORDERS, HOME).await;
        let (slot, old_ids) = (slots(), lease_ids(cluster, ORDERS).await);
        assert!(
            cluster.decide(&Call::delete(&format!("/v1/namespaces/{ORDERS}"))).await.status < 300
        );
        cluster.wait_until("the home is dropped", || slots().is_empty()).await;
        let create = async |number| {
            let settings = json!({"name": format!("n{number}"), "history": "0s"});
            cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        };
        for numbers in Vec::from_iter(1..Slot::HOMES).chunks(16) {
            join_all(numbers.iter().copied().map(&create)).await;
        }
        // Under the same name, the floor of a successor would raise the indexes anyway.
        create_home(cluster, "invoices", HOME).await;
        assert_eq!(slots(), slot, "the new home has another slot");
        let new_ids = lease_ids(cluster, "invoices").await;
        assert!(new_ids.is_disjoint(&old_ids), "a lease id recurs: {old_ids:?} and {new_ids:?}");
        for id in old_ids {
            let revoked = cluster.decide(&Call::delete(&format!("/v1/leases/{id}"))).await;
            assert_eq!(revoked.code(), "lease_not_found");
        }
    });
}

#[test]
fn empty_replica_of_a_deleted_home_is_closed() {
    run_with(regions(8), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        let written = cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        let group = GroupId(written.position().unwrap().0);
        cluster.decide(&Call::delete(&format!("/v1/namespaces/{ORDERS}"))).await;
        let is_dropped = || cluster.world.catalog().unwrap().is_dropped(group);
        cluster.wait_until("the home is dropped", is_dropped).await;

        // As a learner that was added just before, and has received nothing.
        let node = cluster.world.node_run(nodes_in(cluster, ABROAD)[0]).unwrap().up().unwrap();
        node.groups().open(group).await.unwrap();
        cluster.wait_until("the replica is closed", || node.groups().group(group).is_none()).await;
    });
}

#[test]
fn home_of_a_lost_region_is_restored_in_another() {
    const OUTSIDE: u64 = 2;
    run_with(regions(8), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        cluster.expect(201, &Call::put(&order_path("k"), "v")).await;
        let (repository, mut manifest) = back_up(cluster, OUTSIDE).await;
        let lost = nodes_in(cluster, HOME);
        for node in &lost {
            cluster.world.kill_for_good(*node);
        }
        cluster.decide_at(OUTSIDE, &Call::put(&key_path("k"), "v")).await;
        let removal = |node: u64| {
            Call::post("/v1/cluster/remove", &json!({"node": node, "drop_writes": true}))
        };
        let refused = cluster.decide_at(OUTSIDE, &removal(lost[0])).await.text();
        assert!(refused.contains("delete the namespace first"), "{refused}");

        let deletion = Call::delete(&format!("/v1/namespaces/{ORDERS}"));
        assert_eq!(cluster.send_once(OUTSIDE, &deletion).await.unwrap().status, 504);
        for node in &lost {
            let removed = cluster.decide_at(OUTSIDE, &removal(*node)).await;
            assert!(removed.status < 300, "{}", removed.text());
        }
        let is_dropped = || cluster.world.catalog().unwrap().homes.is_empty();
        cluster.wait_until("the lost home is dropped", is_dropped).await;
        let have_left = || cluster.world.members().iter().all(|node| !lost.contains(node));
        cluster.wait_until("the lost nodes are removed", have_left).await;

        manifest.place_homes(HomePlacement::MoveTo(ABROAD.to_owned()));
        restore(cluster, OUTSIDE, (&repository, &manifest), (ORDERS, ORDERS)).await;
        let read = cluster.decide_at(OUTSIDE, &Call::get(&order_path("k"))).await;
        assert_eq!(read.text(), "v");
        assert_eq!(voters(cluster, read.position().unwrap().0), nodes_in(cluster, ABROAD));
    });
}

#[test]
fn homes_of_one_region_have_their_leaders_on_all_its_nodes() {
    run_with(regions(7), async |cluster| {
        let mut groups = Vec::new();
        for name in ["first", "second", "third"] {
            groups.push(create_home(cluster, name, HOME).await);
        }
        let leaders = groups.into_iter().filter_map(|group| cluster.world.leader(group));
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(leaders)), nodes_in(cluster, HOME));
    });
}

/// Kills all nodes, and starts a cluster of one node that is recovered from the first disk.
async fn recover(cluster: &Cluster) -> Cluster {
    kill_all(&cluster.world);
    let (old, new) = (copy_to_directory(cluster.world.disk(1)), tempfile::tempdir().unwrap());
    let from = vec![old.path().to_owned()];
    let request = RecoveryRequest { from, data_dir: new.path().to_owned(), node: None };
    RecoveryPlan::new(request, &Env::system()).unwrap().write().unwrap();
    let world = World::new(Plan { nodes: 1, replicas: 1, ..one_region() }, Trace::begin(None));
    copy_from_directory(new.path(), world.disk(1));
    let (recovered, unused_key) = (Cluster::start(world).await, cluster.idempotency_key());
    // The recovered groups remember the keys of the earlier requests.
    while recovered.idempotency_key() != unused_key {}
    recovered
}

#[test]
fn recovered_cluster_keeps_its_home_and_gives_new_ones_sessions() {
    run_with(one_region(), async |cluster| {
        create_home(cluster, ORDERS, HOME).await;
        let old = cluster.decide_at(1, &Call::put(&order_path("k"), "v")).await;
        assert_eq!(cluster.decide_at(1, &Call::get(&order_path("k"))).await.text(), "v");
        let recovered = recover(cluster).await;

        assert_eq!(recovered.expect(200, &Call::get(&order_path("k"))).await.text(), "v");
        let in_session = |path: &str, session: Option<&str>| {
            Call::get(&format!("{path}?read=session")).header("kv-session", session.unwrap())
        };
        recovered.expect(400, &in_session(&order_path("k"), old.header("kv-session"))).await;
        let one_copy = Call::new(Method::PATCH, "/v1/cluster/settings", r#"{"replicas":1}"#);
        recovered.expect(200, &one_copy.header("content-type", "application/json")).await;
        create_home(&recovered, "later", HOME).await;
        for path in [&order_path("new"), "/v1/ns/later/keys/new"] {
            let written = recovered.expect(201, &Call::put(path, "v")).await;
            let read = recovered.decide(&in_session(path, written.header("kv-session"))).await;
            assert_eq!(read.status, 200, "a new session is refused: {}", read.text());
        }
        assert_eq!(recovered.world.violation(), None);
    });
}
