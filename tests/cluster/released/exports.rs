//! The files that `kv export` and `ns export` of every release have written import whole.
//!
//! `tests/released/exports.py` makes the fixtures.

use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use super::archive::{Unpacked, test_each_fixture};
use super::responses::{Recorded, compare};
use crate::support::cluster::Cluster;

#[derive(Debug, Deserialize)]
struct Exports {
    namespaces: Vec<Namespace>,
}

/// A namespace to create and to fill.
#[derive(Debug, Deserialize)]
struct Namespace {
    /// The body of the request that creates it.
    settings: Value,
    imports: Vec<Import>,
    /// What the exporting cluster has answered.
    reads: Vec<Recorded>,
}

#[derive(Debug, Deserialize)]
struct Import {
    /// `kv` or `ns`.
    command: String,
    file: String,
    flags: Vec<String>,
}

test_each_fixture!("tests/released/exports", imports_whole, {
    exports_of_0_1_0_import_whole: "0.1.0",
    exports_of_0_2_0_import_whole: "0.2.0",
    exports_of_0_3_0_import_whole: "0.3.0",
    exports_of_0_4_0_import_whole: "0.4.0",
    exports_of_0_5_0_import_whole: "0.5.0",
    exports_of_0_6_0_import_whole: "0.6.0",
});

async fn imports_whole(fixture: Unpacked) {
    let exports: Exports = fixture.expectations();
    let cluster = Cluster::start(&fixture.new_cluster()).await;
    for namespace in &exports.namespaces {
        let name = namespace.settings["name"].as_str().unwrap();
        let url = format!("{}/v1/namespaces", cluster.url(1));
        let create = cluster.api.request(Method::POST, &url).body(namespace.settings.to_string());
        let created = cluster.api.send_surely(create).await;
        assert_eq!(created.status, 201, "{name}: {}", created.text());
        for import in &namespace.imports {
            let file = fixture.files().join(&import.file);
            let mut args = vec![import.command.as_str(), "import", "--ns", name];
            args.push(file.to_str().unwrap());
            args.extend(import.flags.iter().map(String::as_str));
            fixture.run(&cluster, &args).await;
        }
        compare(&cluster, &namespace.reads).await;
    }
}
