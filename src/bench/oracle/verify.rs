//! Reads all keys after a run, compares them with the oracle, and computes the losses.
//!
//! Why it exists: results of a store that violates its guarantees, or of a load that miscounts,
//! must not be published. `wrong` must be 0; the losses that a mode allows are separate figures.
//!
//! | workload | where nothing may be lost | where it may |
//! |---|---|---|
//! | ycsb | the acknowledged write with the highest revision is there | all sites return the same; each acknowledged write is current, superseded or lost, by receipt; reads return the current ones; the lost ones are those that follow from what each client had read |
//! | counter | the sum is exact, except for additions with an unknown outcome | the difference is the error |
//! | transfer | each balance is exact, as a counter is | what accounts have too much is created, what they lack is destroyed |
//! | cart, profile, inventory | nothing is lost, reappears or is oversold | counted |
//!
//! Promises: the first few wrong results are described as text.

#[cfg(test)]
mod tests;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use super::counters::MoneyFigures;
use super::lost_writes::trace;
use super::values::{ReadAge, Write};
use crate::limits::{BENCH_CHECK_CONCURRENCY, BENCH_EXAMPLES_MAX, BENCH_FATES_MAX};
use crate::load::operations::{
    WorkloadRunner, field_name, fields_of, integer_of, items_of, number_of,
};
use crate::load::workload::{PROFILE_FIELDS, STOCK, Workload};
use crate::mode::Mode;
use crate::results::{CartFigures, Loss, Run, SumFigures, Verified};
use crate::run_stats::RunStats;
use crate::stats::ratio;
use crate::targets::{Fate, OperationError, ReadView};
use tetrarch_runtime::boxed;

/// The acknowledged writes of cells with exact losses.
#[derive(Debug, Default)]
struct TracedWrites {
    writes: u64,
    lost: u64,
    without_effect: u64,
}

/// The results so far.
#[derive(Debug, Default)]
struct Findings {
    verified: Verified,
    loss: Loss,
    traced: TracedWrites,
    sum: SumFigures,
    added: u64,
    cart: CartFigures,
    fields_lost: u64,
    oversold: u64,
    money: MoneyFigures,
    followed: usize,
    has_blind_writes: bool,
    /// Writes with numbers up to this one were made before the load.
    filled: u64,
}

impl Findings {
    /// Returns how many of these writes were acknowledged and belong to the load.
    fn acked_by_load(&self, writes: &[Write]) -> u64 {
        let is_of_load = |write: &&Write| write.is_acked() && write.number > self.filled;
        count(writes.iter().filter(is_of_load).count())
    }

    fn check(&mut self, right: bool, text: impl FnOnce() -> String) {
        self.verified.checked += 1;
        if right {
            return;
        }
        self.verified.wrong += 1;
        if self.verified.examples.len() < BENCH_EXAMPLES_MAX {
            self.verified.examples.push(text());
        }
    }
}

/// Verifies a run. The first `filled` writes in the oracle were made before the load: they are
/// verified too, but belong to no share.
#[boxed]
pub async fn verify(runner: &WorkloadRunner, stats: &RunStats, filled: u64, run: &mut Run) {
    let findings = Mutex::new(Findings { filled, ..Findings::default() });
    compare_counts(runner, stats, &mut findings.lock());
    let keys = runner.oracle.values.len() / runner.workload.fields();
    let keys = if runner.workload.is_ycsb() { runner.oracle.values.len() } else { keys };
    let order = (0..keys).map(|n| shuffled(n, keys));
    stream::iter(order)
        .for_each_concurrent(BENCH_CHECK_CONCURRENCY, |key| {
            let findings = &findings;
            async move {
                if let Err(error) = check_key(runner, key, findings).await {
                    findings.lock().check(false, || format!("{}: {error}", runner.key(key)));
                }
            }
        })
        .await;
    let mut findings = findings.into_inner();
    finish(runner, &mut findings, run).await;
    run.verified = findings.verified;
}

/// Returns all numbers below `of` once, in an order that is independent of their own: the first
/// keys are the most frequently written.
fn shuffled(n: u64, of: u64) -> u64 {
    // A prime that no realistic number of keys is a multiple of.
    n.wrapping_mul(2_654_435_761) % of.max(1)
}

/// Compares the oracle with the load's own count.
fn compare_counts(runner: &WorkloadRunner, stats: &RunStats, findings: &mut Findings) {
    let changed = findings.filled + stats.changed();
    let (recorded, open) = (runner.oracle.acked(), runner.oracle.open());
    findings.check(recorded == changed, || {
        format!("{changed} changes were acknowledged, but {recorded} are in the oracle")
    });
    findings
        .check(open == 0, || format!("{open} changes were begun and never ended in the oracle"));
    let Verified { checked, wrong, examples, .. } = stats.checked_reads();
    findings.verified.checked += checked;
    findings.verified.wrong += wrong;
    findings.verified.examples.extend(examples);
}

async fn check_key(
    runner: &WorkloadRunner,
    key: u64,
    findings: &Mutex<Findings>,
) -> Result<(), OperationError> {
    let is_used = match runner.workload {
        Workload::Cart => runner.oracle.carts.is_used(key),
        Workload::Counter | Workload::Inventory => runner.oracle.sums.of(key) != (0, 0),
        Workload::Transfer => true,
        Workload::Profile => {
            let mut cells = (0..PROFILE_FIELDS).map(|field| key * PROFILE_FIELDS + field);
            cells.any(|cell| !runner.oracle.values.cell(cell).lock().writes().is_empty())
        }
        _ => !runner.oracle.values.cell(key).lock().writes().is_empty(),
    };
    if !is_used {
        return Ok(());
    }
    let name = runner.key(key);
    let view = runner.target.read_back(1, &name).await?;
    if !runner.mode.is_strong() {
        for site in 2..=runner.target.sites() {
            let other = runner.target.read_back(site, &name).await?;
            findings.lock().check(other.values == view.values, || {
                format!("{name}: site {site} returns another value than site 1")
            });
        }
    }
    match runner.workload {
        Workload::Counter | Workload::Inventory | Workload::Transfer => {
            sum(runner, key, &view, &mut findings.lock());
        }
        Workload::Cart => cart(runner, key, &view, &mut findings.lock()),
        Workload::Profile => profile(runner, key, &view, &mut findings.lock()),
        _ if runner.mode.is_strong() => newest(runner, key, &view, &mut findings.lock()),
        _ => fates(runner, key, &view, findings).await?,
    }
    Ok(())
}

/// Checks for a linearizable namespace that the last acknowledged write is there.
fn newest(runner: &WorkloadRunner, key: u64, view: &ReadView, findings: &mut Findings) {
    let cell = runner.oracle.values.cell(key).lock();
    let name = || runner.key(key);
    let returned = view.values.first().and_then(|returned| number_of(&returned.value));
    let returned = returned.and_then(|number| cell.find(number));
    findings.loss.writes += findings.acked_by_load(cell.writes());
    let Some(returned) = returned else {
        let was_written = cell.writes().iter().any(Write::is_acked);
        findings.check(!was_written, || format!("{}: an acknowledged write is missing", name()));
        return;
    };
    if returned.is_unknown() {
        findings.verified.blurred += 1;
        return;
    }
    let last = cell.writes().iter().filter(|write| write.is_acked()).max_by_key(|w| w.order);
    let right = last.is_some_and(|last| last.number == returned.number && returned.is_acked());
    findings.check(right, || {
        let last = last.map(|last| (last.number, last.order));
        let returned = (returned.number, returned.order, returned.end.map(|(_, end)| end));
        format!("{}: the last acknowledged write is {last:?}, but {returned:?} is there", name())
    });
}

/// Checks for an eventual namespace that each acknowledged write has a fate, and that reads return
/// the current ones.
async fn fates(
    runner: &WorkloadRunner,
    key: u64,
    view: &ReadView,
    findings: &Mutex<Findings>,
) -> Result<(), OperationError> {
    let name = runner.key(key);
    let writes = runner.oracle.values.cell(key).lock().writes().to_vec();
    let returned: Vec<&str> = view.values.iter().filter_map(|s| s.name.as_deref()).collect();
    {
        let mut findings = findings.lock();
        let is_single = !runner.mode.is_lww() || view.values.len() <= 1;
        findings
            .check(is_single, || format!("{name}: {} values in place of one", view.values.len()));
        for returned in &view.values {
            let number = number_of(&returned.value);
            let write = writes.iter().find(|write| Some(write.number) == number);
            let right = write.is_some_and(|write| write.is_unknown() || write.is_acked());
            findings.check(right, || {
                format!("{name}: returns a value that was never written or was refused")
            });
        }
        if findings.followed >= BENCH_FATES_MAX {
            return Ok(());
        }
        findings.followed += writes.len();
        findings.verified.blurred += u64::from(writes.iter().any(Write::is_unknown));
    }
    let mut lost = Vec::new();
    let mut current = Vec::new();
    let acked = writes.iter().filter(|write| write.is_acked());
    for receipt in acked.filter_map(|write| write.name.as_deref()) {
        let fate = runner.target.fate(&name, receipt).await?.unwrap_or(Fate::Unknown);
        match fate {
            Fate::Lost => lost.push(receipt.to_owned()),
            Fate::Current => current.push(receipt),
            Fate::Superseded | Fate::Merged | Fate::Unknown => {}
        }
        let mut findings = findings.lock();
        *findings.loss.fates.entry(fate.name().to_owned()).or_default() += 1;
        let right = match fate {
            Fate::Unknown | Fate::Merged => false,
            Fate::Lost => runner.mode.is_lww(),
            Fate::Current | Fate::Superseded => true,
        };
        findings.check(right, || format!("{name}: the fate of {receipt} is {}", fate.name()));
    }
    let mut findings = findings.lock();
    let load = findings.acked_by_load(&writes);
    findings.loss.writes += load;
    findings.has_blind_writes |= writes.iter().any(|write| write.replaces.is_none());
    let right = current.iter().all(|receipt| returned.contains(receipt));
    findings
        .check(right, || format!("{name}: {current:?} are current, but reads return {returned:?}"));
    if let Some(traced) = trace(&writes, &returned) {
        // A receipt cannot tell whether a blind write was meant to replace another.
        if writes.iter().all(|write| write.replaces.is_some()) {
            let hidden: Vec<_> =
                traced.lost.iter().filter(|receipt| !lost.contains(receipt)).collect();
            findings.check(hidden.is_empty(), || {
                format!("{name}: lost by lineage, and no receipt says so: {hidden:?}")
            });
            let lost_though_seen =
                lost.iter().filter(|receipt| !traced.lost.contains(*receipt)).count();
            findings.loss.lost_though_seen += count(lost_though_seen);
        }
        findings.traced.writes += load;
        findings.traced.lost += count(traced.lost.len());
        findings.traced.without_effect += traced.without_effect;
    }
    Ok(())
}

fn sum(runner: &WorkloadRunner, key: u64, view: &ReadView, findings: &mut Findings) {
    let (added, unknown) = runner.oracle.sums.of(key);
    let is_stock = runner.workload == Workload::Inventory;
    let began = if is_stock { STOCK } else { 0 };
    let actual = integer_of(view) - began;
    findings.sum.expected += added;
    findings.sum.actual += actual;
    findings.sum.unknown += unknown;
    findings.added += added.unsigned_abs();
    findings.verified.blurred += u64::from(unknown > 0);
    let side =
        if actual > added { &mut findings.money.created } else { &mut findings.money.destroyed };
    *side += actual.abs_diff(added).saturating_sub(unknown);
    if runner.mode.is_strong() || runner.mode == Mode::Counter {
        let right = actual.abs_diff(added) <= unknown;
        findings.check(right, || {
            format!(
                "{}: {added} were added, {unknown} are unknown, {actual} is there",
                runner.key(key)
            )
        });
    }
    if is_stock {
        let oversold = (-added).saturating_sub(STOCK).max(0).unsigned_abs();
        findings.oversold += oversold;
        let right = !runner.mode.is_strong() || oversold == 0;
        findings.check(right, || format!("{}: {oversold} items were oversold", runner.key(key)));
    }
}

fn cart(runner: &WorkloadRunner, cart: u64, view: &ReadView, findings: &mut Findings) {
    let check = runner.oracle.carts.check(cart, &items_of(view));
    findings.cart.carts += 1;
    findings.cart.expected += check.known;
    findings.cart.lost += check.lost;
    findings.cart.resurrected += check.resurrected;
    findings.check(check.invented == 0, || {
        format!("{}: {} items that were never added", runner.key(cart), check.invented)
    });
    let keeps_additions = runner.mode.is_strong() || matches!(runner.mode, Mode::Set | Mode::Mv);
    findings.check(!keeps_additions || check.lost == 0, || {
        format!("{}: {} items were lost", runner.key(cart), check.lost)
    });
    let keeps_removals = runner.mode.is_strong() || runner.mode == Mode::Set;
    findings.check(!keeps_removals || check.resurrected == 0, || {
        format!("{}: {} removed items reappeared", runner.key(cart), check.resurrected)
    });
}

fn profile(runner: &WorkloadRunner, key: u64, view: &ReadView, findings: &mut Findings) {
    let fields = fields_of(view);
    for field in 0..PROFILE_FIELDS {
        let cell = runner.oracle.values.cell(key * PROFILE_FIELDS + field).lock();
        if !cell.writes().iter().any(Write::is_acked) {
            continue;
        }
        let returned = fields.get(&field_name(field)).and_then(serde_json::Value::as_u64);
        let age = cell.read_age(returned, runner.env.clock.now());
        let name = || format!("{}, {}", runner.key(key), field_name(field));
        match age {
            ReadAge::Behind(0, _) => findings.verified.checked += 1,
            ReadAge::Behind(behind, _) => {
                findings.fields_lost += 1;
                let is_allowed = runner.mode.is_lww();
                findings.check(is_allowed, || {
                    format!("{}: the last {behind} writes were lost", name())
                });
            }
            ReadAge::Unknown => findings.verified.blurred += 1,
            ReadAge::Wrong => {
                findings.check(false, || format!("{}: the value was never written", name()));
            }
        }
    }
}

fn count(of: usize) -> u64 {
    u64::try_from(of).unwrap_or(u64::MAX)
}

/// Writes the results to the run.
async fn finish(runner: &WorkloadRunner, findings: &mut Findings, run: &mut Run) {
    let store_count = match runner.target.store_loss_count().await {
        Ok(store_count) => store_count,
        Err(error) => {
            findings
                .check(false, || format!("the store's count of losses cannot be read: {error}"));
            None
        }
    };
    match runner.workload {
        Workload::Counter | Workload::Inventory => {
            let differs = findings.sum.actual.abs_diff(findings.sum.expected);
            findings.sum.error =
                ratio(differs.saturating_sub(findings.sum.unknown), findings.added);
            // Each addition without effect is a write without effect.
            findings.loss.writes = runner.oracle.sums.acked();
            findings.loss.effective = findings.sum.error;
            run.counter = Some(findings.sum.clone());
            if runner.workload == Workload::Inventory {
                run.invariant_breaks = Some(findings.oversold);
            }
        }
        Workload::Transfer => {
            let (moved, total) = (runner.oracle.sums.acked(), findings.sum.actual);
            run.money = Some(MoneyFigures { moved, total, ..findings.money });
            return;
        }
        Workload::Cart => run.cart = Some(findings.cart.clone()),
        Workload::Profile => run.profile_fields_lost = Some(findings.fields_lost),
        _ => {
            findings.loss.direct = ratio(findings.traced.lost, findings.traced.writes);
            findings.loss.effective = ratio(findings.traced.without_effect, findings.traced.writes);
        }
    }
    if let Some(store_count) = store_count.filter(|_| runner.mode.is_lww()) {
        let oracle = &runner.oracle;
        let (writes, unknown) = match runner.workload {
            Workload::Counter | Workload::Inventory => (oracle.sums.acked(), findings.sum.unknown),
            Workload::Cart => (oracle.carts.acked(), oracle.carts.unknown()),
            _ => (oracle.values.acked().saturating_sub(findings.filled), oracle.values.unknown()),
        };
        // The store also counts the writes whose clients got no acknowledgement.
        let [direct, effective] =
            [store_count.direct, store_count.effective].map(|lost| ratio(lost, writes + unknown));
        (findings.loss.metered_direct, findings.loss.metered_effective) =
            (Some(direct), Some(effective));
        // The writes that can be followed stand for all, unless they are few. The store's count cannot always help:
        // it includes blind writes, which a linearizable namespace overwrites too.
        let are_few = findings.traced.writes.saturating_mul(2) < findings.loss.writes;
        if runner.workload == Workload::YcsbF && are_few && !findings.has_blind_writes {
            (findings.loss.direct, findings.loss.effective) = (direct, effective);
        } else if !runner.workload.is_ycsb() {
            findings.loss.direct = direct;
            findings.loss.writes = writes;
        }
    }
    let counted = runner.workload.is_ycsb() || run.counter.is_some() || runner.mode.is_lww();
    run.loss = counted.then(|| findings.loss.clone()).filter(|loss| loss.writes > 0);
}
