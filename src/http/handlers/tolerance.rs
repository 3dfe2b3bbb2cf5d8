//! What the cluster can lose at this moment, as JSON and as metrics.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use tetrarch_admin::ClusterView;
use tetrarch_placement::{FaultTolerance, ZoneTolerance};
use tetrarch_wire::ToleranceView;

/// Converts what the cluster can lose into its JSON type.
pub(crate) fn view(cluster: &ClusterView) -> Option<ToleranceView> {
    let tolerance = cluster.fault_tolerance.as_ref()?;
    let mut view = ToleranceView::default();
    view.nodes = tolerance.nodes;
    view.groups_without_majority = tolerance.without_majority.iter().map(|group| group.0).collect();
    view.critical_nodes = tolerance.critical_nodes.iter().map(|node| node.0).collect();
    for (name, zone) in &tolerance.zones {
        let list = if zone.can_be_lost { &mut view.zones } else { &mut view.critical_zones };
        list.push(name.clone());
    }
    Some(view)
}

type ZoneGauge = (&'static str, &'static str, fn(&ZoneTolerance) -> Option<i64>);

const ZONES: [ZoneGauge; 2] = [
    (
        "zone_loss_tolerated",
        "1 if every group but the homes keeps a majority without the zone",
        |zone| Some(i64::from(zone.can_be_lost)),
    ),
    (
        "zone_majority_groups",
        "Groups other than homes with half of their votes or more in the zone, unless it has all voters of the cluster",
        |zone| i64::try_from(zone.majority_of.len()).ok().filter(|_| !zone.has_all_voters),
    ),
];

/// Writes the metrics.
pub(crate) fn encode_metrics(
    tolerance: &FaultTolerance,
    encoder: &mut DescriptorEncoder<'_>,
) -> Result<(), fmt::Error> {
    let help = "Nodes that can fail beside those that lag or that this node does not reach; -1 without a majority";
    let nodes = tolerance.nodes.map_or(-1, u64::cast_signed);
    let name = "node_failures_tolerated";
    ConstGauge::new(nodes).encode(encoder.encode_descriptor(
        name,
        help,
        None,
        MetricType::Gauge,
    )?)?;
    if tolerance.zones.is_empty() {
        return Ok(());
    }
    for (name, help, read) in ZONES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (zone, of_zone) in &tolerance.zones {
            if let Some(value) = read(of_zone) {
                ConstGauge::new(value).encode(family.encode_family(&[("zone", zone.as_str())])?)?;
            }
        }
    }
    Ok(())
}
