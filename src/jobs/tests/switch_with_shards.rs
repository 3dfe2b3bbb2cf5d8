//! Tests of mode switches with real shards: another driver takes over, writes race with the freeze.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use super::*;
use crate::mode_switch::driver;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{DataType, KeyChange, KeyContent};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::{
    Layout, Mode, ModeSwitchPhase, ModeSwitchTarget, NamespaceLimits, Siblings, Topology,
};
use tetrarch_service::cursor::ScanCursor;
use tetrarch_service::eventual::{EventualScanItem, EventualScanRequest, EventualWrite};

mod repeats;

const NAME: &str = "visits";

const KEYS: u64 = 300;

/// Not a multiple of the number of writers, so that they do not all finish with this write.
const WRITES_BEFORE_SWITCH: u64 = 31;

/// Creates a cluster with a namespace.
async fn cluster(data_type: Option<DataType>) -> (Arc<World>, [Jobs; 3]) {
    cluster_in(World::inline(), &MemoryNetwork::new(7), data_type).await
}

async fn cluster_in(
    world: Arc<World>,
    network: &MemoryNetwork,
    data_type: Option<DataType>,
) -> (Arc<World>, [Jobs; 3]) {
    let services = [1, 2, 3].map(|node| jobs(&world, world.service_of_both(node, network)));
    let request = NamespaceRequest {
        name: NAME.into(),
        mode: if data_type.is_some() { Mode::Eventual } else { Mode::Linearizable },
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::ZERO,
        data_type,
        topology: Topology::Mesh,
        home: None,
    };
    Namespaces(&services[0]).create(request, within(&services[0], 5_000)).await.unwrap();
    if data_type.is_some() {
        for service in &services {
            // Returns once the namespace is open on that node.
            drop(service.eventual(NAME, &within(service, 5_000)).await.unwrap());
        }
    }
    (world, services)
}

fn to(mode: Mode, data_type: Option<DataType>) -> ModeSwitchTarget {
    ModeSwitchTarget {
        mode,
        layout: Layout::Spread,
        history_ms: 0,
        data_type,
        topology: Topology::Mesh,
        siblings: Siblings::Refuse,
        began_ms: 1_780_000_000_000,
    }
}

#[tokio::test(start_paused = true)]
async fn forged_eventual_cursor_stays_in_its_range() {
    let (_world, services) = cluster(Some(DataType::Counter)).await;
    let context = within(&services[0], 10_000);
    let namespace = services[0].eventual(NAME, &context).await.unwrap().expect("it is eventual");
    for key in ["a", "b1", "b2", "c"] {
        namespace
            .write(key.into(), EventualWrite::from(KeyChange::Add(1)), &context)
            .await
            .unwrap();
    }
    for reverse in [false, true] {
        let range = KeyRange::new(b"b", b"", None);
        let scan = EventualScanRequest { range, reverse, ..EventualScanRequest::default() };
        let genuine = namespace.scan(&scan, 1, None, &context).await.unwrap().next.unwrap();
        for edge in [&b""[..], &[u8::MAX; 20]] {
            let forged = ScanCursor::forged(&genuine, Bytes::copy_from_slice(edge));
            let page = namespace.scan(&scan, 10, Some(&forged), &context).await.unwrap();
            let is_inside = |item: &EventualScanItem| matches!(item, EventualScanItem::Key { key, .. } if key.starts_with(b"b"));
            assert!(page.items.iter().all(is_inside), "{:?}", page.items);
        }
    }
}

/// Switches the mode: node 1 drives until it copies, then node 2 continues while node 1 is late.
async fn switch(world: &World, services: &[Jobs; 3], to: ModeSwitchTarget) {
    services[2].switch_namespace(NAME, to, within(&services[2], 20_000)).await.unwrap();
    let reached = async |is_reached: &dyn Fn(&ModeSwitchPhase) -> bool| {
        let mut catalog = world.catalog.subscribe();
        let there = catalog.wait_for(|catalog| {
            let entry = catalog.as_ref().and_then(|catalog| catalog.namespace(NAME));
            let switch = entry.and_then(|entry| entry.switch.as_ref());
            switch.is_some_and(|switch| is_reached(&switch.phase))
        });
        drop(there.await.unwrap());
    };
    let all = async {
        reached(&|phase| *phase != ModeSwitchPhase::Freezing).await;
        world.leader.send_replace(Some(NodeId(2)));
        reached(&|phase| *phase == ModeSwitchPhase::Done).await;
    };
    tokio::select! {
        () = driver::run(services[0].clone()) => unreachable!("the driver never ends"),
        () = driver::run(services[1].clone()) => unreachable!("the driver never ends"),
        () = all => {}
        () = tokio::time::sleep(Duration::from_secs(120)) => {
            let seen = services[2].switch_status(NAME, within(&services[2], 5_000)).await;
            panic!("the mode switch does not complete: {seen:?}");
        }
    }
}

/// Adds until the mode switch rejects the writes, and counts the acknowledged ones in `total`.
async fn add(service: &Jobs, total: &watch::Sender<u64>) {
    let mut acked = 0;
    loop {
        let context = within(service, 5_000);
        // Otherwise the switch is complete, or about to be.
        let Ok(Some(namespace)) = service.eventual(NAME, &context).await else { return };
        let key = Bytes::from(format!("c{}", acked % 5));
        match namespace.write(key, EventualWrite::from(KeyChange::Add(1)), &context).await {
            Ok(_) => {
                acked += 1;
                total.send_modify(|total| *total += 1);
            }
            Err(error) => {
                assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
                if error.code() == "switching" {
                    return;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn switch_to_linearizable_loses_no_racing_write() {
    for yields in [0, 1, 2, 8] {
        switch_during_writes(yields).await;
    }
}

/// Begins the switch `yields` turns of the scheduler after an acknowledgement, so that it meets the
/// next writes at different steps.
async fn switch_during_writes(yields: u32) {
    let (world, services) = cluster(Some(DataType::Counter)).await;
    let (total, mut acked) = watch::channel(0);
    let writers = services.iter().map(|service| add(service, &total));
    let switched = async {
        drop(acked.wait_for(|acked| *acked >= WRITES_BEFORE_SWITCH).await.unwrap());
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        switch(&world, &services, to(Mode::Linearizable, None)).await;
    };
    tokio::join!(futures_util::future::join_all(writers), switched);
    let (mut sum, acked) = (0, *total.borrow());
    for key in ["c0", "c1", "c2", "c3", "c4"] {
        let key = Bytes::from_static(key.as_bytes());
        let context = within(&services[2], 5_000);
        let got = services[2].get(NAME, key, ReadMode::Linearizable, context).await.unwrap();
        let text = got.row.map(|row| String::from_utf8(row.value.to_vec()).unwrap());
        sum += text.map_or(0, |text| text.parse::<u64>().unwrap());
    }
    assert_eq!(sum, acked, "every acknowledged write, once");
    assert!(acked > WRITES_BEFORE_SWITCH, "writes were in flight when the switch began");
    let written = services[0].write(
        NAME,
        Bytes::from_static(b"c0"),
        value("1").into(),
        within(&services[0], 5_000),
    );
    assert!(written.await.is_ok(), "the linearizable namespace accepts writes");
}

#[tokio::test(start_paused = true)]
async fn switch_to_eventual_copies_counters_once() {
    let (world, services) = cluster(None).await;
    let mut expected = BTreeMap::new();
    for number in 0..KEYS {
        let key = Bytes::from(format!("k{number:03}"));
        let value = Bytes::from(number.to_string());
        let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
        let context = within(&services[0], 5_000);
        services[0].write(NAME, key.clone(), op.into(), context).await.unwrap();
        expected.insert(key, number.to_string());
    }
    switch(&world, &services, to(Mode::Eventual, Some(DataType::Counter))).await;
    for service in &services {
        let context = within(service, 5_000);
        let namespace = service.eventual(NAME, &context).await.unwrap().expect("it is eventual");
        for (key, value) in &expected {
            let held = namespace.get(key, None, &context).await.unwrap();
            assert_eq!(held.view.content, KeyContent::Text(value.clone()), "{key:?}");
        }
        let missing = namespace.get(&Bytes::from_static(b"other"), None, &context).await.unwrap();
        assert_eq!(missing.view.content, KeyContent::Missing);
    }
}
