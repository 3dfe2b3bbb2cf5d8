//! Recognizes the contexts of eventual namespaces that no longer exist.
//!
//! Namespace ids repeat in another cluster, such as one that was restored from a backup. Actors do not.

use tetrarch_eventual::{member_in, short_incarnation};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Context, Dot, Member};
use tetrarch_placement::Mode;

use crate::Service;
use crate::mode_switch::seed_actor;

impl Service {
    /// Returns whether a context is certainly from an eventual namespace that this cluster still has. Only a version
    /// that was written here shows that, and the context of a counter, set or map has no versions.
    pub fn is_current_context(&self, seen: &Context) -> bool {
        let Some(catalog) = self.catalog() else { return false };
        let is_written_here = |&Dot { actor, .. }: &Dot| {
            let member = catalog.nodes.get(&NodeId(actor.node)).map(|entry| {
                let short_incarnation = short_incarnation(entry.incarnation);
                member_in(&catalog, seen.namespace, Member { node: actor.node, short_incarnation })
            });
            member == Some(actor.into()) || actor == seed_actor(catalog.cluster, seen.namespace)
        };
        catalog.namespaces.values().any(|it| it.id == seen.namespace && it.mode == Mode::Eventual)
            && seen.dots.iter().any(is_written_here)
    }
}
