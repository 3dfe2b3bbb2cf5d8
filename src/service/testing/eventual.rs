//! Real eventual shards and streams beside the fake groups, for tests that need both modes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::{FakeLocalGroups, FakeTransport, Service, ServiceMetrics, ServiceParts, World};
use tetrarch_eventual::{EventualRpcServer, Shards, ShardsConfig, StreamMetrics, Streams};
use tetrarch_model::NodeId;
use tetrarch_peer::memory::AcceptAllPeers;
use tetrarch_peer::{MemoryNetwork, MemoryTransport, PeerPool};
use tetrarch_runtime::Env;
use tetrarch_runtime::limits::EVENTUAL_LOG_BYTES;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_storage::disk::SimDisk;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions};
use tetrarch_storage::state::{State, StateMetrics, StateOptions};

impl World {
    /// Creates the service of a node with replicas of both modes.
    pub fn service_of_both(self: &Arc<Self>, node: u64, network: &MemoryNetwork) -> Service {
        let (env, node) = (self.env(), NodeId(node));
        let (shards, streams) = self.shards(node, network, &env);
        let local_groups = FakeLocalGroups::new(self, node, true, &env);
        let service = Service::new(ServiceParts {
            env,
            node,
            local_groups,
            eventual: Arc::new((shards, streams)),
            transport: Arc::new(FakeTransport {
                world: Arc::clone(self),
                node,
                life: self.life(node),
            }),
            metrics: ServiceMetrics::new(&Metrics::default()),
        });
        self.connect(service)
    }

    fn shards(
        &self,
        node: NodeId,
        network: &MemoryNetwork,
        env: &Env,
    ) -> (Arc<Shards>, Arc<Streams>) {
        let (metrics, disk) = (Metrics::default(), Arc::new(SimDisk::new()));
        // Small segments, since the log fills its first one when it is opened.
        let options = LogOptions { segment_bytes: 4 << 20, inline: true, ..LogOptions::default() };
        let log_metrics = LogMetrics::new(&metrics);
        let log = Log::open(disk.clone(), PathBuf::from("log"), options, env, log_metrics).unwrap();
        let (options, state_metrics) = (StateOptions::default(), StateMetrics::new(&metrics));
        let state = State::open(disk, None, options, env, state_metrics, &|_| {}).unwrap();
        let driven = log.clone();
        env.tasks.spawn("driver", async move {
            loop {
                driven.drive();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        let shards = Shards::new(ShardsConfig {
            has_older_peer: Arc::default(),
            node,
            // The value that the catalog of this test cluster has.
            short_incarnation: u32::try_from(node.0).unwrap(),
            env: env.clone(),
            log,
            state,
            catalog: self.catalog.subscribe(),
            log_bytes: EVENTUAL_LOG_BYTES,
        });
        // The catalog of a test survives each crash.
        shards.set_stored_epoch(u64::MAX);
        let policy = Arc::new(AcceptAllPeers { node });
        let peer_pool = Arc::new(MemoryTransport::new(network.clone(), env.clone(), policy));
        let transport = Arc::clone(&peer_pool) as Arc<_>;
        let streams = Streams::new(Arc::clone(&shards), transport, StreamMetrics::new(&metrics));
        peer_pool.set_inbox(Arc::new(EventualRpcServer::new(Arc::clone(&streams))));
        env.tasks.spawn("shards", Arc::clone(&shards).run());
        env.tasks.spawn("streams", Arc::clone(&streams).run());
        (shards, streams)
    }
}
