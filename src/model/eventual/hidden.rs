//! Finds the versions of a map that reads do not return, because their path also has content of a preferred kind.
//!
//! A map is a JSON document, and a *node* is what it has at one path. The map is stored as *cells*: one for each plain
//! value (a *register*), counter, set element or mark that an object exists. A cell has a *version* for each concurrent
//! write, and a *dot* is the id of that write.
//!
//! Concurrent writes can give one node an object, a set, a counter and a plain value. Reads return the first of these,
//! and the others are *hidden*: `{"a": {"b": 2}}` hides `{"a": 1}`. A hidden version is lost, because the next write
//! that could uncover it removes it, although its client has never seen it.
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
    /// The node at each prefix of that path: for `a.b`, those at `a` and at `a.b`.
    nodes: Vec<Node>,
    found: Vec<Hidden>,
}

/// What the cells so far have put at one path.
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
        self.move_to(&field.path);

        // The path of a set's element ends with the element, so its node is one level higher.
        let own_and_above = self.nodes.get_mut(..field.node_path().len()).unwrap_or_default();
        let Some((node, above)) = own_and_above.split_last_mut() else { return };
        for parent in above {
            parent.show(NodeKind::Object, winner);
        }
        node.add(field.kind, cell, winner);
    }

    /// Returns the hidden versions of the cells so far, and is then ready for another map.
    pub fn finish(&mut self) -> Vec<Hidden> {
        self.close_nodes_after(0);
        self.path.clear();
        std::mem::take(&mut self.found)
    }

    /// Closes the nodes that are not on this path, and opens those that are new.
    fn move_to(&mut self, path: &[Bytes]) {
        let shared_depth = self.path.iter().zip(path).take_while(|(old, new)| old == new).count();
        self.close_nodes_after(shared_depth);
        path.clone_into(&mut self.path);
        self.nodes.resize_with(path.len(), Node::default);
    }

    /// Collects the hidden versions of the nodes below this depth. Cells come in order, so these nodes get no more.
    fn close_nodes_after(&mut self, depth: usize) {
        for Node { shown, versions } in self.nodes.drain(depth..) {
            let Some((shown_kind, by)) = shown else { continue };
            let hidden = versions.into_iter().filter(|(kind, _)| *kind < shown_kind);
            self.found.extend(hidden.map(|(_, dot)| Hidden { dot, by }));
        }
    }
}

impl Node {
    /// Adds a cell of this node. `winner` is the dot of its latest version.
    fn add(&mut self, field_kind: FieldKind, cell: &Cell, winner: Dot) {
        let kind = NodeKind::of(field_kind);
        self.show(kind, winner);
        match field_kind {
            FieldKind::Exists => {}
            // The other versions of a register lose to the winner, whatever else the node has.
            FieldKind::Register => self.versions.push((kind, winner)),
            FieldKind::Counter | FieldKind::Element => {
                // A write that replaces a counter by an integer is its base: concurrent additions count from that
                // integer. So it is part of the counter, and not a register that the counter hides.
                let base = cell.base().map(|(dot, _)| (NodeKind::Register, dot));
                if let Some(version) = self.versions.iter_mut().find(|one| Some(**one) == base) {
                    version.0 = NodeKind::Counter;
                }
                self.versions.extend(cell.live.keys().map(|dot| (kind, *dot)));
            }
        }
    }

    /// Makes this kind the one that reads return, if they prefer it to the one so far.
    fn show(&mut self, kind: NodeKind, dot: Dot) {
        if self.shown.is_none_or(|(shown, _)| shown < kind) {
            self.shown = Some((kind, dot));
        }
    }
}
