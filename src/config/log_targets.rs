//! Keeps log filters of released versions working after modules were renamed or moved.
//!
//! A directive of `--log-level` such as `tetrarch_service=debug` selects modules by the prefix of their path. The
//! scripts of operators contain such paths, so a module that has left `tetrarch_service` must still obey it.
//!
//! Promises: a directive that names a current module keeps its meaning.

/// The module paths of version 0.1.0 below `tetrarch::`, and those of 0.2.0. A path precedes the paths of its parent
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

/// The modules that log and have moved since version 0.4.0: the path in that version, and the current one.
const MOVED: &[(&str, &str)] = &[
    ("tetrarch::app", "tetrarch_consensus::background"),
    ("tetrarch_consensus::membership::leader_balancer::fitness", "tetrarch_consensus::fitness"),
    ("tetrarch_consensus::membership::replica_moves", "tetrarch_consensus::compat::replica_moves"),
    ("tetrarch_http::audit", "tetrarch_http::request::audit"),
    ("tetrarch_http::auth", "tetrarch_http::handlers::auth"),
    ("tetrarch_http::server", "tetrarch_http::connection"),
    ("tetrarch_http::server::error", "tetrarch_http::request::error"),
    ("tetrarch_service::backup", "tetrarch_jobs::backup"),
    ("tetrarch_service::cluster", "tetrarch_admin::cluster"),
    ("tetrarch_service::digest", "tetrarch_admin::digest"),
    ("tetrarch_service::etcd", "tetrarch_etcd::store"),
    ("tetrarch_service::history_starts", "tetrarch_jobs::history_starts"),
    ("tetrarch_service::mode_switch", "tetrarch_jobs::mode_switch"),
    (
        "tetrarch_service::mode_switch::inherited::expiry",
        "tetrarch_jobs::mode_switch::record_expiry",
    ),
    ("tetrarch_service::overview", "tetrarch_admin::overview"),
    ("tetrarch_service::routing::rpc_server", "tetrarch_jobs::rpc_server"),
    ("tetrarch_service::timeline", "tetrarch_admin::timeline"),
];

/// The packages that a directive may name as `tetrarch::NAME`.
const PACKAGES: &[&str] = &[
    "admin",
    "bench",
    "cli",
    "client",
    "consensus",
    "eventual",
    "http",
    "jobs",
    "local_cluster",
    "model",
    "peer",
    "placement",
    "runtime",
    "service",
    "storage",
    "wire",
];

/// Replaces the module paths of version 0.1.0 in a list of log directives.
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

/// Adds a directive for each moved module that the given directives select by its old path.
pub fn with_moved_modules(directives: &str) -> String {
    let mut given: Vec<(&str, &str)> = directives
        .split(',')
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())))
        .collect();
    // Of two directives with the same path the later one applies, so the more specific one comes last.
    given.sort_by_key(|(path, _)| path.len());
    let mut all = Vec::new();
    for (old, new) in MOVED {
        let is_named =
            given.iter().any(|(path, _)| new.starts_with(path) && !old.starts_with(path));
        for (path, rest) in &given {
            if let Some(submodule) = suffix(path, old) {
                all.push(format!("{new}{submodule}{rest}"));
            } else if old.starts_with(path) && !new.starts_with(path) && !is_named {
                all.push(format!("{new}{rest}"));
            }
        }
    }
    all.push(directives.to_owned());
    all.join(",")
}

/// Returns the text after a module path, or `None` if the text does not begin with this path.
fn suffix<'a>(text: &'a str, path: &str) -> Option<&'a str> {
    let rest = text.strip_prefix(path)?;
    let is_whole = !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    is_whole.then_some(rest)
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::{MOVED, with_current_modules, with_moved_modules};

    #[test]
    fn moved_modules_obey_the_directives_of_released_versions() {
        let join = "tetrarch_admin::cluster::join";
        for (given, module, is_debug) in [
            ("info,tetrarch_service=debug", join, true),
            ("info,tetrarch::service::cluster::join=debug", join, true),
            ("info,tetrarch_service::cluster::join=debug", "tetrarch_admin::cluster", false),
            ("tetrarch_service::clu=debug,tetrarch_service=warn", join, true),
            ("debug,tetrarch_service=warn", join, false),
            ("info,tetrarch_service::routing=debug", join, false),
            ("tetrarch_service=debug,tetrarch::admin=warn", join, false),
            ("info,tetrarch::http::problem=debug", "tetrarch_http::request::error", true),
            ("info,tetrarch_http::server=debug", "tetrarch_http::request::error", true),
            ("info,tetrarch_http::server=debug", "tetrarch_http::request::audit", false),
            (
                "info,tetrarch::service::switching::drive=debug",
                "tetrarch_jobs::mode_switch::driver",
                true,
            ),
        ] {
            let filter: Targets = with_moved_modules(&with_current_modules(given)).parse().unwrap();
            assert_eq!(filter.would_enable(module, &Level::DEBUG), is_debug, "{given}: {module}");
        }
        assert_eq!(with_moved_modules("info,openraft=error"), "info,openraft=error");
    }

    #[test]
    fn moved_modules_exist() {
        let sources = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (_, new) in MOVED {
            let path = sources.join(new.trim_start_matches("tetrarch_").replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{new}");
        }
    }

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
