//! Metrics of the node as a whole: its release, what it can serve, its watches, overload, and the quotas.
//!
//! Promises: the metrics of readiness exist in every state of the node, also without a catalog. A usage
//! that is not known is absent, not 0.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use tetrarch_admin::Ceilings;
use tetrarch_admin::{Admin, Readiness};
use tetrarch_placement::catalog::DEFAULT_NAMESPACE;
use tetrarch_service::Service;

/// Writes the metrics. Namespaces have their ids in place of their names unless `has_names` is set.
pub(crate) fn encode(
    admin: &Admin,
    has_names: bool,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let help = "1, with the release that the node runs";
    family(encoder, "build_info", help, "version", [(env!("CARGO_PKG_VERSION"), 1)])?;
    let service = admin.service();
    let Readiness { overall, linearizable, stale, eventual, .. } = admin.readiness();
    single(encoder, "ready", "1 while `/readyz` responds with 200", u64::from(overall))?;
    let help = "1 while this node can serve `linearizable`, `stale` or `eventual` requests, apart from homes";
    let serves = [("linearizable", linearizable), ("stale", stale), ("eventual", eventual)];
    family(encoder, "serves", help, "requests", serves.map(|(kind, can)| (kind, u64::from(can))))?;
    let help = "Open watches; in etcd's API each watched partition counts as one more";
    single(encoder, "watches", help, service.open_watches())?;
    let help = "Tokens that are in use at this node and about to expire";
    single(encoder, "tokens_expiring", help, service.expiring_tokens() as u64)?;
    let limits = admin.limit_usage();
    let help = "Usage of a limit that all users share; `leases` and `once_records` are those of the fullest group";
    family(encoder, "limit_used", help, "limit", limits.iter().map(|(name, it)| (name, it.used)))?;
    let help = "The value from which a shared limit refuses new work, except from its reserve";
    family(encoder, "limit_max", help, "limit", limits.iter().map(|(name, it)| (name, it.max)))?;
    let help = "Voters on this node that lag, and other replicas that do not catch up, by cause";
    family(encoder, "node_lagging_replicas", help, "cause", admin.lagging_replicas())?;
    homes(admin, has_names, encoder)?;
    overload(service, has_names, encoder)?;
    quotas(service, has_names, encoder)?;
    ceilings(service, has_names, encoder)
}

fn homes(admin: &Admin, has_names: bool, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let homes = admin.served_homes();
    if homes.is_empty() {
        return Ok(());
    }
    let help = "1 while this node can serve a namespace that has its home in the zone";
    let mut family = encoder.encode_descriptor("home_served", help, None, MetricType::Gauge)?;
    for (home, is_served) in homes {
        let namespace = if has_names { home.name } else { home.namespace.to_string() };
        let labels = [("namespace", namespace), ("zone", home.zone)];
        gauge(u64::from(is_served)).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

fn overload(
    service: &Service,
    has_names: bool,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let (control, catalog) = (service.admission_control(), service.catalog());
    let help = "Writes and large reads that wait for admission";
    single(encoder, "admission_waiting", help, control.waiting(None) as u64)?;
    let help = "Requests that were refused for overload, by namespace";
    let mut family =
        encoder.encode_descriptor("admission_refusals", help, None, MetricType::Counter)?;
    for (name, entry) in catalog.iter().flat_map(|catalog| &catalog.namespaces) {
        // The default namespace always has a sample, so that the metric is never absent.
        let count = control.refusals(entry.id);
        if count > 0 || name == DEFAULT_NAMESPACE {
            let labels =
                [("namespace", if has_names { name.clone() } else { entry.id.to_string() })];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn quotas(service: &Service, has_names: bool, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let (mut limits, mut used, mut overheads) = (Vec::new(), Vec::new(), Vec::new());
    let (catalog, usage) = (service.catalog(), service.usage());
    for (name, entry) in catalog.iter().flat_map(|catalog| &catalog.namespaces) {
        let Some(quota) = entry.quota else { continue };
        let label = if has_names { name.clone() } else { entry.id.to_string() };
        if let (_keys, Some(bytes)) = service.size_of(entry) {
            let charge = usage.charge(entry.id).unwrap_or_default();
            used.push((label.clone(), bytes.saturating_add(charge.counted_history().unwrap_or(0))));
            overheads.push((label.clone(), charge.overhead));
        }
        limits.push((label, quota));
    }
    let help = "The quota of a namespace that has one";
    family(encoder, "namespace_quota_bytes", help, "namespace", limits)?;
    let help = "Bytes of keys and history that count for the quota; absent while a group has not \
        reported";
    family(encoder, "namespace_quota_used_bytes", help, "namespace", used)?;
    let help = "Bytes of key metadata, locks and lost writes, which may reach the quota or 4 MiB, whichever is more";
    family(encoder, "namespace_quota_overhead_bytes", help, "namespace", overheads)
}

/// Writes the ceilings. Their patterns show the names of namespaces, so without those they are numbered.
fn ceilings(
    service: &Service,
    has_names: bool,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let (mut limits, mut used, mut unreported) = (Vec::new(), Vec::new(), Vec::new());
    if let Some(catalog) = service.catalog() {
        for (number, ceiling) in Ceilings(service).of(&catalog).into_iter().enumerate() {
            let silent = Ceilings(service).unreported(&catalog, &ceiling.pattern);
            let label = if has_names { ceiling.pattern } else { number.to_string() };
            limits.push((label.clone(), ceiling.bytes));
            unreported.push((label.clone(), silent.len() as u64));
            used.push((label, ceiling.charge.used()));
        }
    }
    let help = "Namespaces under the ceiling with a group that does not report; its last known usage counts";
    family(encoder, "ceiling_unreported_namespaces", help, "pattern", unreported)?;
    let help = "The most bytes of all namespaces whose names match a pattern";
    family(encoder, "ceiling_bytes", help, "pattern", limits)?;
    let help = "Bytes of keys and history that count for the ceiling";
    family(encoder, "ceiling_used_bytes", help, "pattern", used)
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

fn single(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    gauge(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)
}

/// Writes a gauge with one label: a sample for each value of the label.
fn family<T: AsRef<str>>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    samples: impl IntoIterator<Item = (T, u64)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (text, value) in samples {
        let labels = [(label, text.as_ref())];
        gauge(value).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
