//! Converts the settings of a node to those of its components.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::error::AppError;
use tetrarch_config::{AuditSettings, ClusterEntry, Config};
use tetrarch_consensus::SelfDescription;
use tetrarch_consensus::membership::bootstrap::BootstrapPlan;
use tetrarch_consensus::membership::identity::BootstrapRecord;
use tetrarch_consensus::quiesce::QuiesceTiming;
use tetrarch_consensus::raft::group::RaftTiming;
use tetrarch_eventual::Streams;
use tetrarch_http::{AuditLog, HttpOptions};
use tetrarch_peer::PeerSecurity;
use tetrarch_peer::handshake::candidate::CandidateCheck;
use tetrarch_placement::NodeAttributes;
use tetrarch_runtime::machine::memory_limit_bytes;
use tetrarch_runtime::{CollectBTree, Env};
use tetrarch_service::memory::MemoryBudget;

/// Returns what the node reports of itself to the driver of replica changes.
pub(super) fn about(config: &Config, streams: &Arc<Streams>) -> SelfDescription {
    let streams = Arc::clone(streams);
    SelfDescription {
        attributes: NodeAttributes { zone: config.zone.clone(), is_reader: config.is_reader },
        finalize_after: config.finalize_after,
        founds_auto_groups: matches!(&config.entry, ClusterEntry::Found(new) if !new.is_groups_given),
        has_handed_over: Box::new(move || streams.has_handed_over()),
    }
}

/// Returns the options of the HTTP server.
pub(super) fn http_options(
    config: &Config,
    peers: PeerSecurity,
    env: &Env,
) -> Result<HttpOptions, AppError> {
    let security = &config.security;
    let open = |audit: &AuditSettings| {
        let failed = |source| AppError::AuditLog { file: audit.file.display().to_string(), source };
        AuditLog::open(&audit.file, audit.includes_data, env).map_err(failed)
    };
    Ok(HttpOptions {
        watches_max: config.watches_max.unwrap_or(tetrarch_service::limits::WATCHES_MAX),
        is_https: security.requires_tls(),
        has_open_metrics: security.has_open_metrics,
        host_names: security.host_names.clone(),
        checks_host_names: security.checks_host_names(),
        admits_backups_by_nodes: security.admin_token_hash.is_some()
            && config.backup.as_ref().is_some_and(|backup| backup.token_file.is_none()),
        cors_origins: security.cors_origins.clone(),
        must_require_auth: security.requires_tokens(),
        audit: security.audit.as_ref().map(open).transpose()?,
        candidates: CandidateCheck {
            security: peers,
            source: config.peer_source,
            ..CandidateCheck::default()
        },
        ..HttpOptions::default()
    })
}

/// Warns about settings that differ from those with which the cluster was created.
pub(super) fn warn_of_other_settings(config: &Config, record: &BootstrapRecord) {
    let ClusterEntry::Found(bootstrap) = &config.entry else { return };
    // A node that joined does not know with how many replicas the cluster was created.
    let is_replicas_given = bootstrap.is_replicas_given && record.replicas != 0;
    let settings = [
        ("groups", bootstrap.is_groups_given, bootstrap.groups, record.groups),
        ("replicas", is_replicas_given, bootstrap.replicas, record.replicas),
    ];
    for (setting, given, wanted, has) in settings {
        if given && wanted != has {
            tracing::warn!(
                setting,
                wanted,
                has,
                "the setting has no effect: the cluster was created with another value; `tetrarch cluster set` changes it"
            );
        }
    }
}

/// Returns the timing of the groups.
pub(super) fn raft_timing(config: &Config, groups: u64) -> RaftTiming {
    let heartbeat = config.quiesce_heartbeat();
    RaftTiming {
        heartbeat: config.heartbeat(groups),
        keep_entries: config.log.keep_entries,
        quiesce: config.quiesce.map(|idle| QuiesceTiming { idle, heartbeat }),
    }
}

/// Returns the plan for a new cluster; one without members if this node does not found any.
pub(super) fn plan(config: &Config) -> BootstrapPlan {
    match &config.entry {
        ClusterEntry::Found(settings) => BootstrapPlan {
            founders: settings.members.iter().cloned().collect_btree(),
            groups: settings.groups,
            replicas: settings.replicas,
            wait: settings.wait,
        },
        ClusterEntry::Join(_) | ClusterEntry::Recover => BootstrapPlan {
            founders: BTreeMap::new(),
            groups: 0,
            replicas: 0,
            wait: Duration::ZERO,
        },
    }
}

/// Sets the size of the memory budget: the setting, or what suits the memory of the machine.
pub(super) fn size_memory_budget(budget: &MemoryBudget, config: &Config) {
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    match config.memory_budget_bytes {
        Some(limit) => budget.set_limit(bytes(limit)),
        None => budget.set_default_limit(memory_limit_bytes().map(bytes)),
    }
    tetrarch_runtime::buffers::set_limit(budget.limit());
}
