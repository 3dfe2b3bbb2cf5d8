//! Translates the module paths in the directives of `--log-level`.
//!
//! An operator may name a package as `tetrarch::peer`, while its log lines have the target `tetrarch_peer`.
//!
//! Promises: a directive that names a target directly keeps its meaning.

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

/// Replaces `tetrarch::NAME` by the target of that package in a list of log directives.
pub(super) fn with_package_targets(directives: &str) -> String {
    directives.split(',').map(with_package_target).collect::<Vec<_>>().join(",")
}

fn with_package_target(directive: &str) -> String {
    let directive = directive.trim();
    let Some(path) = directive.strip_prefix("tetrarch::") else { return directive.to_owned() };
    let first_name = path.split([':', '[', '=']).next().unwrap_or_default();
    if PACKAGES.contains(&first_name) { format!("tetrarch_{path}") } else { directive.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::with_package_targets;

    #[test]
    fn package_paths_are_replaced_by_their_targets() {
        for (given, expected) in [
            ("info,tetrarch::peer=debug", "info,tetrarch_peer=debug"),
            ("info, tetrarch::eventual::stream=trace", "info,tetrarch_eventual::stream=trace"),
            ("tetrarch::consensus[span]=debug", "tetrarch_consensus[span]=debug"),
            ("tetrarch::service", "tetrarch_service"),
        ] {
            assert_eq!(with_package_targets(given), expected);
        }
    }

    #[test]
    fn other_directives_do_not_change() {
        for given in [
            "info,openraft=error",
            "tetrarch::app=debug",
            "tetrarch::peers=debug",
            "tetrarch_peer=debug",
            "tetrarch=debug",
        ] {
            assert_eq!(with_package_targets(given), given);
        }
    }
}
