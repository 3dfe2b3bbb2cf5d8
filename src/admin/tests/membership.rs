//! Tests of eventual namespaces on a node that joins the cluster, and later leaves it.

use std::future::Future;

use bytes::Bytes;

use super::*;
use crate::SettingsChange;
use tetrarch_model::eventual::{DataType, KeyChange, KeyContent};
use tetrarch_model::{Incarnation, NodeId};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::{CatalogCommand, Layout, Mode, NamespaceLimits, NodeState, Topology};
use tetrarch_service::eventual::{EventualNamespace, EventualScanRequest, EventualWrite};
use tetrarch_service::{NamespaceRequest, Namespaces};

const NAME: &str = "visits";

async fn namespace(service: &Service) -> EventualNamespace {
    service.eventual(NAME, &within(service, 5_000)).await.unwrap().expect("it is eventual")
}

async fn add(service: &Service) -> Result<(), ServiceError> {
    let write = EventualWrite::from(KeyChange::Add(1));
    let written = namespace(service).await.write("k".into(), write, &within(service, 5_000)).await;
    written.map(drop)
}

async fn sum(service: &Service) -> Result<KeyContent, ServiceError> {
    let held = namespace(service).await.get(&"k".into(), None, &within(service, 5_000)).await;
    held.map(|held| held.view.content)
}

/// Asserts that the client may ask another node, and is told why.
fn assert_ask_another_node<T>(result: Result<T, ServiceError>) {
    let error = result.err().expect("it is refused");
    assert_eq!((error.code(), error.outcome()), ("unavailable", Outcome::NotApplied), "{error}");
    assert!(error.to_string().contains("ask another node"), "{error}");
}

async fn until<F: Future<Output = bool>>(what: &str, mut is_so: impl FnMut() -> F) {
    let wait = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), wait).await.is_ok(), "timed out: {what}");
}

fn counter_namespace() -> NamespaceRequest {
    NamespaceRequest {
        name: NAME.into(),
        mode: Mode::Eventual,
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::ZERO,
        data_type: Some(DataType::Counter),
        topology: Topology::Mesh,
        home: None,
    }
}

#[tokio::test(start_paused = true)]
async fn starting_node_is_not_ready_before_its_namespaces_are_open() {
    let (world, network) = (World::inline(), MemoryNetwork::new(7));
    let running = admin(&world, world.service_of_both(1, &network));
    Namespaces(&running).create(counter_namespace(), within(&running, 5_000)).await.unwrap();
    until("it has opened the namespace", || async { running.readiness().overall }).await;
    // This one opens none.
    let readiness = admin(&world, world.service(2, true)).readiness();
    assert!(readiness.linearizable && !readiness.eventual && !readiness.overall, "{readiness:?}");
    assert!(readiness.obstacles.concat().ends_with("eventual namespaces: 1 left"), "{readiness:?}");
}

#[tokio::test(start_paused = true)]
async fn joining_and_leaving_nodes_refuse_clients() {
    let (world, network) = (World::inline(), MemoryNetwork::new(7));
    let members = [1, 2, 3].map(|node| admin(&world, world.service_of_both(node, &network)));
    Namespaces(&members[0]).create(counter_namespace(), within(&members[0], 5_000)).await.unwrap();
    add(&members[0]).await.unwrap();
    // Node 4 gets what any one of them has.
    until("all have the write", || async {
        let one = KeyContent::Text("1".to_owned());
        sum(&members[1]).await.unwrap() == one && sum(&members[2]).await.unwrap() == one
    })
    .await;

    for member in 1..=3 {
        network.cut(NodeId(member), NodeId(4));
        network.cut(NodeId(4), NodeId(member));
    }
    let (node, address, incarnation) = (NodeId(4), "127.0.0.1:7104".to_owned(), Incarnation(4));
    world.edit_catalog(|catalog| {
        drop(catalog.apply(&CatalogCommand::AddNode { node, address, incarnation }));
    });
    let joined = admin(&world, world.service_of_both(4, &network));
    assert_ask_another_node(sum(&joined).await);
    assert_ask_another_node(add(&joined).await);
    let (of_joined, context) = (namespace(&joined).await, within(&joined, 5_000));
    assert_ask_another_node(
        of_joined.scan(&EventualScanRequest::default(), 10, None, &context).await,
    );
    assert_ask_another_node(of_joined.export(NAME, Default::default()).await);
    assert_ask_another_node(of_joined.totals(&Bytes::new(), &context).await);
    let readiness = joined.readiness();
    assert!(!readiness.eventual);
    let reason = readiness.obstacles.last().unwrap();
    assert!(reason.contains("with the id 2") && reason.contains("none answers"), "{reason}");
    assert!(!reason.contains(NAME), "`/readyz` needs no token");
    assert!(members[0].readiness().eventual, "the others are not affected");

    network.heal_all();
    until("it is received", || async { joined.readiness().eventual }).await;
    assert_eq!(sum(&joined).await.unwrap(), KeyContent::Text("1".to_owned()));
    add(&joined).await.unwrap();

    world.edit_catalog(|catalog| {
        catalog.nodes.get_mut(&node).unwrap().state = NodeState::Leaving;
    });
    until("it knows that it leaves", || async { !joined.readiness().eventual }).await;
    assert_ask_another_node(add(&joined).await);
    assert_eq!(sum(&joined).await.unwrap(), KeyContent::Text("2".to_owned()));
    until("the others have its write", || async {
        sum(&members[1]).await.unwrap() == KeyContent::Text("2".to_owned())
    })
    .await;
}

fn copies(replicas: u64) -> SettingsChange {
    SettingsChange { replicas: Some(replicas), ..SettingsChange::default() }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_settings_are_visible_everywhere() {
    let world = World::inline();
    let (leader, other) =
        (admin(&world, world.service(1, true)), admin(&world, world.service(2, true)));
    let late = async || {
        tokio::time::sleep(Duration::from_millis(150)).await;
        world.release(2);
    };
    world.hold(2);
    leader.change_settings(copies(2), within(&leader, 5_000)).await.unwrap();
    let context = within(&other, 5_000);
    let (settings, ()) = tokio::join!(other.settings(&context), late());
    assert_eq!(settings.unwrap().replicas, 2);

    world.hold(2);
    let changed = async {
        other.change_settings(copies(1), within(&other, 5_000)).await.unwrap();
        other.catalog().unwrap().replicas
    };
    let (replicas, ()) = tokio::join!(changed, late());
    assert_eq!(replicas, 1, "the node answered before its own catalog had the change");
}
