//! The directory for Prometheus. Each node has its own file of targets, so that adding one changes no file.

use std::path::{Path, PathBuf};

use super::files;
use super::node::Node;
use crate::CommandError;

const DIR: &str = "prometheus";

/// Writes all files but the targets and the token, which only a running cluster creates.
pub(super) fn write(cluster: &Path, ca: &str) -> Result<(), CommandError> {
    let contents = [
        ("prometheus.yml", include_str!("../../packaging/prometheus.yml")),
        (
            "prometheus-rules.yaml",
            include_str!("../../packaging/chart/files/prometheus-rules.yaml"),
        ),
        (
            "grafana-dashboard.json",
            include_str!("../../packaging/chart/files/grafana-dashboard.json"),
        ),
        ("tetrarch-ca.pem", ca),
    ];
    files::write_all(&cluster.join(DIR), &contents)
}

/// Returns the file that makes a node a target.
pub(super) fn target(cluster: &Path, node: &Node) -> PathBuf {
    cluster.join(DIR).join(format!("targets/{}.yml", node.name()))
}

pub(super) fn write_target(cluster: &Path, node: &Node) -> Result<(), CommandError> {
    files::write(&target(cluster, node), &format!("- targets: [\"{}\"]\n", node.address))
}
