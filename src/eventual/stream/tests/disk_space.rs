//! State syncs to a node whose disk has no space for them.

use std::time::Duration;

use super::for_seeds;
use super::world::{World, until};
use crate::shard::sync_space::SyncSpace;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::Topology;
use tetrarch_storage::budget::DiskPressure;

const MIB: u64 = 1 << 20;

#[test]
fn state_sync_that_cannot_fit_waits_for_space() {
    for_seeds(0..1, |seed| async move {
        let mut world = World::new(seed, 2, DataType::Lww, Topology::Mesh).await;
        world.kill(2).await;
        let value = "x".repeat(20_000);
        for key in 0..100 {
            world.put(1, &format!("k{key}"), &value).await;
        }
        world.pass(Duration::from_secs(3)).await;
        world.trim(1);
        world.leave_free(2, Some(MIB));
        world.start(2).await;
        until("the sync is refused", || world.shard(2).missing_sync_bytes().is_some()).await;
        world.put(2, "own", "v").await;
        until("the other node has the write", || world.value(1, "own").is_some()).await;
        assert_eq!(world.run(2).streams.metrics().state_syncs_begun.get(), 0);

        world.leave_free(2, None);
        world.converge().await;
        assert_eq!(world.value(2, "k99"), Some(value));
        assert_eq!(world.shard(2).missing_sync_bytes(), None);
    });
}

#[test]
fn full_disk_ends_only_a_state_sync_that_adds_rows() {
    for_seeds(0..1, |seed| async move {
        let world = World::new(seed, 1, DataType::Lww, Topology::Mesh).await;
        world.put(1, "k", "v").await;
        let shard = world.shard(1);
        let mut growing = [Some(2 * MIB), None].map(|bytes| shard.reserve_for_sync(bytes).unwrap());
        assert!(growing.iter_mut().all(SyncSpace::admits_page));

        world.leave_free(1, Some(0));
        let state = &shard.inner.shard_rows.state;
        assert_eq!(state.disk_budget().available(), 0);
        assert!(state.disk_pressure(&shard.inner.log) >= DiskPressure::Full);
        assert!(!growing.iter_mut().any(SyncSpace::admits_page));
        assert!(shard.reserve_for_sync(Some(shard.row_bytes() + 1)).is_none());
        assert!(shard.reserve_for_sync(Some(shard.row_bytes())).unwrap().admits_page());
    });
}
