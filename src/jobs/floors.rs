//! The [floors](tetrarch_model::floor) that a restore gives to its namespaces.

use std::collections::BTreeMap;

use tetrarch_model::floor::{FLOOR_MAX, floor_above, short_floor_above};
use tetrarch_placement::Catalog;
use tetrarch_placement::restore::{RestoreCommand, RestoreTarget};
use tetrarch_service::error::{ErrorKind, ServiceError};

/// The floors of a restore.
#[derive(Debug)]
pub(crate) struct Floors {
    /// That of the namespaces without a short one.
    pub(crate) common: u64,
    short: BTreeMap<String, u64>,
}

impl Floors {
    /// Chooses the floors of a restore that begins now. `above` is the highest revision or fencing token that its
    /// backups know of. Only a namespace with a number of its own in `etcd_above` can get a short floor: the backups
    /// of release 0.3.0 have none.
    pub(crate) fn choose(
        catalog: &Catalog,
        targets: &BTreeMap<String, RestoreTarget>,
        (mut above, etcd_above): (u64, &BTreeMap<String, u64>),
        wall_ms: u64,
    ) -> Result<Self, ServiceError> {
        let mut short = BTreeMap::new();
        for (name, target) in targets.iter().filter(|(_, target)| target.layout.is_etcd()) {
            let own = etcd_above.get(name).copied();
            let known = catalog.etcd_floor_of_name(name).max(own.unwrap_or(0));
            above = above.max(known);
            if own.is_some() && target.layout.is_unpartitioned_etcd() {
                short.extend(short_floor_above(known, wall_ms).map(|floor| (name.clone(), floor)));
            }
        }
        let common = floor_above(above, wall_ms).ok_or_else(|| {
            let reason = format!(
                "the backup has revisions up to {above}, and those of a restore cannot begin above \
                 {FLOOR_MAX}: restore an earlier backup"
            );
            ErrorKind::Invalid { reason }
        })?;
        Ok(Self { common: common.max(catalog.next_floor(wall_ms)), short })
    }

    /// Returns the command that starts a run with these floors.
    pub(crate) fn start(self, run: u64, namespaces: u64) -> RestoreCommand {
        let Self { common: floor, short } = self;
        match short.is_empty() {
            true => RestoreCommand::Start { run, namespaces, floor },
            false => RestoreCommand::StartShort { run, namespaces, floor, short },
        }
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_model::floor::{FLOOR_MARGIN, SHORT_REVISION_MAX, short_floor_at};
    use tetrarch_model::{ClusterId, Incarnation, NodeId};
    use tetrarch_placement::restore::RestoreSource;
    use tetrarch_placement::{
        CatalogCommand, CatalogReply, Mode, NamespaceLimits, SERVING_FORMAT_MIN,
    };

    use super::*;
    use tetrarch_placement::Layout;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn founded() -> Catalog {
        let (mut catalog, cluster) = (Catalog::default(), ClusterId(1));
        let nodes = vec![(NodeId(1), "node-1:7001".to_owned(), Incarnation(1))];
        catalog.apply(&CatalogCommand::FoundInFormat {
            format: SERVING_FORMAT_MIN,
            cluster,
            nodes,
            groups: 1,
            replicas: 1,
        });
        catalog
    }

    fn step(catalog: &mut Catalog, command: RestoreCommand) {
        let command = CatalogCommand::Restore(command);
        assert!(command.min_format() <= catalog.format());
        let reply = catalog.apply(&command);
        assert!(!matches!(reply, CatalogReply::Refused { .. }), "{reply:?}");
    }

    /// Restores the namespace `n`, and returns its floor.
    fn restore(catalog: &mut Catalog, layout: Layout, own: Option<u64>, wall_ms: u64) -> u64 {
        let (backup, name) = ("b".to_owned(), "n".to_owned());
        let target = RestoreTarget {
            source: RestoreSource { backup, namespace: name.clone(), ..RestoreSource::default() },
            mode: Mode::Linearizable,
            layout,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 60_000,
            data_type: None,
        };
        let targets = [(name.clone(), target)].into();
        let own = own.map(|own| (name, own)).into_iter().collect();
        let floors = Floors::choose(catalog, &targets, (0, &own), wall_ms).unwrap();
        step(catalog, RestoreCommand::Begin { targets });
        let run = catalog.epoch;
        step(catalog, floors.start(run, 1));
        step(catalog, RestoreCommand::Finish { run, namespaces: 1, indexes: [].into() });
        catalog.floor_of(catalog.namespaces["n"].id)
    }

    #[test]
    fn a_floor_is_short_if_client_layout_and_source_allow_it() {
        assert_eq!(restore(&mut founded(), Layout::Etcd, Some(9), NOW_MS), short_floor_at(NOW_MS));
        for (layout, own) in [
            (Layout::Etcd, None),
            (Layout::Kubernetes, Some(9)),
            (Layout::Etcd, Some(NOW_MS * 999)),
        ] {
            assert_eq!(restore(&mut founded(), layout, own, NOW_MS), NOW_MS * 1_000);
        }
    }

    #[test]
    fn a_deleted_namespace_of_the_layout_kubernetes_is_exceeded() {
        let mut catalog = founded();
        restore(&mut catalog, Layout::Kubernetes, None, NOW_MS);
        // Its revisions follow the clock also if it was never restored.
        catalog.floors.clear();
        catalog.apply(&CatalogCommand::DeleteNamespace { name: "n".to_owned() });
        assert!(restore(&mut catalog, Layout::Etcd, Some(9), NOW_MS + 1) > NOW_MS * 1_000);
    }

    #[test]
    fn a_replaced_or_deleted_namespace_is_exceeded_whatever_the_clock() {
        for (is_deleted, own) in [(false, Some(9)), (true, Some(9)), (false, None), (true, None)] {
            let mut catalog = founded();
            let first = restore(&mut catalog, Layout::Etcd, own, NOW_MS);
            if is_deleted {
                catalog.apply(&CatalogCommand::DeleteNamespace { name: "n".to_owned() });
            }
            let mut catalog = Catalog::decode(&catalog.encode()).unwrap();
            let second = restore(&mut catalog, Layout::Etcd, Some(9), NOW_MS - 86_400_000);
            assert!(second >= first + FLOOR_MARGIN);
            assert_eq!(second <= SHORT_REVISION_MAX, own.is_some());
        }
    }
}
