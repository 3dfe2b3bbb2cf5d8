//! The namespaces of a restore: their names in the cluster, and whether they may be written.
//!
//! Promises: finding them changes nothing. The cluster checks again when it closes them.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_client::{Client, ScanRequest};
use tetrarch_model::zone::is_in_zone;
use tetrarch_placement::Layout;
use tetrarch_runtime::CollectBTree;
use tetrarch_wire::{
    NamespaceCreate, NamespaceView, RestoreProgress, RestoreSource, RestoreTarget, RestoresView,
    UnfinishedRestore,
};

use super::steps;
use crate::error::homes::HomeError;
use crate::error::{BackupError, failed};
use crate::homes::{NewHome, is_home, new_layout};
use crate::sources::Part;

/// The namespace that every cluster has, and that cannot be deleted.
const DEFAULT_NAMESPACE: &str = "default";

/// A namespace to restore.
pub(super) struct Target<'a> {
    /// The namespace in the backup.
    pub(super) namespace: &'a NamespaceView,
    pub(super) source: RestoreSource,
    /// The home that it gets.
    pub(super) home: Option<NewHome>,
    /// Its name in the cluster, and what is written.
    pub(super) progress: RestoreProgress,
    /// The name under which the restore writes.
    pub(super) alias: String,
    /// Whether an earlier run has begun to write it.
    pub(super) is_continued: bool,
}

/// Returns the namespaces to restore, for each part. None of them may have other keys in the cluster.
pub(super) async fn find<'a>(
    parts: &[Part<'a>],
    client: &Client,
    known: &RestoresView,
) -> Result<Vec<Vec<Target<'a>>>, BackupError> {
    let mut all = parts.iter().map(selected).collect::<Result<Vec<_>, _>>()?;
    let mut names = BTreeSet::new();
    if let Some(twice) = all.iter().flatten().find(|target| !names.insert(target.alias.as_str())) {
        return Err(BackupError::SameTarget(twice.alias.clone()));
    }
    let existing = client.namespaces().await;
    let existing = existing.map_err(failed("cannot list the namespaces"))?;
    let existing: BTreeMap<_, _> =
        existing.iter().map(|one| (&one.view.name, &one.view)).collect_btree();
    let filling = known.unfinished.iter().filter(|one| one.filling);
    let filling: BTreeMap<_, _> = filling.map(|one| (&one.progress.name, one)).collect_btree();
    for target in all.iter_mut().flatten() {
        if let Some(UnfinishedRestore { source, progress, .. }) = filling.get(&target.progress.name)
        {
            if *source != target.source {
                let (namespace, backup) = (target.progress.name.clone(), source.backup.clone());
                return Err(BackupError::OtherSource { namespace, backup });
            }
            (target.is_continued, target.progress) = (true, progress.clone());
        } else if let Some(found) = existing.get(&target.progress.name) {
            target.check_existing(found, client).await?;
        }
    }
    check_zones(&all, client).await?;
    Ok(all)
}

/// Refuses a home in a zone without nodes, before the whole backup is read. The cluster checks that they are enough.
async fn check_zones(targets: &[Vec<Target<'_>>], client: &Client) -> Result<(), BackupError> {
    if targets.iter().flatten().all(|target| target.home.is_none()) {
        return Ok(());
    }
    let document = client.cluster_status().await;
    let document = document.map_err(failed("cannot read the cluster's state"))?;
    let Some(placement) = document.status.placement else { return Ok(()) };
    for target in targets.iter().flatten() {
        let Some(NewHome { zone, .. }) = &target.home else { continue };
        if !placement.nodes.iter().any(|node| is_in_zone(&node.zone, zone)) {
            let name = target.progress.name.clone();
            return Err(HomeError::EmptyZone { name, zone: zone.clone() }.into());
        }
    }
    Ok(())
}

fn selected<'a>(Part { manifest, selection }: &Part<'a>) -> Result<Vec<Target<'a>>, BackupError> {
    let known = |name: &String| manifest.namespaces.iter().any(|known| known.name == *name);
    if let Some(missing) = selection.keys().find(|name| !known(name)) {
        return Err(BackupError::NoNamespace(missing.clone()));
    }
    let chunks = steps::count(manifest);
    let mut targets = Vec::new();
    for namespace in &manifest.namespaces {
        let own = selection.is_empty().then_some(&namespace.name);
        let Some(name) = selection.get(&namespace.name).or(own) else { continue };
        let source = RestoreSource {
            backup: manifest.id.clone(),
            namespace: namespace.name.clone(),
            steps: if namespace.mode == "eventual" { 1 } else { chunks },
            cluster: manifest.cluster.clone(),
            moment_ms: manifest.moment_ms,
        };
        targets.push(Target {
            namespace,
            source,
            home: manifest.new_home(namespace)?,
            progress: RestoreProgress { name: name.clone(), ..RestoreProgress::default() },
            alias: name.clone(),
            is_continued: false,
        });
    }
    Ok(targets)
}

impl Target<'_> {
    pub(super) fn is_eventual(&self) -> bool {
        self.namespace.mode == "eventual"
    }

    pub(super) fn is_etcd(&self) -> bool {
        Layout::named(self.layout()).is_some_and(Layout::is_etcd)
    }

    /// Returns the layout that it gets.
    pub(super) fn layout(&self) -> &str {
        new_layout(self.namespace, self.home.as_ref())
    }

    /// Checks that the namespace of this name in the cluster has no keys, and is of the same kind.
    async fn check_existing(
        &self,
        found: &NamespaceView,
        client: &Client,
    ) -> Result<(), BackupError> {
        let name = &found.name;
        if is_home(found) || self.home.is_some() {
            return Err(HomeError::Exists(name.clone()).into());
        }
        let first = ScanRequest { limit: Some(1), keys_only: true, ..ScanRequest::default() };
        let page = client.scan_page(name, &first, None).await;
        if !page.map_err(failed(&format!("cannot read the namespace {name}")))?.items.is_empty() {
            return Err(BackupError::NotEmpty(name.clone()));
        }
        let is_same_kind = found.mode == self.namespace.mode
            && found.data_type == self.namespace.data_type
            && found.layout == self.layout();
        // Nobody has chosen the kind of a new cluster's `default`.
        if !is_same_kind && name != DEFAULT_NAMESPACE {
            return Err(BackupError::OtherKind(name.clone()));
        }
        Ok(())
    }

    /// Returns the namespace as the request that begins a run has it.
    pub(super) fn request(&self) -> RestoreTarget {
        let saved = self.namespace;
        let namespace = NamespaceCreate {
            name: self.progress.name.clone(),
            mode: Some(saved.mode.clone()),
            data_type: saved.data_type.clone(),
            // It is set when all nodes have the keys.
            topology: None,
            layout: (!self.is_eventual()).then(|| self.layout().to_owned()),
            limits: Some(saved.limits),
            quota: saved.quota,
            history: (!self.is_eventual()).then(|| saved.history.clone()),
        };
        let mut target = RestoreTarget::new(namespace, self.source.clone());
        target.home = self.home.as_ref().map(|home| home.zone.clone());
        target.read_zones = self.home.as_ref().map(|home| home.read_zones.clone());
        target
    }
}

/// Returns what the cluster knows of restores.
pub(super) async fn restores(client: &Client) -> Result<RestoresView, BackupError> {
    client.restores().await.map_err(failed("cannot list the unfinished restores"))
}
