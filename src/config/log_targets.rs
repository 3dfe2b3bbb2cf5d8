//! The conversion of old module paths in `--log-level` to the current ones.
//!
//! Why it exists: a directive such as `tetrarch::convergence=debug` names a module, and the scripts
//! of operators may contain module paths of version 0.1.0.
//!
//! Promises: a directive that names a current module keeps its meaning.

/// The old and the current module paths below `tetrarch::`. A path precedes the paths of its parent
/// modules, since the first match applies.
const RENAMED: &[(&str, &str)] = &[
    ("consensus::quiet::drive", "consensus::quiesce::driver"),
    ("consensus::quiet::gate", "consensus::quiesce::replica_state"),
    ("consensus::quiet::parks", "consensus::quiesce::followers"),
    ("consensus::tend::doomed", "consensus::maintenance::namespace_purge"),
    ("consensus::tend::figures", "consensus::maintenance::usage_reports"),
    ("consensus::tend::home", "consensus::maintenance::remote_leases"),
    ("convergence::stream::exchange", "eventual::stream::namespace_sync"),
    ("convergence::stream::inbox", "eventual::stream::rpc_server"),
    ("convergence::stream::rows", "eventual::stream::row_sync"),
    ("convergence::stream::skew", "eventual::stream::clock_skew"),
    ("service::switching::drive", "service::mode_switch::driver"),
    ("service::watch::follow", "service::watch::follower"),
    ("storage::log::fill", "storage::log::preallocate"),
    ("storage::state::kept", "storage::state::history_file"),
    ("consensus::barrier", "consensus::reads::read_barrier"),
    ("consensus::door", "consensus::membership::peer_verifier"),
    ("consensus::founding", "consensus::membership::bootstrap"),
    ("consensus::group", "consensus::raft::group"),
    ("consensus::hosting", "consensus::membership::local_replicas"),
    ("consensus::inbox", "consensus::rpc_server"),
    ("consensus::ingress", "consensus::raft::proposal_queue"),
    ("consensus::leadership", "consensus::membership::leader_balancer"),
    ("consensus::machine", "consensus::raft::state_machine"),
    ("consensus::marks", "consensus::reads::commit_reports"),
    ("consensus::moves", "consensus::membership::replica_moves"),
    ("consensus::network", "consensus::raft::network"),
    ("consensus::quiet", "consensus::quiesce"),
    ("consensus::tend", "consensus::maintenance"),
    ("consensus::upkeep", "consensus::maintenance::log_gc"),
    ("consensus::witness", "consensus::membership::rollback_detector"),
    ("convergence::audit", "eventual::shard::audit"),
    ("convergence::registry", "eventual::shards"),
    ("convergence::worker", "eventual::shard::worker"),
    ("http::change", "http::keys::write"),
    ("http::gate", "http::server::middleware"),
    ("http::problem", "http::server::error"),
    ("http::serve", "http::server::accept"),
    ("peer::dispatch", "peer::serve"),
    ("peer::lab", "peer::fault_injection"),
    ("peer::peers", "peer::pool"),
    ("service::inbox", "service::routing::rpc_server"),
    ("service::line", "service::locks::waiter"),
    ("service::pursue", "service::routing::retry"),
    ("service::read_index", "service::routing::read_index"),
    ("service::switching", "service::mode_switch"),
    ("convergence", "eventual"),
];

/// The packages whose modules were modules of `tetrarch` in version 0.1.0.
const PACKAGES: &[&str] = &[
    "bench",
    "cli",
    "client",
    "consensus",
    "eventual",
    "http",
    "local_cluster",
    "model",
    "peer",
    "placement",
    "runtime",
    "service",
    "storage",
    "wire",
];

/// Replaces old module paths in a list of log directives by the current ones.
pub(super) fn with_current_modules(directives: &str) -> String {
    directives.split(',').map(with_current_module).collect::<Vec<_>>().join(",")
}

fn with_current_module(directive: &str) -> String {
    let directive = directive.trim();
    let Some(path) = directive.strip_prefix("tetrarch::") else { return directive.to_owned() };
    let new = RENAMED.iter().find_map(|(old, new)| Some(format!("{new}{}", suffix(path, old)?)));
    let path = new.as_deref().unwrap_or(path);
    match PACKAGES.iter().find(|package| suffix(path, package).is_some()) {
        Some(_) => format!("tetrarch_{path}"),
        None => format!("tetrarch::{path}"),
    }
}

/// Returns the text after a module path, or `None` if the text does not begin with this path.
fn suffix<'a>(text: &'a str, path: &str) -> Option<&'a str> {
    let rest = text.strip_prefix(path)?;
    let is_whole = !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    is_whole.then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::with_current_modules;

    #[test]
    fn old_module_paths_are_replaced_by_current_ones() {
        for (given, expected) in [
            ("tetrarch::convergence=debug", "tetrarch_eventual=debug"),
            (
                "info, tetrarch::convergence::stream::rows=trace",
                "info,tetrarch_eventual::stream::row_sync=trace",
            ),
            ("tetrarch::consensus::quiet[span]=debug", "tetrarch_consensus::quiesce[span]=debug"),
            ("tetrarch::service::pursue", "tetrarch_service::routing::retry"),
            ("tetrarch::peer=debug", "tetrarch_peer=debug"),
        ] {
            assert_eq!(with_current_modules(given), expected);
        }
    }

    #[test]
    fn other_directives_do_not_change() {
        for given in [
            "info,openraft=error",
            "tetrarch::app=debug",
            "tetrarch::convergences=debug",
            "tetrarch=debug",
        ] {
            assert_eq!(with_current_modules(given), given);
        }
    }
}
