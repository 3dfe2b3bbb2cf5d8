//! `docs/reference/metrics.md` lists the metrics that nodes declare, and both text formats are well-formed.
//!
//! `TETRARCH_UPDATE_DOCS=1 cargo test --test cluster alerts::reference` writes the tables of the page.

use std::collections::BTreeMap;
use std::path::Path;

use reqwest::Method;
use tempfile::TempDir;

use super::scrape::{Declaration, declarations};
use super::{scrape_everything, text};
use crate::support::command::{require_tool, tool};

const PAGE: &str = "docs/reference/metrics.md";

/// The line after which the page is generated.
const MARK: &str =
    "<!-- Generated: TETRARCH_UPDATE_DOCS=1 cargo test --test cluster alerts::reference -->\n";

/// The sections of the page, with the beginnings of their names after `tetrarch_`. The longest one decides.
const SECTIONS: [(&str, &[&str]); 9] = [
    (
        "Health",
        &[
            "ready", "serves", "build_", "node_", "zone_", "backup_", "tls_", "limit_", "tokens_",
            "audit_", "home_",
        ],
    ),
    ("Process and machine", &["process_", "memory_", "disk_", "data_"]),
    (
        "Requests",
        &[
            "http_",
            "admission_",
            "namespace_request",
            "fast_path_",
            "detours",
            "forwards",
            "relayed_",
            "etcd_",
            "follower_",
            "waits",
            "watches",
            "overviews",
        ],
    ),
    (
        "Namespaces, leases and transactions",
        &["namespace", "ceiling_", "purged_", "lease", "once_", "txn_"],
    ),
    (
        "Groups",
        &[
            "group",
            "proposal",
            "read_",
            "leader_",
            "hand_overs",
            "takeovers",
            "checkpoints_",
            "copies_",
            "quiet_",
            "verify_",
        ],
    ),
    ("Connections between nodes", &["peer_", "degraded_links"]),
    ("Storage", &["log_", "state_"]),
    ("Eventual namespaces", &["eventual_"]),
    ("Replication of eventual namespaces", &["convergence_"]),
];

fn section_of(name: &str) -> &'static str {
    let short = name.strip_prefix("tetrarch_").unwrap_or(name);
    let all = SECTIONS.iter().flat_map(|(title, all)| all.iter().map(move |one| (*title, *one)));
    let found = all.filter(|(_, begin)| short.starts_with(begin)).max_by_key(|(_, it)| it.len());
    found.unwrap_or_else(|| panic!("give {name} a section in {}", file!())).0
}

fn tables(declared: &BTreeMap<String, Declaration>) -> String {
    let mut page = String::new();
    for (title, _) in SECTIONS {
        page.push_str(&format!("\n## {title}\n\n| metric | type | meaning |\n|---|---|---|\n"));
        for (name, metric) in declared.iter().filter(|(name, _)| section_of(name) == title) {
            let Declaration { kind, help, labels } = metric;
            let end = if kind == "counter" { "_total" } else { "" };
            let labels = labels.iter().flatten().cloned().collect::<Vec<_>>().join(",");
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            let help = help.trim_end_matches('.');
            page.push_str(&format!("| `{name}{end}{labels}` | {kind} | {help} |\n"));
        }
    }
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_metrics_is_what_nodes_declare() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let expected = tables(&declarations(&scrape_everything(dir.path()).await.1));
    let page = text(PAGE);
    let (head, found) = page.split_once(MARK).unwrap();
    if std::env::var("TETRARCH_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
        std::fs::write(path, [head, MARK, &expected].concat()).unwrap();
    } else {
        let first = found.lines().zip(expected.lines()).find(|(found, right)| found != right);
        assert!(found == expected, "{PAGE} is out of date; see {MARK}First difference: {first:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs promtool; .ci/run runs it"]
async fn promtool_objects_only_to_a_released_name() {
    let Some(()) = require_tool("promtool", "prometheus") else { return };
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (cluster, _) = scrape_everything(dir.path()).await;
    for url in cluster.all_urls() {
        let request = cluster.api.request(Method::GET, &format!("{url}/metrics"));
        let answer = cluster.api.send(request.header("accept", "text/plain")).await.unwrap();
        let file = dir.path().join("metrics").display().to_string();
        std::fs::write(&file, &answer.body).unwrap();
        // Exit code 3 means remarks, 1 a text that cannot be parsed.
        let check = "promtool check metrics <\"$0\" 2>&1; test $? = 3";
        assert_eq!(
            tool("sh", &["-c", check, &file]).unwrap().trim(),
            "tetrarch_eventual_clock_lead_ms metric names should not contain abbreviated units"
        );
    }
}
