//! Runs every example of the API pages against a real three-node cluster, at a node that does not lead.
//!
//! Why it exists: an example that nobody runs is wrong within a month. Each command of a page is run
//! as it stands, with only the node exchanged for one that does not lead the key, and what it prints
//! is compared with the page. Numbers that no two clusters share are compared by their form. The pages
//! share one cluster, so a later page can use what an earlier one has written.
//!
//! `routes.md` has the examples that would not help a reader, so that every route has one.
//!
//! `TETRARCH_UPDATE_DOCS=1 cargo test --test cluster api::` rewrites the generated parts, and the outputs that
//! are wrong. It writes them in full, also where the page had abridged them.

mod commands;
mod covered;
mod form;
mod output;
mod page;
mod routes;
mod runner;
mod tables;

use std::path::Path;

use crate::support::cluster::{Cluster, Shape};
use page::{Example, Page};
use runner::Runner;

/// The pages, in the order in which they are run.
const PAGES: [&str; 4] = [
    "docs/reference/api.md",
    "docs/reference/api-eventual.md",
    "docs/reference/command-line.md",
    "tests/api/routes.md",
];

/// The longest line of an example in the manual, in characters.
const LINE_MAX: usize = 160;

/// Rewrites the pages instead of comparing with them.
const UPDATE: &str = "TETRARCH_UPDATE_DOCS";

fn is_updating() -> bool {
    std::env::var_os(UPDATE).is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn api_examples_print_what_the_pages_say() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cluster = Cluster::start(&Shape::with_default_groups()).await;
    cluster.wait_leaders_home(1).await;
    let mut runner = Runner::new(&cluster);
    let mut wrong = Vec::new();
    let mut pages = Vec::new();
    for name in PAGES {
        let file = root.join(name);
        let mut page = Page::read(&file);
        assert!(page.examples().next().is_some(), "{name} has examples");
        for example in page.examples_mut() {
            let printed = runner.run(example).await;
            println!("$ {}\n{printed}", example.command);
            if output::is_shown(&example.output, &printed) {
                continue;
            }
            if is_updating() {
                example.output = output::wrapped(&printed);
            } else {
                wrong.push(format!(
                    "{name}, line {}: $ {}\n--- the page says\n{}\n--- the cluster says\n{}",
                    example.line, example.command, example.output, printed
                ));
            }
        }
        if is_updating() {
            page.write(&file);
        }
        pages.push(page);
    }
    assert!(wrong.is_empty(), "{} examples are wrong:\n{}", wrong.len(), wrong.join("\n\n"));
    println!(
        "{} commands run, {} of them for a key, each at a node that does not lead it",
        runner.commands, runner.for_a_key
    );
    assert!(runner.for_a_key > 15, "examples for keys were sent to nodes that do not lead them");
    covered::check(&pages, &cluster).await;
}

#[test]
fn examples_of_the_manual_are_short_and_unfiltered() {
    for name in PAGES.iter().filter(|name| name.starts_with("docs/")) {
        let page = Page::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
        for Example { line, command, output } in page.examples() {
            let remedy = "show the response itself, wrapped, with … for what is omitted";
            assert!(!command.contains(" | "), "{name}, line {line} has a pipe: {remedy}");
            let mut lines = command.lines().chain(output.lines());
            let is_short = lines.all(|line| line.chars().count() <= LINE_MAX);
            assert!(is_short, "{name}, line {line} has a long line: {remedy}");
        }
    }
}
