//! Tests a node behind a link of little bandwidth.

use super::for_seeds;
use super::world::World;
use crate::stream::limits::STREAM_SILENCE_MAX;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::DataType;

#[test]
fn node_behind_slow_link_receives_each_operation_once() {
    const BYTES: u64 = 300_000;
    for_seeds(0..1, |seed| async move {
        let mut world = World::of_long_values(seed, 3, DataType::Lww).await;
        world.kill(3).await;
        world.put(1, "k", &"v".repeat(usize::try_from(BYTES).unwrap())).await;
        world.converge().await;
        // The one message takes longer than a source may be silent.
        let rate = BYTES / (STREAM_SILENCE_MAX.as_secs() + 3);
        let sources = [NodeId(1), NodeId(2)];
        for source in sources {
            world.network.set_bandwidth(source, NodeId(3), Some(rate));
        }
        world.start(3).await;
        world.converge().await;
        let sent = sources.map(|source| world.network.bytes_sent(source, NodeId(3)));
        assert!(sent.iter().sum::<u64>() < BYTES + BYTES / 10, "{sent:?}");
    });
}
