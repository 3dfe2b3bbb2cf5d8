//! Measures the phases of the comparison with etcd that are loads without a fault.

use std::sync::Arc;
use std::time::Duration;

use super::clusters::StoreCluster;
use super::settings::ComparisonPhase;
use super::table::{Measured, PeerReport, Transfers};
use super::{BATCH, BATCHES, Bench, CONNECTIONS};
use crate::fast_load::LoadConnections;
use crate::fast_load::driver::{Load, PhaseResult, phase};
use crate::fast_load::expected_values::ExpectedValues;
use crate::progress::ProgressEvent;
use crate::resource_usage::ResourceCounters;
use crate::stats::ratio;

/// The callers and the accounts of transfers that seldom meet.
const MANY_ACCOUNTS: (u64, u64) = (CONNECTIONS, 10_000);

/// Those of transfers that always do.
const HOT_ACCOUNTS: (u64, u64) = (64, 10);

/// Measures the phases of one cluster that are loads.
pub(super) struct LoadPhases<'a> {
    pub(super) bench: &'a Bench<'a>,
    pub(super) name: &'a str,
    pub(super) cluster: &'a dyn StoreCluster,
    pub(super) expected: &'a Arc<ExpectedValues>,
    pub(super) pids: &'a [u32],
}

impl LoadPhases<'_> {
    async fn phase(&self, load: Load, report: &mut PeerReport) -> Result<PhaseResult, String> {
        Ok(self.phase_on(self.cluster.connections(load.callers()).await?, load, report).await)
    }

    /// Returns the operations per second of plain clients; `None` for a store without them.
    async fn plain(&self, puts: u64, report: &mut PeerReport) -> Result<Option<f64>, String> {
        let Some(connections) = self.cluster.plain_connections().await? else { return Ok(None) };
        self.bench.report_step(format!("{}: {CONNECTIONS} plain clients", self.name));
        let duration = self.bench.settings.conditions.duration;
        let load = Load::Closed { callers: CONNECTIONS, puts, duration };
        Ok(Some(self.phase_on(connections, load, report).await.per_second()))
    }

    async fn phase_on(
        &self,
        connections: Arc<dyn LoadConnections>,
        load: Load,
        report: &mut PeerReport,
    ) -> PhaseResult {
        let result = phase(self.bench.env, connections, self.expected, self.pids, load).await;
        report.wrong += result.wrong;
        if result.failed() > 0 {
            let why = result.first_error.as_deref().unwrap_or("no reason given");
            let all = result.operations.total();
            let text = format!("{}: {} of {all} failed: {why}", self.name, result.failed());
            self.bench.progress.on_event(ProgressEvent::Remark(text.clone()));
            report.remarks.push(text);
        }
        result
    }

    pub(super) async fn run(
        &self,
        measured: &mut Measured,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        let (conditions, name) = (&self.bench.settings.conditions, self.name);
        let duration = conditions.duration;
        let warmup = duration.min(Duration::from_secs(2));
        let includes = |phase| conditions.includes(phase);
        let report_step = |text: String| self.bench.report_step(format!("{name}: {text}"));
        if includes(ComparisonPhase::Single) {
            report_step("1 writer".to_owned());
            self.phase(Load::Closed { callers: 1, puts: 100, duration: warmup / 2 }, report)
                .await?;
            let single =
                self.phase(Load::Closed { callers: 1, puts: 100, duration }, report).await?;
            measured.put_alone = Some(single.quantile_ms(0.5));
        }
        if includes(ComparisonPhase::Put) {
            report_step(format!("{CONNECTIONS} writers"));
            self.phase(Load::Closed { callers: CONNECTIONS, puts: 100, duration: warmup }, report)
                .await?;
            let put = self
                .phase(Load::Closed { callers: CONNECTIONS, puts: 100, duration }, report)
                .await?;
            measured.put_per_s = Some(put.per_second());
            measured.put_cpu_us = put.cpu_us_per_op();
            measured.put_own_us = put.own_us_per_op();
            measured.plain_put_per_s = self.plain(100, report).await?;
        }
        if includes(ComparisonPhase::Open) {
            report_step(format!("{} writes a second", conditions.rate));
            let open = Load::Open { callers: CONNECTIONS, rate: conditions.rate, duration };
            let open = self.phase(open, report).await?;
            measured.put_p99_at_rate = Some(open.quantile_ms(0.99));
        }
        if includes(ComparisonPhase::Get) {
            report_step(format!("{CONNECTIONS} readers"));
            self.phase(Load::Closed { callers: CONNECTIONS, puts: 0, duration: warmup }, report)
                .await?;
            let get = self
                .phase(Load::Closed { callers: CONNECTIONS, puts: 0, duration }, report)
                .await?;
            measured.get_per_s = Some(get.per_second());
            measured.get_own_us = get.own_us_per_op();
            measured.plain_get_per_s = self.plain(0, report).await?;
        }
        if includes(ComparisonPhase::Batch) {
            let size = self
                .cluster
                .connections(BATCHES)
                .await?
                .batch_max(conditions.value_bytes)
                .min(BATCH);
            // The JSON gateway of etcd is used without batches.
            if size > 0 {
                report_step(format!("batches of {size}"));
                let batches =
                    self.phase(Load::Batches { callers: BATCHES, size, duration }, report).await?;
                measured.batch_per_s = Some(batches.per_second());
            }
        }
        if includes(ComparisonPhase::Transfer) {
            measured.transfers = self.transfers(report).await?;
        }
        if includes(ComparisonPhase::Fill) {
            report_step("filling".to_owned());
            self.phase(Load::Fill { callers: CONNECTIONS, size: 1 }, report).await?;
            let rss = ResourceCounters::read(&[], self.pids).await.rss_kib.into_iter().max();
            #[allow(clippy::cast_precision_loss, reason = "a figure for display needs no more")]
            let mib = rss.map(|kib| kib as f64 / 1_024.0);
            measured.rss_mib = mib;
        }
        Ok(())
    }

    async fn transfers(&self, report: &mut PeerReport) -> Result<Transfers, String> {
        // The JSON gateway of etcd is used without transactions.
        if self.cluster.connections(1).await?.batch_max(1) == 0 {
            return Ok(Transfers::default());
        }
        self.bench.report_step(format!("{}: transfers", self.name));
        let duration = self.bench.settings.conditions.duration;
        let short = duration / 3;
        let load = |(callers, accounts), duration| Load::Transfers { callers, accounts, duration };
        self.phase(load(MANY_ACCOUNTS, short), report).await?;
        let many = self.phase(load(MANY_ACCOUNTS, duration), report).await?;
        let put =
            self.phase(Load::Closed { callers: 1, puts: 100, duration: short }, report).await?;
        let alone = self.phase(load((1, MANY_ACCOUNTS.1), short), report).await?;
        let hot = self.phase(load(HOT_ACCOUNTS, short), report).await?;
        Ok(Transfers {
            per_s: Some(many.per_second()),
            alone_to_put: Some(alone.quantile_ms(0.5) / put.quantile_ms(0.5)),
            hot_per_s: Some(hot.per_second()),
            hot_longest_ms: Some(hot.quantile_ms(1.0)),
            hot_failed: Some(ratio(hot.failed(), 1)),
        })
    }
}
