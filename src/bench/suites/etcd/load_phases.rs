//! Measures the phases of the comparison with etcd that are loads without a fault.

use std::sync::Arc;
use std::time::Duration;

use super::clusters::{NODES, StoreCluster};
use super::settings::ComparisonPhase;
use super::table::{Measured, PeerReport, Transfers};
use super::{BATCH, BATCHES, Bench, CONNECTIONS};
use crate::fast_load::LoadConnections;
use crate::fast_load::driver::{Load, PhaseResult, phase};
use crate::fast_load::expected_values::ExpectedValues;
use crate::fast_load::transfers::{
    Accounts, HOT_ACCOUNTS, HOT_CALLERS, TransferLoad, TransferResult,
};
use crate::progress::ProgressEvent;
use crate::resource_usage::ResourceCounters;
use crate::stats::ratio;

/// The accounts of transfers that seldom meet.
const MANY_ACCOUNTS: u64 = 10_000;

/// For how long a lone client is measured right after many.
const AFTER_BURST: Duration = Duration::from_millis(100);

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

    /// Measures plain clients; `None` for a store without them.
    async fn plain(
        &self,
        puts: u64,
        report: &mut PeerReport,
    ) -> Result<Option<PhaseResult>, String> {
        let Some(connections) = self.cluster.plain_connections().await? else { return Ok(None) };
        self.bench.report_step(format!("{}: {CONNECTIONS} plain clients", self.name));
        let duration = self.bench.settings.conditions.duration;
        let load = Load::Closed { callers: CONNECTIONS, puts, duration };
        Ok(Some(self.phase_on(connections, load, report).await))
    }

    async fn phase_on(
        &self,
        connections: Arc<dyn LoadConnections>,
        load: Load,
        report: &mut PeerReport,
    ) -> PhaseResult {
        let result = phase(self.bench.env, connections, self.expected, self.pids, load).await;
        self.note_failures(&result, report);
        result
    }

    fn note_failures(&self, result: &PhaseResult, report: &mut PeerReport) {
        report.count_wrong(self.name, result.wrong);
        if result.failed() > 0 {
            let why = result.first_error.as_deref().unwrap_or("no reason given");
            let all = result.operations.total();
            let text = format!("{}: {} of {all} failed: {why}", self.name, result.failed());
            self.bench.progress.on_event(ProgressEvent::Remark(text.clone()));
            report.remarks.push(text);
        }
    }

    /// Measures the few clients of a usual application: plain ones, if the store has them.
    async fn few_clients(
        &self,
        (operation, puts): (&str, u64),
        measured: &mut Measured,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        let duration = self.bench.settings.conditions.duration;
        // The first follows the heaviest load at once.
        let loads = [
            (1, AFTER_BURST, "1 plain client after a burst"),
            (1, duration, "1 plain client"),
            (16, duration, "16 plain clients"),
        ];
        for (callers, duration, clients) in loads {
            self.bench.report_step(format!("{}: {clients}", self.name));
            let connections = match self.cluster.plain_connections().await? {
                Some(plain) => plain,
                None => self.cluster.connections(callers).await?,
            };
            let load = Load::Closed { callers, puts, duration };
            let result = self.phase_on(connections, load, report).await;
            measured.record(&format!("{operation}, {clients}"), &result);
        }
        Ok(())
    }

    /// Measures the phases whose requests have one key.
    async fn single_key_phases(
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
            measured.record_cpu("PUT, 1 client", single.cpu_us_per_op());
        }
        if includes(ComparisonPhase::Put) {
            report_step(format!("{CONNECTIONS} writers"));
            self.phase(Load::Closed { callers: CONNECTIONS, puts: 100, duration: warmup }, report)
                .await?;
            let put = self
                .phase(Load::Closed { callers: CONNECTIONS, puts: 100, duration }, report)
                .await?;
            measured.put_per_s = Some(put.per_second());
            // The row of this field names three nodes.
            measured.put_cpu_us = put.cpu_us_per_op().filter(|_| conditions.nodes() == NODES);
            measured.put_own_us = put.own_us_per_op();
            let plain = self.plain(100, report).await?;
            measured.plain_put_per_s = plain.as_ref().map(PhaseResult::per_second);
            measured.record_cpu("PUT", put.cpu_us_per_op());
            measured.record_cpu("PUT, plain clients", plain.unwrap_or(put).cpu_us_per_op());
            self.few_clients(("PUT", 100), measured, report).await?;
        }
        if includes(ComparisonPhase::Open) {
            report_step(format!("{} writes a second", conditions.rate));
            let open = Load::Open { callers: CONNECTIONS, rate: conditions.rate, duration };
            let open = self.phase(open, report).await?;
            measured.put_p99_at_rate = Some(open.quantile_ms(0.99));
            measured.record_cpu("PUT at a fixed rate", open.cpu_us_per_op());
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
            let plain = self.plain(0, report).await?;
            measured.plain_get_per_s = plain.as_ref().map(PhaseResult::per_second);
            measured.record_cpu("GET", get.cpu_us_per_op());
            measured.record_cpu("GET, plain clients", plain.unwrap_or(get).cpu_us_per_op());
            self.few_clients(("GET", 0), measured, report).await?;
        }
        Ok(())
    }

    pub(super) async fn run(
        &self,
        measured: &mut Measured,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        let conditions = &self.bench.settings.conditions;
        let (duration, includes) = (conditions.duration, |phase| conditions.includes(phase));
        let report_step = |text: String| self.bench.report_step(format!("{}: {text}", self.name));
        self.single_key_phases(measured, report).await?;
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
                measured.record_cpu("batched write", batches.cpu_us_per_op());
            }
        }
        if includes(ComparisonPhase::Transfer) {
            self.compare_transfers(measured, report).await?;
        }
        Box::pin(self.application_phases(measured)).await?;
        if includes(ComparisonPhase::Fill) {
            report_step("filling".to_owned());
            let fill = self.phase(Load::Fill { callers: CONNECTIONS, size: 1 }, report).await?;
            measured.record_cpu("PUT of a new key", fill.cpu_us_per_op());
            let rss = ResourceCounters::read(&[], self.pids).await.rss_kib.into_iter().max();
            #[allow(clippy::cast_precision_loss, reason = "a figure for display needs no more")]
            let mib = rss.map(|kib| kib as f64 / 1_024.0);
            measured.rss_mib = mib;
        }
        Ok(())
    }

    async fn compare_transfers(
        &self,
        measured: &mut Measured,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        let connections = self.cluster.connections(1).await?;
        // The JSON gateway of etcd is used without transactions.
        if connections.batch_max(1) == 0 {
            return Ok(());
        }
        self.bench.report_step(format!("{}: transfers", self.name));
        measured.checked_transfers = self.transfers(false, report).await?;
        measured.record_cpu("real transfer", measured.checked_transfers.cpu_us);
        measured.record_cpu("real transfer, hot keys", measured.checked_transfers.hot_cpu_us);
        measured.transfers = match connections.can_add() {
            true => measured.checked_transfers,
            false => self.transfers(true, report).await?,
        };
        Ok(())
    }

    async fn transfers(
        &self,
        is_blind: bool,
        report: &mut PeerReport,
    ) -> Result<Transfers, String> {
        let duration = self.bench.settings.conditions.duration;
        let short = duration / 3;
        let load = |callers, prefix, count, duration| {
            let accounts = Accounts::Random { prefix, count };
            TransferLoad { callers, accounts, warmup: duration / 3, duration, is_blind }
        };
        let many =
            self.transfer(load(CONNECTIONS, "accounts/", MANY_ACCOUNTS, duration), report).await?;
        let put =
            self.phase(Load::Closed { callers: 1, puts: 100, duration: short }, report).await?;
        let alone = self.transfer(load(1, "alone/", MANY_ACCOUNTS, short), report).await?;
        let hot = self.transfer(load(HOT_CALLERS, "hot/", HOT_ACCOUNTS, duration), report).await?;
        Ok(Transfers {
            per_s: Some(many.phase.per_second()),
            tries: many.tries_per_transfer(),
            alone_to_put: Some(alone.phase.quantile_ms(0.5) / put.quantile_ms(0.5)),
            hot_per_s: Some(hot.phase.per_second()),
            hot_tries: hot.tries_per_transfer(),
            hot_longest_ms: Some(hot.phase.quantile_ms(1.0)),
            cpu_us: many.phase.cpu_us_per_op(),
            hot_cpu_us: hot.phase.cpu_us_per_op(),
            hot_failed: Some(ratio(hot.phase.failed(), 1)),
        })
    }

    async fn transfer(
        &self,
        load: TransferLoad,
        report: &mut PeerReport,
    ) -> Result<TransferResult, String> {
        let connections = self.cluster.connections(load.callers).await?;
        let result = load.run(connections, self.pids, self.bench.env).await?;
        report.checked += result.checked;
        self.note_failures(&result.phase, report);
        Ok(result)
    }
}
