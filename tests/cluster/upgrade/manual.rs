//! The commands in the manual of the last release work with this one, and print what its pages show.

use super::{LAST_RELEASE, ROOT, require_commit};
use crate::manual::{Start, run_text};
use crate::support::command::tool;

async fn run_released_page(path: &str, start: Start<'_>) {
    let Some(()) = require_commit(LAST_RELEASE) else { return };
    let name = format!("{LAST_RELEASE}:{path}");
    let text = tool("git", &["-C", ROOT, "show", &name]).unwrap();
    run_text(&name, &text, start).await;
}

/// Declares a test for each page.
macro_rules! pages {
    ($($test:ident: $path:literal, $start:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        #[ignore = "long: runs a page of release 0.6.0"]
        async fn $test() {
            run_released_page($path, Start::$start).await;
        }
    )+};
}

pages! {
    readme: "README.md", Dev;
    tutorial: "docs/guides/tutorial.md", Nothing;
    production: "docs/guides/production.md", Nothing;
    access: "docs/guides/access.md", Dev;
    keys: "docs/guides/keys.md", Dev;
    transactions: "docs/guides/transactions.md", Dev;
    watches: "docs/guides/watches.md", Dev;
    history: "docs/guides/history.md", Dev;
    locks: "docs/guides/locks.md", Dev;
    retries: "docs/guides/retries.md", Dev;
    clients: "docs/guides/clients.md", Dev;
    recipes: "docs/guides/recipes.md", Dev;
    multi_master: "docs/guides/multi-master.md", Dev;
    import: "docs/guides/import.md", Dev;
    sizing: "docs/guides/sizing.md", Dev;
    monitoring: "docs/guides/monitoring.md", Dev;
    backups: "docs/guides/backups.md", Dev;
    web_ui: "docs/guides/web-ui.md", Dev;
    benchmarking: "docs/guides/benchmarking.md", Dev;
    security: "docs/reference/security.md", Nothing;
    operations: "docs/reference/operations.md", Nothing;
    membership: "docs/guides/membership.md", Nothing;
    recovery: "docs/guides/recovery.md", StoppedDev;
    regions: "docs/guides/regions.md", Nothing;
    copies: "docs/guides/copies.md", StoppedDev;
    etcd: "docs/guides/etcd.md", Nothing;
    tls: "docs/guides/tls.md", Nothing;
}
