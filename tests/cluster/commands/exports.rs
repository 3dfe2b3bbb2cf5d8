//! `kv import` restores what `kv export` writes: through files and pipes, in every format.

mod exact_copies;
mod expiry;
mod late_requests;
mod whole_transactions;

use std::io::Write;
use std::process::{Output, Stdio};

use bytes::Bytes;
use serde_json::{Value, json};
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::support::cluster::{Cluster, Shape};
use crate::support::node::binary;
use crate::support::seed::seeded;
use crate::support::wait::wait_until;

fn ndjson(records: &[Value]) -> Vec<u8> {
    records.iter().flat_map(|record| format!("{record}\n").into_bytes()).collect()
}

/// Runs a command with this input until it ends.
async fn run(url: &str, line: &str, input: &[u8]) -> Output {
    let mut command = binary();
    command.args(line.split(' ')).env("TETRARCH_ENDPOINTS", url);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let input = input.to_vec();
    let run = move || {
        let mut child = command.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().unwrap();
        writer.join().unwrap();
        output
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

/// Runs a command that must succeed; returns its output.
async fn done(url: &str, line: &str, input: &[u8]) -> Vec<u8> {
    let ran = run(url, line, input).await;
    let errors = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{line}: {}, {errors}", ran.status);
    ran.stdout
}

#[tokio::test(flavor = "multi_thread")]
async fn import_restores_an_export() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let (url, api) = (cluster.url(1), cluster.api.clone());
    let mut keys = vec![b"a\x7f".to_vec(), b"a".to_vec(), b"\"q\"".to_vec(), "ü\r".into()];
    keys.extend((0..40).map(|_| std::iter::repeat_with(|| rng.u8(..)).take(6).collect::<Vec<_>>()));
    for key in &keys {
        let value = [key, &b"\x7f\x1b[1m\r"[..]].concat();
        assert_eq!(api.put_surely(&url, key, Bytes::from(value)).await.status, 201);
    }
    done(&url, "kv put --ttl 600s --content-type text/plain brief v", b"").await;
    for format in ["tsv", "ndjson"] {
        let text = done(&url, &format!("kv export --format {format}"), b"").await;
        done(&url, &format!("ns create --ordered {format}"), b"").await;
        done(&url, &format!("kv import --format {format} --ns {format}"), &text).await;
        let copied = done(&url, &format!("kv export --format {format} --ns {format}"), b"").await;
        let records = |text: &[u8]| -> Vec<Vec<u8>> {
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            lines
                .filter(|line| !line.windows(5).any(|w| w == b"brief"))
                .map(<[u8]>::to_vec)
                .collect()
        };
        assert_eq!(records(&copied), records(&text), "{format}");
        assert!(records(&text).len() >= keys.len(), "{format}");
    }
    let brief = done(&url, "kv get --ns ndjson --json brief", b"").await;
    let brief: Value = serde_json::from_slice(&brief).unwrap();
    assert_eq!(brief["content_type"], "text/plain");
    assert!(brief["lease"].is_string(), "it ends by itself: {brief}");
    // The output of the API can be imported as well.
    let rows = done(&url, "kv scan --json", b"").await;
    done(&url, "ns create --ordered rows", b"").await;
    done(&url, "kv import --ns rows --drop-expiry", &rows).await;
    assert_eq!(done(&url, "kv count --ns rows", b"").await, done(&url, "kv count", b"").await);
}

/// The output of Consul 1.7 and of etcdctl 3.5.
const CONSUL: &[u8] = include_bytes!("exports/consul.json");
const ETCD: &[u8] = include_bytes!("exports/etcd.json");

#[tokio::test(flavor = "multi_thread")]
async fn exports_of_consul_and_etcd_are_decoded_and_verified() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let leased = run(&url, "kv import", ETCD).await;
    let errors = String::from_utf8_lossy(&leased.stderr);
    assert!(
        !leased.status.success() && errors.contains("\"/app/leader\": it has a lease"),
        "{errors}"
    );
    assert_eq!(done(&url, "kv count", b"").await, b"3\n");
    for (export, ignored) in [(CONSUL, json!({"flags": 1})), (ETCD, json!({}))] {
        assert_eq!(run(&url, "kv verify -", export).await.status.code(), Some(1));
        let cut = run(&url, "kv import", &export[..export.len() - 5]).await;
        assert!(String::from_utf8_lossy(&cut.stderr).contains("nothing was written"), "{cut:?}");
        let counts = done(&url, "kv import --json --drop-expiry", export).await;
        let counts: Value = serde_json::from_slice(&counts).unwrap();
        assert_eq!(counts["acknowledged"], 4, "{counts}");
        assert_eq!(counts["ignored_members"], ignored);
        done(&url, "kv verify --drop-expiry -", export).await;
    }
    for (key, value) in [
        ("app/", &b""[..]),
        ("app/db/host", b"db1.example"),
        ("app/blob", b"\0\xff\n"),
        ("/app/port", b"5432"),
        ("/app/empty", b""),
        ("--key-hex ff01", b"\0\xff\n"),
    ] {
        assert_eq!(done(&url, &format!("kv get {key}"), b"").await, value, "{key}");
    }
    done(&url, "kv put app/db/host db2.example", b"").await;
    let changed = run(&url, "kv verify -", CONSUL).await;
    assert!(String::from_utf8_lossy(&changed.stdout).contains("1 different"), "{changed:?}");

    let ran = run(&url, "kv import", br#"{"key":"k","value":"v","colour":1}"#).await;
    assert!(ran.status.success() && String::from_utf8_lossy(&ran.stderr).contains("\"colour\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_get_any_line_end_and_the_branch_of_a_txn() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    for end in ["\n", "\r\n", "\r"] {
        let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', end)).into_bytes();
        let batch = saved("{\"put\":\"a\",\"value\":\"90\"}\n \n{\"put\":\"b\",\"value\":\"2\"}\n");
        assert_eq!(done(&url, "kv batch", &batch).await, b"2 done, 0 failed\n");
        let listed =
            done(&url, "kv export --format tsv --raw --keys -", &saved("b\n  \na\n")).await;
        assert_eq!(listed, b"b\t2\na\t90\n", "{end:?}");
    }
    let read = r#"[{"get":"a"}]"#;
    for (line, least, otherwise, code) in [
        ("kv txn", 500, "[]", 7),
        ("kv txn", 500, read, 0),
        ("kv txn", 9, "[]", 0),
        ("kv txn --exit-code", 500, read, 7),
        ("kv txn --exit-code", 9, read, 0),
    ] {
        let txn =
            format!(r#"{{"if":[{{"key":"a","op":"ge","value":{least}}}],"else":{otherwise}}}"#);
        let ran = run(&url, line, txn.as_bytes()).await;
        assert_eq!(ran.status.code(), Some(code), "{line}, {least}: {ran:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_read_and_printed_unchanged() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    done(&url, "kv put temp -1", b"").await;
    assert_eq!(done(&url, "kv get temp", b"").await, b"-1");
    done(&url, "kv put --key-hex 747f x", b"").await;
    assert_eq!(done(&url, "kv scan --keys-only", b"").await, b"temp\n$'t\\177'\n");

    let refused = run(&url, "kv delete --prefix t", b"").await;
    assert_eq!(refused.status.code(), Some(2), "a script must say --yes");
    assert_eq!(done(&url, "kv delete --prefix --yes t", b"").await, b"2 keys removed\n");

    let refused = run(&url, "ns export default -", b"").await;
    let errors = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(errors.contains("tetrarch kv export --ns default"), "{errors}");

    let latin = run(&url, "kv import --format tsv", b"a\t1\nb\tcaf\xe9\n").await;
    let errors = String::from_utf8_lossy(&latin.stderr).into_owned();
    assert!(errors.contains("line 2") && errors.contains("nothing was written"), "{errors}");
    assert_eq!(done(&url, "kv count", b"").await, b"0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_writes_endless_input_as_it_arrives() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let start = |line: &str| {
        let mut command = tokio::process::Command::from(binary());
        command.args(line.split(' ')).env("TETRARCH_ENDPOINTS", &url).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };

    for (line, record, value) in [
        ("kv import", "{\"key\":\"a\",\"value\":\"0\"}\n", "0"),
        ("kv import --raw --format tsv", "a\t\"1\"\r\n", "\"1\"\r"),
    ] {
        let mut import = start(line);
        let mut stdin = import.stdin.take().unwrap();
        stdin.write_all(record.as_bytes()).await.unwrap();
        wait_until("the first record is written", async || {
            let got = run(&url, "kv get a", b"").await;
            if got.stdout == value.as_bytes() { Ok(()) } else { Err(format!("{got:?}")) }
        })
        .await;
        drop(stdin);
        assert!(import.wait().await.unwrap().success());
    }

    // A named pipe whose writer has finished before it is read.
    let folder = tempfile::tempdir().unwrap();
    let pipe = folder.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let line = format!("kv import {}", pipe.display());
    let write = tokio::fs::write(&pipe, "{\"key\":\"named\",\"value\":\"1\"}\n");
    let (ran, wrote) = tokio::join!(run(&url, &line, b""), write);
    wrote.unwrap();
    assert!(ran.status.success(), "{ran:?}");
    assert_eq!(done(&url, "kv get named", b"").await, b"1");

    // An error that concerns all records is reported once and ends the import, even if there is
    // more input.
    let mut lost = start("kv import --ns nowhere");
    let mut stdin = lost.stdin.take().unwrap();
    let records: String =
        (0..30).map(|n| format!("{{\"key\":\"{n}\",\"value\":\"\"}}\n")).collect();
    stdin.write_all(records.as_bytes()).await.unwrap();
    let ended = lost.wait_with_output().await.unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success());
    assert_eq!(errors.matches("tetrarch ns create nowhere").count(), 1, "{errors}");
    assert!(!errors.contains("line 2"), "{errors}");
    drop(stdin);

    let mut whole = start("kv import --format tsv");
    let mut stdin = whole.stdin.take().unwrap();
    stdin.write_all(b"a\t\"open\n").await.unwrap();
    let mut errors = String::new();
    let mut stderr = BufReader::new(whole.stderr.take().unwrap());
    stderr.read_line(&mut errors).await.unwrap();
    assert!(errors.contains("--raw writes records as they arrive"), "{errors}");
    stdin.write_all(b"b\ty\"\n").await.unwrap();
    drop(stdin);
    assert!(whole.wait().await.unwrap().success());
    assert_eq!(done(&url, "kv get a", b"").await, b"\"open");
    assert_eq!(done(&url, "kv get b", b"").await, b"y\"");
}

/// A link that passes nothing on a connection from the first batch on.
struct LosesBatches {
    has_begun: bool,
}

impl Filter for LosesBatches {
    async fn filter(&mut self, _: Side, chunk: Vec<u8>) -> Action {
        self.has_begun |= chunk.starts_with(b"POST");
        Action::Forward(if self.has_begun { Vec::new() } else { chunk })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stops_when_no_node_answers() {
    // It accepts connections, and never reads from them. So no write is sent.
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("http://{}", socket.local_addr().unwrap());
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let address = cluster.url(1).trim_start_matches("http://").to_owned();
    let route = move |_| (address.clone(), LosesBatches { has_begun: false });
    let proxy = FaultProxy::start(route).await.unwrap();
    let text: String =
        (0..100_000).map(|n| format!("{{\"key\":\"{n}\",\"value\":\"\"}}\n")).collect();
    for (url, flags, exit_code) in
        [(silent, "--timeout 1s", 1), (proxy.url(), "--endpoints-only", 3)]
    {
        let ran = run(&url, &format!("kv import --json {flags}"), text.as_bytes()).await;
        let errors = String::from_utf8_lossy(&ran.stderr).into_owned();
        assert_eq!(ran.status.code(), Some(exit_code), "{errors}");
        assert!(errors.contains("no node responds"), "{errors}");
        let counts: Value = serde_json::from_slice(&ran.stdout).unwrap();
        let read = counts["not_applied"].as_u64().unwrap() + counts["unknown"].as_u64().unwrap();
        assert!((1..10_000).contains(&read), "most of the file was not read: {counts}");
    }
}
