//! Tests of writes to eventual namespaces whose causal context names versions that the node lacks.

use super::*;
use crate::Namespaces;
use crate::eventual::{EventualNamespace, EventualWrite};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Context as Seen, DataType, Dot, KeyChange, KeyContent};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::{Layout, Mode, NamespaceLimits, NodeState, Topology};

const NAME: &str = "notes";

async fn namespace(service: &Service) -> EventualNamespace {
    service.eventual(NAME, &within(service, 5_000)).await.unwrap().expect("it is eventual")
}

/// Puts a value with a context, or deletes the key; returns the write, if one was made.
async fn write(
    at: &Service,
    value: Option<&str>,
    dots: &[Dot],
) -> Result<Option<Dot>, ServiceError> {
    let (space, context) = (namespace(at).await, within(at, 30_000));
    let seen = Some(Seen { namespace: space.id(), dots: dots.to_vec() });
    let write = |change: KeyChange| EventualWrite { seen, ..EventualWrite::from(change) };
    let written = match value {
        Some(value) => {
            let put = KeyChange::Put { value: value.to_owned().into(), content_type: None };
            Some(space.write("k".into(), write(put), &context).await?)
        }
        None => space.delete("k".into(), write(KeyChange::Delete), &context).await?,
    };
    Ok(written.map(|written| written.result.dot))
}

/// Returns three nodes with a namespace, of which the third is cut off.
async fn cluster(world: &Arc<World>, network: &MemoryNetwork, ty: DataType) -> [Service; 3] {
    let nodes = [1, 2, 3].map(|node| world.service_of_both(node, network));
    let request = NamespaceRequest {
        name: NAME.into(),
        mode: Mode::Eventual,
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history: Duration::ZERO,
        data_type: Some(ty),
        topology: Topology::Mesh,
        home: None,
    };
    Namespaces(&nodes[0]).create(request, within(&nodes[0], 5_000)).await.unwrap();
    for node in [1, 2] {
        network.cut(NodeId(node), NodeId(3));
        network.cut(NodeId(3), NodeId(node));
    }
    nodes
}

#[tokio::test(start_paused = true)]
async fn write_waits_for_the_versions_of_its_context() {
    for (ty, value) in [(DataType::Mv, Some("new")), (DataType::Mv, None), (DataType::Lww, None)] {
        let (world, network) = (World::new(), MemoryNetwork::new(7));
        let [first, _second, lagging] = &cluster(&world, &network, ty).await;
        let read = write(first, Some("read"), &[]).await.unwrap().unwrap();
        let error = write(lagging, value, &[read]).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), ("session_behind", Outcome::NotApplied));
        network.heal_all();
        let written = write(lagging, value, &[read]).await.unwrap().expect("the key exists");
        let (space, context) = (namespace(lagging).await, within(lagging, 5_000));
        let view = space.get(&"k".into(), None, &context).await.unwrap().view;
        match value {
            Some(_) => assert_eq!(view.context, [written]),
            None => assert_eq!(view.content, KeyContent::Missing),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn context_does_not_wait_for_writes_that_were_lost_with_a_node() {
    let (world, network) = (World::new(), MemoryNetwork::new(7));
    let [first, _second, lost] = &cluster(&world, &network, DataType::Mv).await;
    write(first, Some("other"), &[]).await.unwrap();
    let read = write(lost, Some("read"), &[]).await.unwrap().unwrap();
    world.edit_catalog(|catalog| {
        catalog.nodes.get_mut(&NodeId(3)).unwrap().state = NodeState::Removed;
    });
    // The first attempt may begin before the other member has reported what it has.
    if write(first, Some("new"), &[read]).await.is_err() {
        write(first, Some("new"), &[read]).await.unwrap();
    }
}
