//! Finds the versions of a map that reads do not return, because their path also has content of a preferred kind.
//!
//! Concurrent writes can give one path an object, a set, a counter and a plain value. Reads return the first of these, and
//! the others are *hidden*. A hidden version is lost: the next write that could uncover it removes it as unseen.
//!
//! Promises: the finder keeps only the dots along one path, so it can follow a scan of any size.

use bytes::Bytes;

use super::cell::Cell;
use super::document::NodeKind;
use super::dot::Dot;
use super::op::{Field, FieldKind};

/// A hidden version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hidden {
    /// Its dot.
    pub dot: Dot,
    /// A write of the content that reads return instead.
    pub by: Dot,
}

/// Takes the cells of one map in the order of their fields.
#[derive(Debug, Default)]
pub struct HiddenFinder {
    /// The path of the last cell.
    path: Vec<Bytes>,
    /// What is known of each prefix of that path, from the length 1 on.
    nodes: Vec<Node>,
    found: Vec<Hidden>,
}

#[derive(Debug, Default)]
struct Node {
    /// The preferred kind so far, and a write of it.
    shown: Option<(NodeKind, Dot)>,
    /// The versions that would be returned if their kind were the preferred one.
    versions: Vec<(NodeKind, Dot)>,
}

impl HiddenFinder {
    /// Adds the next cell.
    pub fn add(&mut self, field: &Field, cell: &Cell) {
        let Some((winner, _)) = cell.winner() else { return };
        let shared = self.path.iter().zip(&field.path).take_while(|(a, b)| a == b).count();
        self.close_nodes_after(shared);
        self.path.clone_from(&field.path);
        self.nodes.resize_with(self.path.len(), Node::default);

        let own_and_above = self.nodes.get_mut(..field.node_path().len()).unwrap_or_default();
        let Some((node, above)) = own_and_above.split_last_mut() else { return };
        for parent in above {
            parent.show(NodeKind::Object, winner);
        }
        let kind = NodeKind::of(field.kind);
        node.show(kind, winner);
        match field.kind {
            FieldKind::Exists => {}
            // Its other versions are outranked within the cell.
            FieldKind::Register => node.versions.push((kind, winner)),
            FieldKind::Counter | FieldKind::Element => {
                // The integer from which a counter counts is part of its value.
                let base = cell.base().map(|(dot, _)| (NodeKind::Register, dot));
                if let Some(version) = node.versions.iter_mut().find(|one| Some(**one) == base) {
                    version.0 = NodeKind::Counter;
                }
                node.versions.extend(cell.live.keys().map(|dot| (kind, *dot)));
            }
        }
    }

    /// Returns the hidden versions of the cells so far, and is then ready for another map.
    pub fn finish(&mut self) -> Vec<Hidden> {
        self.close_nodes_after(0);
        self.path.clear();
        std::mem::take(&mut self.found)
    }

    fn close_nodes_after(&mut self, depth: usize) {
        for Node { shown, versions } in self.nodes.drain(depth..) {
            let Some((shown_kind, by)) = shown else { continue };
            let hidden = versions.into_iter().filter(|(kind, _)| *kind < shown_kind);
            self.found.extend(hidden.map(|(_, dot)| Hidden { dot, by }));
        }
    }
}

impl Node {
    fn show(&mut self, kind: NodeKind, dot: Dot) {
        if self.shown.is_none_or(|(shown, _)| shown < kind) {
            self.shown = Some((kind, dot));
        }
    }
}
