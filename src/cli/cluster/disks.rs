//! Draws what uses the disk of each node.

use tetrarch_wire::{DiskView, NodeView};

const COLUMNS: [&str; 7] =
    ["keys", "history", "log", "retired", "resharding", "reserved", "available"];

/// Returns a table with a line for each node; nothing if no node reports its disk.
pub(super) fn draw(disks: &[DiskView], nodes: &[NodeView]) -> String {
    let line = |name: &str, cells: [String; 7]| {
        format!("{name:<10}{}\n", cells.map(|cell| format!("{cell:>11}")).concat())
    };
    let head = disks.first().map(|_| line("disk (MiB)", COLUMNS.map(str::to_owned)));
    let rows = disks.iter().map(|disk| {
        let bytes = [
            disk.keys_bytes,
            disk.history_bytes,
            disk.log_bytes,
            disk.retired_bytes,
            disk.resharding_bytes,
            disk.reserved_bytes,
            disk.available_bytes,
        ];
        line(&format!("  node {}", disk.node), bytes.map(|it| it.div_ceil(1 << 20).to_string()))
    });
    let is_silent =
        |node: &&NodeView| !disks.is_empty() && !node.reachable && node.state != "removed";
    let silent = nodes.iter().filter(is_silent);
    let unknown = silent
        .map(|node| line(&format!("  node {}", node.id), COLUMNS.map(|_| "not known".to_owned())));
    head.into_iter().chain(rows).chain(unknown).collect()
}
