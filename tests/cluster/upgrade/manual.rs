//! The commands in the manual of the last release work with this one, and print what its pages show,
//! apart from the listed differences.

use super::{LAST_RELEASE, ROOT, require_commit};
use crate::manual::{Start, run_text};
use crate::support::command::tool;

/// The end of the output of a transaction without `else` whose condition fails. The changelog names its exit code.
const UNMET: &str = "\nerror: a condition did not hold";

/// What differs from a page: a part of its output, and what follows that part now.
const DIFFERENCES: [(&str, &str, &str); 4] = [
    ("guides/locks.md", "a condition did not hold; revision …", UNMET),
    ("guides/recipes.md", "a condition did not hold; revision 10", UNMET),
    ("guides/tutorial.md", "a condition did not hold; revision 7", UNMET),
    ("guides/recovery.md", "and this --data-dir", "…"),
];

/// Runs a page, whose name is relative to the manual's folder.
async fn run_released_page(page: &str, start: Start<'_>) {
    let Some(()) = require_commit(LAST_RELEASE) else { return };
    let name = format!("{LAST_RELEASE}:./{page}");
    let mut text = tool("git", &["-C", &format!("{ROOT}/docs"), "show", &name]).unwrap();
    for (_, part, addition) in DIFFERENCES.iter().filter(|(changed, ..)| *changed == page) {
        assert!(text.contains(part), "{name} lacks {part:?}");
        text = text.replace(part, &format!("{part}{addition}"));
    }
    run_text(&name, &text, start).await;
}

/// Declares a test for each page.
macro_rules! pages {
    ($($test:ident: $page:literal, $start:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        #[ignore = "long: runs a page of release 0.6.0"]
        async fn $test() {
            run_released_page($page, Start::$start).await;
        }
    )+};
}

pages! {
    readme: "../README.md", Dev;
    tutorial: "guides/tutorial.md", Nothing;
    production: "guides/production.md", Nothing;
    access: "guides/access.md", Dev;
    keys: "guides/keys.md", Dev;
    transactions: "guides/transactions.md", Dev;
    watches: "guides/watches.md", Dev;
    history: "guides/history.md", Dev;
    locks: "guides/locks.md", Dev;
    retries: "guides/retries.md", Dev;
    clients: "guides/clients.md", Dev;
    recipes: "guides/recipes.md", Dev;
    multi_master: "guides/multi-master.md", Dev;
    import: "guides/import.md", Dev;
    sizing: "guides/sizing.md", Dev;
    monitoring: "guides/monitoring.md", Dev;
    backups: "guides/backups.md", Dev;
    web_ui: "guides/web-ui.md", Dev;
    benchmarking: "guides/benchmarking.md", Dev;
    security: "reference/security.md", Nothing;
    operations: "reference/operations.md", Nothing;
    membership: "guides/membership.md", Nothing;
    recovery: "guides/recovery.md", StoppedDev;
    regions: "guides/regions.md", Nothing;
    copies: "guides/copies.md", StoppedDev;
    etcd: "guides/etcd.md", Nothing;
    tls: "guides/tls.md", Nothing;
}
