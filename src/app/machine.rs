//! Describes this node's machine and settings for the reports of its health.

use std::path::PathBuf;
use std::sync::Arc;

use super::backups::Backups;
use tetrarch_admin::health::{
    BackupLocation, BackupReport, DescribeMachine, MachineReport, RefusedPeer,
};
use tetrarch_backup::ScheduleStatus;
use tetrarch_config::Config;
use tetrarch_consensus::Groups;
use tetrarch_consensus::membership::peer_verifier::PeerVerifier;
use tetrarch_runtime::machine::{disk_space, memory_bytes};
use tetrarch_tls::NodeTls;

/// Returns the function that describes this node. `root` is the data directory; without one, nothing is
/// known of the machine.
pub(super) fn describe(
    config: &Config,
    root: Option<PathBuf>,
    certificate: Option<NodeTls>,
    backups: Option<&Backups>,
    groups: &Arc<Groups>,
    verifier: &Arc<PeerVerifier>,
) -> DescribeMachine {
    let (backups, groups) = (backups.map(|backups| backups.status().clone()), Arc::clone(groups));
    let verifier = Arc::clone(verifier);
    let security = &config.security;
    let lacks_tls = security.is_exposed && !security.requires_tls();
    let may_lack_tokens = security.is_exposed && !security.requires_tokens();
    let catalog = groups.catalog();
    Box::new(move || {
        let requires_tokens =
            catalog.borrow().as_ref().is_some_and(|known| known.access.is_required);
        let space = root
            .as_deref()
            .and_then(|root| Some(super::disk_quota::limit(disk_space(root)?, root)));
        let (usage, now) = (groups.disk_usage(), groups.env().clock.now());
        let refused = verifier.refused_peers().into_iter().map(|it| RefusedPeer {
            node: it.node,
            address: it.address,
            rejection: it.rejection,
            age_ms: u64::try_from(now.since(it.at).as_millis()).unwrap_or(u64::MAX),
        });
        MachineReport {
            memory_bytes: memory_bytes().filter(|_| root.is_some()),
            data_bytes: Some(usage.files().iter().map(|(_, bytes)| bytes).sum()),
            disk_usage: Some(usage),
            live_bytes: Some(groups.live_bytes()),
            disk_free_bytes: space.map(|space| space.free_bytes),
            disk_total_bytes: space.map(|space| space.total_bytes),
            inodes: space.and_then(|space| space.inodes),
            refused_peers: refused.collect(),
            disk_trouble: disk_trouble(&groups),
            log_failure: groups.log().poisoned(),
            certificate_ends_ms: certificate.as_ref().map(|tls| tls.end().0),
            backups: backups.as_ref().map(backup_report),
            lacks_tls,
            lacks_tokens: may_lack_tokens && !requires_tokens,
        }
    })
}

fn disk_trouble(groups: &Groups) -> Option<(String, u64)> {
    let since = groups.disk_in_trouble_since()?;
    let age = groups.env().clock.now().since(since);
    let reason = match groups.log().disk_problem(groups.follower_pressure()) {
        Some(trouble) => trouble.to_string(),
        None => "it was in trouble recently".to_owned(),
    };
    Some((reason, u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
}

fn backup_report(status: &ScheduleStatus) -> BackupReport {
    BackupReport {
        every_s: status.every().as_secs(),
        place: status.place().to_string(),
        last_success_ms: status.last_success().map(|seconds| seconds.saturating_mul(1_000)),
        failure: status.failure(),
        found: BackupLocation {
            lacks_backup: status.lacks_backup(),
            is_on_data_disk: status.is_on_data_disk(),
        },
    }
}
