//! Shards are opened and closed with the catalog.

use tokio::sync::watch;

use super::*;
use crate::limits::SHARDS_CHANGING_MAX;
use crate::metrics::ShardCollector;
use crate::shards::shard_settings;
use crate::{ReplicaState, Shards, ShardsConfig, storage_group_id};
use tetrarch_model::{ClusterId, Incarnation};
use tetrarch_placement::{
    CATALOG_FORMAT, Catalog, CatalogCommand, Layout, LinkMode, Mode, NamespaceEntry, NodeEntry,
    NodeState, OnlyNode, SiteLink, Topology,
};

const ID: NamespaceId = NamespaceId(5);

fn catalog(has: bool) -> Catalog {
    let mut catalog = Catalog { next_namespace: NamespaceId(6), ..Catalog::unfounded() };
    let node = |number: u64| NodeEntry {
        address: format!("node{number}:1"),
        incarnation: Incarnation((number << 32) + 7),
        state: NodeState::Active,
    };
    catalog.nodes = (1..=2).map(|number| (NodeId(number), node(number))).collect();
    if has {
        let entry = NamespaceEntry {
            id: ID,
            mode: Mode::Eventual,
            layout: Layout::Spread,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 0,
            epoch: 1,
            recorded_since: 0,
            data_type: Some(DataType::Counter),
            topology: Topology::Mesh,
            switch: None,
        };
        catalog.namespaces.insert("n".to_owned(), entry);
    }
    catalog
}

struct NodeRun {
    shards: Arc<Shards>,
    log: Log,
    state: State,
    driver: CancellationToken,
}

fn start(host: &TestNode) -> NodeRun {
    let env = host.env();
    let (log, state) = host.open_storage(&env).unwrap();
    let driver = drive(&env, &log);
    let (_sender, catalog) = watch::channel(None);
    let config = ShardsConfig {
        has_older_peer: Arc::default(),
        node: NodeId(1),
        short_incarnation: 7,
        log_bytes: 1 << 20,
        env,
        log: log.clone(),
        state: state.clone(),
        catalog,
    };
    NodeRun { shards: Shards::new(config), log, state, driver }
}

impl NodeRun {
    async fn add(&self, host: &TestNode) {
        let request = WriteRequest {
            quota: None,
            key: text("k"),
            change: KeyChange::Add(1),
            context: None,
            idempotency_key: None,
            return_view: false,
            deadline: host.clock.now() + Duration::from_secs(60),
        };
        self.shards.get(ID).unwrap().write(request).await.unwrap();
    }

    fn holds_nothing(&self) -> bool {
        let group = storage_group_id(ID);
        !self.log.groups().contains(&group) && !self.state.groups().contains(&group)
    }
}

#[tokio::test(start_paused = true)]
async fn shard_survives_restarts_until_dropped() {
    let host = TestNode::new(1, DataType::Counter, 2);
    let run = start(&host);
    run.shards.reconcile(&catalog(true)).await;
    let shard = run.shards.get(ID).unwrap();
    assert_eq!(*shard.members(), [NodeId(1), NodeId(2)]);
    assert_eq!(shard.actor().short_incarnation, 7);
    run.add(&host).await;
    run.shards.maintain(true).await;
    run.shards.close().await;
    run.driver.cancel();

    let run = start(&host);
    run.shards.reconcile(&catalog(true)).await;
    run.add(&host).await;
    let shown = run.shards.get(ID).unwrap().read(b"k").unwrap().0;
    assert_eq!(shown.content, KeyContent::Text("2".to_owned()));
    run.shards.reconcile(&catalog(false)).await;
    assert!(run.shards.get(ID).is_none() && run.holds_nothing());
    run.driver.cancel();
}

#[tokio::test(start_paused = true)]
async fn namespace_deleted_before_its_first_write_leaves_no_series() {
    let host = TestNode::new(1, DataType::Counter, 2);
    let run = start(&host);
    let metrics = Metrics::default();
    ShardCollector::register(&metrics, &run.shards);
    let has_series = || metrics.text(true).contains(&format!("namespace=\"{ID}\""));
    run.shards.reconcile(&catalog(true)).await;
    let shard = run.shards.get(ID).unwrap();
    assert!(has_series() && run.holds_nothing());

    run.shards.reconcile(&catalog(false)).await;
    assert!(!has_series() && run.holds_nothing());
    assert!(shard.inner.ended.is_cancelled(), "the worker still runs");
    run.driver.cancel();
}

#[tokio::test(start_paused = true)]
async fn deletions_of_many_namespaces_share_their_flushes() {
    let host = TestNode::new(1, DataType::Counter, 2);
    let run = start(&host);
    let count = 2 * SHARDS_CHANGING_MAX as u64;
    let none = Catalog { next_namespace: NamespaceId(count + 1), ..catalog(false) };
    let (mut many, like) = (none.clone(), catalog(true).namespaces["n"].clone());
    for id in (1..=count).map(NamespaceId) {
        many.namespaces.insert(format!("n{id}"), NamespaceEntry { id, ..like.clone() });
    }
    run.shards.reconcile(&many).await;
    assert_eq!(run.shards.all().len() as u64, count);
    let before = run.log.stats().batches;
    run.shards.reconcile(&none).await;
    let batches = run.log.stats().batches - before;
    assert!(run.shards.all().is_empty() && batches < count / 4, "{batches} batches");
    run.driver.cancel();
}

#[tokio::test(start_paused = true)]
async fn interrupted_drop_completes_at_next_start() {
    for half in [true, false] {
        let host = TestNode::new(1, DataType::Counter, 2);
        let run = start(&host);
        run.shards.reconcile(&catalog(true)).await;
        run.add(&host).await;
        run.state.checkpoint(storage_group_id(ID)).unwrap();
        run.shards.close().await;
        if half {
            run.log.drop_group(storage_group_id(ID), Box::new(|_| {}));
            run.log.drive();
        }
        run.driver.cancel();
        host.disk.power_cut(3);

        let run = start(&host);
        // A catalog from before the namespace does not mention it.
        let old = Catalog { next_namespace: ID, ..catalog(false) };
        run.shards.reconcile(&old).await;
        assert!(!run.holds_nothing(), "only a namespace that the catalog once had is deleted");
        run.shards.reconcile(&catalog(false)).await;
        assert!(run.holds_nothing());
        run.driver.cancel();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_answer_of_a_peer_does_not_hide_a_clock_lead() {
    let host = TestNode::new(1, DataType::Counter, 2);
    let run = start(&host);
    let hear = |behind_ms: u64, asked: Instant| {
        for node in [2, 3] {
            run.shards.clock_heard(NodeId(node), host.clock.wall_ms() - behind_ms, asked);
        }
    };
    let asked = host.clock.now();
    hear(700, asked);
    assert_eq!(run.shards.clock_lead_ms(), 700);
    // The peers read their clocks at the end of a round trip of 2 s.
    host.clock.advance(Duration::from_secs(2));
    hear(700, asked);
    assert_eq!(run.shards.clock_lead_ms(), 700);
    hear(0, host.clock.now());
    assert_eq!(run.shards.clock_lead_ms(), 0);
    run.driver.cancel();
}

/// Returns the catalog of three nodes, and their replicas, of which the last two have executed one addition.
async fn cluster_with_duplicate() -> (Catalog, Vec<Replica>) {
    let mut catalog = Catalog::default();
    let node = |id: u64| (NodeId(id), format!("node{id}:1"), Incarnation((id << 32) + 7));
    let nodes = (1..=3).map(node).collect();
    catalog.apply(&CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 1, replicas: 3 });
    catalog.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT });
    let replicas: Vec<_> =
        (1..=3).map(|node| TestNode::new(node, DataType::Counter, 3).open()).collect();
    for replica in &replicas[1..] {
        replica.host.clock.advance(Duration::from_millis(replica.host.node));
        replica.write_as(1, "k", KeyChange::Add(5)).await;
    }
    (catalog, replicas)
}

fn follow(replica: &Replica, cluster: &Catalog, topology: Topology) {
    // The replicas of these tests write under the names of their directories.
    let cluster = Catalog { own_members_from: None, ..cluster.clone() };
    let entry = NamespaceEntry { topology, ..catalog(true).namespaces["n"].clone() };
    let node = NodeId(replica.host.node);
    replica.shard.set_settings(shard_settings(&cluster, &entry, node, ReplicaState::Complete));
}

#[tokio::test(start_paused = true)]
async fn survivor_of_a_recovery_takes_back_its_earlier_duplicate() {
    let (catalog, replicas) = cluster_with_duplicate().await;
    let only =
        OnlyNode { node: NodeId(3), address: "node3:1".to_owned(), incarnation: Incarnation(8) };
    let recovered = catalog.recovered(ClusterId(2), 1, only, &Default::default()).unwrap();
    let recovered = Catalog::decode(&recovered.encode()).unwrap();
    let survivor =
        TestNode { short_incarnation: 8, ..TestNode::new(3, DataType::Counter, 3) }.open();
    follow(&survivor, &recovered, Topology::Mesh);
    replicas[2].send_to(&survivor).await;
    assert!(replicas[1].sync_to(&survivor, usize::MAX, None).await);
    assert_eq!(survivor.value("k").unwrap(), "5");
}

#[tokio::test(start_paused = true)]
async fn first_member_takes_back_the_duplicate_of_a_read_replica() {
    let (catalog, replicas) = cluster_with_duplicate().await;
    replicas[2].send_to(&replicas[0]).await;
    let link = |(from, to)| SiteLink {
        from: NodeId(from),
        to: NodeId(to),
        mode: LinkMode::Push,
        bytes_per_s: None,
        hours: None,
    };
    let links = Topology::Links([(1, 2), (2, 1), (1, 3)].map(link).into());
    for topology in [links, Topology::Mesh] {
        for replica in &replicas {
            follow(replica, &catalog, topology.clone());
        }
        heal(&replicas).await;
        for replica in &replicas {
            assert_eq!(replica.value("k").unwrap(), "5", "{topology:?}");
        }
    }
}
