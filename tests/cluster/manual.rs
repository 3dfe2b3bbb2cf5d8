//! The commands of the guides work, and print what the pages show.
//!
//! The `console` blocks of a page run in order, in one shell, in an empty directory, against real
//! nodes. Only the ports are exchanged, and the ids that earlier commands have printed.
//!
//! `TETRARCH_MANUAL_BIN` names another program, and `TETRARCH_MANUAL_DOCS` another directory with
//! the pages, such as those of a package.

mod filtered;
mod output;
mod page;
mod sandbox;
mod terminal;

use std::path::PathBuf;

use crate::support::command::require_tool;
use crate::support::host_disk;
use crate::support::wait::wait_until;
use output::Values;
use page::Example;
use terminal::Terminal;

/// Commands that change nothing, and show a state that the cluster reaches by itself. A reader repeats
/// them until they show it.
const OBSERVING: [&str; 5] = [
    "tetrarch backup list",
    "tetrarch cluster status",
    "tetrarch cluster health",
    "tetrarch cluster explain",
    "tetrarch ns convergence",
];

/// What runs before the first command of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start<'a> {
    /// The page starts its nodes.
    Nothing,
    /// The page says that its examples use the cluster of `tetrarch dev`.
    Dev,
    /// The page says that it uses the directories of such a cluster, with the key `greeting`.
    StoppedDev,
    /// The test has prepared the cluster at this URL.
    At(&'a str),
}

/// The line of a page after which its examples need another start. `PAGE#2` names them, and `PAGE` those before.
const NEW_START: &str = "<!-- The examples below begin anew. -->";

fn read(name: &str) -> String {
    let own = || PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("docs");
    let dir = std::env::var_os("TETRARCH_MANUAL_DOCS").map_or_else(own, PathBuf::from);
    std::fs::read_to_string(dir.join(name.trim_end_matches("#2"))).unwrap()
}

fn examples_of(name: &str, text: &str) -> Vec<Example> {
    let new_start = text.lines().position(|line| line == NEW_START).unwrap_or(usize::MAX);
    let mut examples = page::examples(text);
    examples.retain(|example| (example.line > new_start) == name.ends_with("#2"));
    examples
}

/// Runs one example, and compares its exit code and its output with the page.
async fn check(
    terminal: &mut Terminal,
    values: &mut Values,
    example: &Example,
) -> Result<(), String> {
    let (succeeded, output) = terminal.run(&values.fill_in(&example.command)).await;
    if !succeeded && example.output == "ok, …" && host_disk::is_only_problem(&output) {
        println!("$ {} # on a nearly full disk\n{output}", example.command);
        return Ok(());
    }
    if succeeded == example.must_fail() {
        let how = if succeeded { "succeeds" } else { "fails" };
        return Err(format!("it {how}, and prints\n{output}"));
    }
    if !values.compare(&example.output, &output) {
        return Err(format!("it prints\n{output}\nbut the page has\n{}", example.output));
    }
    println!("$ {}\n{output}", example.command);
    Ok(())
}

pub(super) async fn run_page(name: &str, start: Start<'_>) {
    run_text(name, &read(name), start).await;
}

/// Runs the examples in the text of a page, which failures call by `name`.
pub(super) async fn run_text(name: &str, text: &str, start: Start<'_>) {
    let Some(()) = require_tool("curl", "curl") else { return };
    let mut terminal = Terminal::open_in(None);
    let before = match start {
        Start::Nothing => "true".to_owned(),
        Start::Dev | Start::StoppedDev => "tetrarch dev".to_owned(),
        Start::At(url) => format!("export TETRARCH_ENDPOINTS={url}"),
    };
    assert!(terminal.run(&before).await.0);
    if start == Start::StoppedDev {
        assert!(terminal.run("tetrarch kv put greeting hello").await.0);
        // A follower may get the write after the acknowledgement; this read waits until node 1 has it.
        assert!(terminal.run("tetrarch kv get --endpoints-only greeting").await.0);
        terminal.stop_dev().await;
    }
    type_text(&mut terminal, name, text).await;
}

/// Runs the examples of a page in a terminal that is open already.
async fn type_page(terminal: &mut Terminal, name: &str) {
    type_text(terminal, name, &read(name)).await;
}

async fn type_text(terminal: &mut Terminal, name: &str, text: &str) {
    let examples = examples_of(name, text);
    assert!(!examples.is_empty(), "{name} has no examples");
    let mut values = Values::default();
    let mut faults = Vec::new();
    for example in &examples {
        let place = format!("{name}:{}: `{}`", example.line, example.command);
        let is_observing = OBSERVING.iter().any(|begin| example.command.starts_with(begin));
        // After a fault the state of the page may never be reached.
        if is_observing && faults.is_empty() {
            let what = format!("{place} prints what the page shows");
            wait_until(&what, async || check(terminal, &mut values, example).await).await;
        } else if let Err(fault) = check(terminal, &mut values, example).await {
            faults.push(format!("{place}: {fault}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

/// Declares a test for each page.
macro_rules! pages {
    ($($(#[$attribute:meta])* $test:ident: $page:literal, $start:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])*
        async fn $test() {
            run_page($page, Start::$start).await;
        }
    )+};
}

pages! {
    the_tutorial_runs_as_printed: "guides/tutorial.md", Nothing;
    install_runs_as_printed: "guides/install.md", Nothing;
    keys_run_as_printed: "guides/keys.md", Dev;
    watches_run_as_printed: "guides/watches.md", Dev;
    clients_run_as_printed: "guides/clients.md", Dev;
    recipes_run_as_printed: "guides/recipes.md", Dev;
    multi_master_runs_as_printed: "guides/multi-master.md", Dev;
    import_runs_as_printed: "guides/import.md", Dev;
    monitoring_runs_as_printed: "guides/monitoring.md", Dev;
    backups_run_as_printed: "guides/backups.md", Dev;
    web_ui_runs_as_printed: "guides/web-ui.md", Dev;
    #[ignore = "long: runs benchmarks"]
    benchmarking_runs_as_printed: "guides/benchmarking.md", Dev;
    security_runs_as_printed: "guides/security.md", Nothing;
    #[ignore = "long: starts three nodes"]
    operations_run_as_printed: "reference/operations.md", Nothing;
    #[ignore = "long: waits while replicas move and groups are split"]
    membership_runs_as_printed: "guides/membership.md", Nothing;
    #[ignore = "long: runs two clusters, one after the other"]
    recovery_runs_as_printed: "guides/recovery.md", StoppedDev;
    #[ignore = "long: starts nine nodes"]
    regions_run_as_printed: "guides/regions.md", Nothing;
    copies_guide_works: "guides/backups.md#2", StoppedDev;
    #[ignore = "long: starts three nodes"]
    etcd_runs_as_printed: "guides/etcd.md", Nothing;
    #[ignore = "long: starts three nodes"]
    the_readme_runs_as_printed: "../README.md", Dev;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_rotated() {
    let Some(()) = require_tool("openssl", "openssl") else { return };
    run_page("../tests/cluster/manual/certificates.md", Start::Nothing).await;
}
