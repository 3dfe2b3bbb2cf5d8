//! Recognizes the contexts of eventual namespaces that no longer exist.
//!
//! Namespace ids repeat in another cluster, such as one that was restored from a backup. Actors do not.

use crate::Service;
use tetrarch_eventual::{member_in, short_incarnation};
use tetrarch_model::eventual::{Actor, Context, Dot, Member};
use tetrarch_model::{ClusterId, NamespaceId, NodeId};
use tetrarch_placement::Mode;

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

/// Returns the actor of the seed operations of a namespace: no other actor has this id, in any
/// cluster.
pub fn seed_actor(cluster: ClusterId, target: NamespaceId) -> Actor {
    let low =
        |number: u64| u32::try_from(number & u64::from(u32::MAX)).expect("it is masked to 32 bits");
    Actor { node: 0, short_incarnation: low(cluster.0 ^ (cluster.0 >> 32)), run: low(target.0) }
}
