//! The forms of a command that people bring from other tools select the right keys and namespace.

use serde_json::Value;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch_with;

/// Lines that run in order with `TETRARCH_NS=shop`, each with its exit code and output.
const LINES: &[(&str, i32, &str)] = &[
    ("kv set a/1 x", 0, ""),
    ("kv put b/1 y", 0, ""),
    ("kv count --ns shop", 0, "2\n"),
    ("--ns default kv count", 0, "0\n"),
    ("kv export --format tsv --raw --prefix a/", 0, "a/1\tx\n"),
    ("ns conflicts carts", 0, ""),
    ("ns delete --yes", 2, ""),
    ("kv ls a/", 0, "a/1\tx\n"),
    ("kv scan a/ --prefix", 0, "a/1\tx\n"),
    ("kv count a/", 0, "1\n"),
    ("kv get a/", 4, ""),
    ("kv get --prefix a/", 0, "a/1\tx\n"),
    ("kv get --key-hex 62 --prefix", 0, "b/1\ty\n"),
    ("kv watch b/ --prefix --initial --count 1", 0, "put\tb/1\ty\n"),
    ("kv watch b/1 --start a", 2, ""),
    ("kv del", 2, ""),
    ("kv del --prefix --yes", 2, ""),
    ("kv del a/ --prefix b/ --yes", 2, ""),
    ("kv del --prefix a/", 2, ""),
    ("kv del --prefix=c/ -y", 0, "0 keys removed\n"),
    ("kv delete --prefix --yes a/", 0, "1 keys removed\n"),
    ("kv delete b/ --prefix --yes", 0, "1 keys removed\n"),
];

#[tokio::test(flavor = "multi_thread")]
async fn habitual_forms_have_the_expected_effect() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let run = async |ns: &str, line: &str, code| {
        let words: Vec<_> = ["--endpoints", &url].into_iter().chain(line.split(' ')).collect();
        let ran = tetrarch_with(&[("TETRARCH_NS", ns.to_owned())], &words).await;
        assert_eq!(ran.code, Some(code), "{line}: {}", ran.stderr);
        ran.stdout
    };
    run("", "ns create shop", 0).await;
    run("shop", "ns create --mode eventual --type lww carts", 0).await;
    for (line, code, output) in LINES {
        assert_eq!(run("shop", line, *code).await, *output, "{line}");
    }

    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    assert_eq!(json(run("", "--json lease grant 60", 0).await)["ttl_ms"], 60_000);
    run("shop", "lease grant --near k", 0).await;
    run("missing", "lease grant --near k", 1).await;
    let written = json(run("", "kv put --json k 1", 0).await);
    let swap =
        format!("kv put --if-match {} k 2", written["etag"].as_str().unwrap().trim_matches('"'));
    run("", &swap, 0).await;
    run("", &swap, 1).await;
    run("default", "kv put --if-match * k 3", 0).await;

    let expiring = json(run("", "kv expire --json k 1h", 0).await);
    assert_ne!(run("", "kv ttl k", 0).await, "never\n");
    let persist =
        |write: &Value| format!("kv expire k none --if-match {}", write["etag"].as_str().unwrap());
    run("", &persist(&written), 1).await;
    run("", &persist(&expiring), 0).await;
    assert_eq!(run("", "kv ttl k", 0).await, "never\n");
    assert_eq!(run("", "kv get k", 0).await, "3");
    run("", "kv expire missing 1h", 4).await;

    let namespaces = run("", "ns list", 0).await;
    assert!(namespaces.contains("linearizable") && namespaces.contains("eventual"), "{namespaces}");
}
