//! The phases of the comparison in which a node fails.
//!
//! Promises: the phase `kill` uses the cluster that has had the load; every other fault has new
//! nodes. etcd has neither members without a replica nor quiesced groups, and no such phases.

use std::time::Duration;

use super::Bench;
use super::clusters::NodeFault;
use super::clusters::{NODES, StoreCluster, TetrarchCluster, options};
use super::failover_gap::{FailoverGaps, Situation, gaps};
use super::members::EtcdCluster;
use super::settings::ComparisonPhase;
use super::table::{Measured, WaitingGaps};
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::limits::BENCH_GAP_WRITE_TIMEOUT;
use crate::test_cluster::TestClusterOptions;

/// The minimum time for which writers go on after a fault: until the nodes have closed their
/// connections to a silent one.
const WATCHED_MIN: Duration = Duration::from_secs(4);

/// Returns the remark that explains the gaps.
pub(super) fn remark() -> String {
    format!(
        "After a fault, waiting clients send the next PUT when the store has responded to the last one, as etcd's \
         client library does; the other gaps are those of clients that abandon a PUT after {} ms. All use a \
         node that has not failed.",
        BENCH_GAP_WRITE_TIMEOUT.as_millis()
    )
}

impl Bench<'_> {
    /// Measures the phase `kill`.
    pub(super) async fn kill(
        &self,
        name: &str,
        cluster: &mut dyn StoreCluster,
        measured: &mut Measured,
    ) -> Result<(), String> {
        let gaps = self.gaps(name, cluster, NodeFault::Kill, Situation::Busy).await?;
        (measured.gap_led, measured.gap_others) = (gaps.led, gaps.others);
        measured.waiting.kill = gaps.waiting;
        Ok(())
    }

    /// Measures the phases of Tetrarch that need new nodes.
    pub(super) async fn tetrarch_faults(
        &self,
        name: &str,
        pair: usize,
        measured: &mut Measured,
    ) -> Result<(), String> {
        let conditions = &self.settings.conditions;
        let measure = async |fault, situation| {
            let root = self.settings.root.join(format!("tetrarch-{pair}-faults"));
            // Groups have three replicas.
            let nodes =
                conditions.nodes().max(NODES + u64::from(situation == Situation::NoReplica));
            let options = TestClusterOptions { nodes, ..options(root, conditions.groups) };
            let behaviour = ClientBehaviour { http2: conditions.http2, ..Default::default() };
            let cluster = TetrarchCluster::with_options(options, behaviour, self.env).await?;
            if situation == Situation::Quiesced {
                cluster.wait_until_quiesced().await?;
            }
            self.last_gaps(name, Box::new(cluster), fault, situation).await
        };
        if conditions.includes(ComparisonPhase::Stop) {
            let gaps = measure(NodeFault::Stop, Situation::Busy).await?;
            (measured.gap_led_stop, measured.waiting.stop) = (gaps.led, gaps.waiting);
        }
        for (phase, situation, waiting) in [
            (ComparisonPhase::NoReplica, Situation::NoReplica, &mut measured.waiting_no_replica),
            (ComparisonPhase::Quiesced, Situation::Quiesced, &mut measured.waiting_quiesced),
        ] {
            if conditions.includes(phase) {
                let kill = measure(NodeFault::Kill, situation).await?.waiting;
                let stop = measure(NodeFault::Stop, situation).await?.waiting;
                *waiting = WaitingGaps { kill, stop };
            }
        }
        Ok(())
    }

    /// Measures the phase of etcd that needs new members.
    pub(super) async fn etcd_faults(
        &self,
        name: &str,
        pair: usize,
        measured: &mut Measured,
    ) -> Result<(), String> {
        let (settings, conditions) = (self.settings, &self.settings.conditions);
        if conditions.includes(ComparisonPhase::Stop) {
            let root = settings.root.join(format!("etcd-{pair}-faults"));
            let cluster = EtcdCluster::start(
                &settings.program,
                conditions.nodes(),
                root,
                conditions.api,
                self.env,
            );
            let cluster = Box::new(cluster.await?);
            let gaps = self.last_gaps(name, cluster, NodeFault::Stop, Situation::Busy).await?;
            (measured.gap_led_stop, measured.waiting.stop) = (gaps.led, gaps.waiting);
        }
        Ok(())
    }

    /// Measures the gaps, and stops the cluster.
    async fn last_gaps(
        &self,
        name: &str,
        mut cluster: Box<dyn StoreCluster>,
        fault: NodeFault,
        situation: Situation,
    ) -> Result<FailoverGaps, String> {
        let gaps = self.gaps(name, &mut *cluster, fault, situation).await?;
        cluster.stop().await;
        Ok(gaps)
    }

    async fn gaps(
        &self,
        name: &str,
        cluster: &mut dyn StoreCluster,
        fault: NodeFault,
        situation: Situation,
    ) -> Result<FailoverGaps, String> {
        let detail = match situation {
            Situation::Busy => "",
            Situation::NoReplica => ", no replica",
            Situation::Quiesced => ", quiesced",
        };
        self.report_step(format!("{name}: {}{detail}", fault.name()));
        let watched = self.settings.conditions.duration.max(WATCHED_MIN);
        gaps(self.env, cluster, fault, situation, watched).await
    }
}
