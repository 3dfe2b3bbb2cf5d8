//! Tests of the audit log: its records, its queue and its files.

use std::fs;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use futures_util::FutureExt;
use serde_json::json;

use super::*;
use crate::HttpOptions;
use crate::connection::routes::TABLE;
use crate::limits::{AUDIT_FILES_MAX, AUDIT_TARGET_BYTES};
use crate::tests::TestApi;
use tetrarch_service::token_hash;

const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789";

/// A node that requires tokens, and the queue of its audit log.
struct Audited {
    api: TestApi,
    queue: Receiver<QueuedLine>,
}

impl Audited {
    fn new(includes_data: bool) -> Self {
        let (log, queue) = AuditLog::with_queue(includes_data);
        let options = HttpOptions { audit: Some(log), ..HttpOptions::default() };
        Self { api: TestApi::secured(options), queue }
    }

    fn records(&self) -> Vec<Value> {
        self.queue.try_iter().map(|line| serde_json::from_slice(&line.text).unwrap()).collect()
    }

    /// Makes a request, and returns its only record.
    async fn record(&self, token: &str, request: (&str, &str), body: &str) -> Value {
        self.api.ask(token, request, body).await;
        let mut records = self.records();
        assert_eq!(records.len(), 1, "{request:?}: {records:?}");
        records.remove(0)
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_names_the_user_and_the_key() {
    let node = Audited::new(false);
    for (request, body) in [
        (("PUT", "/v1/ns/default/keys/us/7"), "x"),
        (("POST", "/v1/ns/default/txn"), r#"{"then":[{"get":"us/7"}]}"#),
        (("POST", "/v1/ns/default/batch"), "{\"get\":\"other/a\"}\n{\"get\":\"us/7\"}"),
        (("PUT", "/v1/auth/users/us%2F7?key=us/7"), r#"{"roles":["admin"]}"#),
    ] {
        let record = node.record("other", request, body).await;
        assert_eq!(
            json!([record["kind"], record["user"], record["status"], record["outcome"]]),
            json!(["refusal", "other", 403, "not_applied"])
        );
        let text = record.to_string();
        assert!(text.contains("us/7") && !text.contains("other/a"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_administrative_record_names_its_object() {
    let node = Audited::new(false);
    for (request, details) in [
        (("POST", "/v1/namespaces"), json!({"name": "payroll", "quota": 7})),
        (("PUT", "/v1/auth/users/ann"), json!({"roles": ["reader"]})),
        (("PATCH", "/v1/cluster/settings"), json!({"replace_after_s": 600})),
        (("PUT", "/v1/cluster/resharding"), json!({"groups": 8})),
        (("POST", "/v1/cluster/drain"), json!({"node": 2})),
    ] {
        let record = node.record("admin", request, &details.to_string()).await;
        assert_eq!(
            json!([record["kind"], record["user"], record["details"], record["outcome"]]),
            json!(["admin", "admin", details, "applied"])
        );
    }
    let id = token_hash(SECRET.as_bytes()).id();
    let body = json!({"user": "ann", "token": SECRET}).to_string();
    let created = node.record("admin", ("POST", "/v1/auth/tokens"), &body).await;
    assert_eq!(created["details"], json!({"user": "ann", "token_id": id}));
    let revoked = node.record("admin", ("DELETE", &format!("/v1/auth/tokens/{id}")), "").await;
    assert_eq!(revoked["details"], json!({"user": "ann"}));
}

#[tokio::test(start_paused = true)]
async fn reads_of_all_data_are_recorded() {
    let node = Audited::new(false);
    for (method, uri, kind) in [
        ("GET", "/v1/cluster/groups/1/rows", "admin"),
        ("GET", "/v1/ns/default/trace", "admin"),
        ("GET", "/v1/cluster/groups/1/changes", "data"),
        ("POST", "/v1/ns/default/export", "data"),
    ] {
        let request = Request::builder().method(method).uri(uri);
        let request = request.header("authorization", "Bearer admin");
        drop(node.api.answer(request.body(Body::empty()).unwrap()).await);
        let records = node.records();
        assert_eq!(json!([records[0]["kind"], records[0]["target"]]), json!([kind, uri]));
    }
    node.api.ask("admin", ("GET", "/v1/ns/default/keys/k"), "").await;
    assert_eq!(node.records(), [] as [Value; 0]);
}

#[tokio::test(start_paused = true)]
async fn with_data_the_keys_of_bodies_are_recorded_without_values() {
    let node = Audited::new(true);
    let txn = r#"{"then":[{"put":"{a}1","value":"hidden"},{"get":"{a}2"}]}"#;
    let record = node.record("admin", ("POST", "/v1/ns/default/txn"), txn).await;
    assert_eq!(record["details"], json!({"write": ["{a}1"], "read": ["{a}2"]}));
    let batch = "{\"put\":\"a\",\"value\":\"hidden\"}\n{\"delete\":\"b\"}\n";
    node.api.ask("admin", ("POST", "/v1/ns/default/batch"), batch).await;
    let text = json!(node.records()).to_string();
    assert!(text.contains(r#""write":["a"]"#) && text.contains(r#""delete":["b"]"#), "{text}");
    assert!(!text.contains("hidden"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_rollback_is_recorded_with_its_time() {
    for includes_data in [false, true] {
        let (node, uri) = (Audited::new(includes_data), "/v1/ns/default/rollback?prefix=a");
        node.api.ask("admin", ("PUT", "/v1/ns/default/keys/a1"), "hidden").await;
        // The paused timer may reach the timeout before the wall clock has passed the time of the plan.
        node.api.ask("admin", ("POST", uri), r#"{"at":"2m","ignore_clocks":true}"#).await;
        let records = node.records();
        let (last, text) = (records.last().unwrap(), json!(records).to_string());
        assert_eq!(json!([last["target"], last["outcome"]]), json!([uri, "applied"]));
        assert!(last["details"]["at"].is_string() && !text.contains("hidden"), "{text}");
        assert_eq!(text.contains(r#""delete":["a1"]"#), includes_data, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_names_the_whole_target() {
    let node = Audited::new(true);
    let release = "/v1/ns/default/lock?name64=_w&token=7";
    assert_eq!(node.record("admin", ("DELETE", release), "").await["target"], release);
    let mistaken = format!("/v1/ns/default/locks/a?token={SECRET}");
    let record = node.record("admin", ("DELETE", &mistaken), "").await;
    assert_eq!(record["target"], "/v1/ns/default/locks/a");
    let scan = format!("/v1/ns/default/keys?start={}&end=b", "a".repeat(2 * AUDIT_TARGET_BYTES));
    let record = node.record("admin", ("GET", &scan), "").await;
    assert!(record["target"].as_str().unwrap().ends_with("aa&end=b"), "{record}");
    assert_eq!(text::key_text(b"\xc3\xa9\xfe\xff"), r"é\xfe\xff");
}

#[tokio::test(start_paused = true)]
async fn a_change_whose_client_leaves_is_recorded_as_unknown() {
    let node = Audited::new(false);
    let mut change = Box::pin(node.api.ask("admin", ("POST", "/v1/namespaces"), r#"{"name":"x"}"#));
    while node.api.world.proposals() == 0 {
        assert!((&mut change).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(change);
    let records = node.records();
    assert_eq!(
        json!([records[0]["kind"], records[0]["outcome"], records[0]["details"]]),
        json!(["admin", "unknown", {"name": "x"}])
    );
    assert_eq!((records.len(), &records[0]["status"]), (1, &json!(499)));
}

#[tokio::test(start_paused = true)]
async fn every_record_has_the_fields_of_release_0_2_0() {
    let node = Audited::new(true);
    node.api.ask("admin", ("POST", "/v1/ns/default/batch"), "{\"delete\":\"b\"}\n").await;
    node.api.router.refused_certificate(([127, 0, 0, 1], 9).into(), "expired");
    node.api.router.audit_token_file("admin", "1f").await.unwrap().outcome = Outcome::Applied;
    let records = node.records();
    assert_eq!(records.len(), 4);
    for record in records {
        let texts = ["time", "request_id", "method", "target", "outcome"];
        assert!(texts.iter().all(|name| record[name].is_string()), "{record}");
        assert!(record["status"].as_u64().is_some_and(|status| status >= 200), "{record}");
    }
}

/// A node whose audit log is written only when the test says so.
struct OnDisk {
    node: Audited,
    counts: Arc<Counts>,
    files: AuditFiles,
    dir: tempfile::TempDir,
}

impl OnDisk {
    fn new() -> Self {
        let (log, queue) = AuditLog::with_queue(false);
        let counts = Arc::clone(&log.counts);
        let audit = Some(AuditLog { has_writer: true, ..log });
        let api = TestApi::secured(HttpOptions { audit, ..HttpOptions::default() });
        let dir = tempfile::tempdir().unwrap();
        let files = AuditFiles::open(&dir.path().join("audit")).unwrap();
        Self { node: Audited { api, queue }, counts, files, dir }
    }

    /// Makes a change and writes its pending records, each of which must precede the proposal.
    async fn change(&mut self, request: (&str, &str), body: &str) -> QueuedLine {
        let before = self.node.api.world.proposals();
        let mut change = Box::pin(self.node.api.ask("admin", request, body));
        loop {
            let answer = (&mut change).now_or_never();
            // The paused clock, which the change needs, advances only while the test sleeps.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let Ok(line) = self.node.queue.try_recv() else { continue };
            if let Some(answer) = answer {
                assert!(answer.status < 300, "{:?}", answer.body);
                return line;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!((&mut change).now_or_never().is_none());
            assert_eq!(self.node.api.world.proposals(), before);
            write_line(&mut self.files, line, &self.counts).unwrap();
        }
    }

    /// Opens the log as a starting node does. Returns the records, which must all be in one file.
    fn restart(&self) -> Vec<Value> {
        AuditFiles::open(self.files.path()).unwrap().recover().unwrap();
        let (count, text) = contents(self.dir.path());
        assert_eq!(count, 1);
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_keeps_a_record_of_each_administrative_change() {
    let mut disk = OnDisk::new();
    let last = disk.change(("POST", "/v1/namespaces"), r#"{"name":"a"}"#).await;
    write_line(&mut disk.files, last, &disk.counts).unwrap();
    // The final records of these changes never reach the disk.
    disk.change(("POST", "/v1/namespaces"), r#"{"name":"b"}"#).await;
    disk.change(("DELETE", "/v1/auth/users/other"), "").await;
    let brief = |it: &Value| json!([it["user"], it["status"], it["outcome"], it["details"]]);
    for _ in 0..2 {
        let mut records: Vec<Value> = disk.restart().iter().map(brief).collect();
        records.sort_by_key(Value::to_string);
        let expected = json!([
            ["admin", 102, "unknown", null],
            ["admin", 102, "unknown", {"name": "b"}],
            ["admin", 201, "applied", {"name": "a"}],
        ]);
        assert_eq!(json!(records), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_delays_a_change_and_does_not_prevent_it() {
    let disk = OnDisk::new();
    let answer = disk.node.api.ask("admin", ("POST", "/v1/namespaces"), r#"{"name":"a"}"#).await;
    assert_eq!(answer.status, 201);
}

#[tokio::test(start_paused = true)]
async fn a_token_file_without_an_effect_leaves_no_record() {
    let mut disk = OnDisk::new();
    drop(disk.node.api.router.audit_token_file("admin", "refused").await);
    let _killed_meanwhile = disk.node.api.router.audit_token_file("admin", "begun").await;
    for line in disk.node.queue.try_iter() {
        write_line(&mut disk.files, line, &disk.counts).unwrap();
    }
    let ids: Vec<Value> =
        disk.restart().iter().map(|record| record["details"]["token_id"].clone()).collect();
    assert_eq!(ids, ["begun"]);
}

#[tokio::test(start_paused = true)]
async fn a_generated_token_inside_a_key_is_not_recorded() {
    let node = Audited::new(false);
    let token = format!("tetrarch_{}", "5a".repeat(20));
    let body = json!({"user": "other", "token": token}).to_string();
    node.record("admin", ("POST", "/v1/auth/tokens"), &body).await;
    node.api.ask("other", ("PUT", &format!("/v1/ns/default/keys/x-{token}.txt")), "").await;
    let text = json!(node.records()).to_string();
    assert!(text.contains("/keys/x-(token ") && !text.contains(&token), "{text}");
}

#[test]
fn a_line_has_no_character_that_a_terminal_executes() {
    let target = "a\u{9b}b\u{202e}c".to_owned();
    let line = AuditRecord { target: target.clone(), ..AuditRecord::default() }.line();
    assert!(line.is_ascii());
    assert_eq!(serde_json::from_slice::<Value>(&line).unwrap()["target"], target);
}

#[tokio::test(start_paused = true)]
async fn a_token_in_the_wrong_place_is_not_recorded() {
    let node = Audited::new(false);
    let body = json!({"user": "other", "token": SECRET}).to_string();
    node.record("admin", ("POST", "/v1/auth/tokens"), &body).await;
    let (revoke, proposals) = (format!("/v1/auth/tokens/{SECRET}"), node.api.world.proposals());
    let answer = node.api.ask("admin", ("DELETE", &revoke), "").await;
    assert_eq!((answer.status, node.api.world.proposals()), (404, proposals));
    assert!(!answer.problem().detail.contains(SECRET));
    node.api.ask("admin", ("DELETE", &format!("/v1/auth/users/{SECRET}")), "").await;
    node.api.ask("other", ("PUT", &format!("/v1/ns/default/keys/{SECRET}")), "").await;
    for field in ["user", "tokn"] {
        let body = json!({field: SECRET}).to_string();
        node.api.ask("admin", ("POST", "/v1/auth/tokens"), &body).await;
    }
    let records = node.records();
    assert_eq!(records.len(), 5);
    assert!(!json!(records).to_string().contains(SECRET), "{records:?}");
}

#[test]
fn all_fields_of_administrative_bodies_but_secrets_are_recorded() {
    let document = serde_json::to_value(crate::connection::openapi::document()).unwrap();
    let mut fields = std::collections::BTreeSet::new();
    for entry in TABLE {
        for method in entry.methods() {
            let body = &document["paths"][entry.path][method]["requestBody"]["content"];
            let is_admin = entry.need(&method.parse().unwrap()).unwrap().is_admin();
            if let Some(schema) = body["application/json"]["schema"]["$ref"].as_str()
                && is_admin
            {
                let schema = document.pointer(&schema[1..]).unwrap();
                fields.extend(schema["properties"].as_object().unwrap().keys().cloned());
            }
        }
    }
    assert!(fields.remove("token"));
    // The cursor of a comparison of replicas has a key, which is data.
    assert!(fields.remove("cursor"));
    // The contents of a restore are data, which may be secret. The record of its beginning names the namespaces.
    assert!(["namespace", "keys", "leases"].into_iter().all(|field| fields.remove(field)));
    assert_eq!(fields.iter().collect::<Vec<_>>(), text::BODY_FIELDS);
}

#[test]
fn a_long_text_is_cut_between_characters() {
    for begin in ["/", "/a"] {
        let cut = text::cut(format!("{begin}{}", "é".repeat(AUDIT_TARGET_BYTES)));
        assert!(cut.len() + 1 >= AUDIT_TARGET_BYTES && cut.len() <= AUDIT_TARGET_BYTES);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_certificates_are_recorded_at_a_limited_rate() {
    let node = Audited::new(false);
    let refuse = || node.api.router.refused_certificate(([127, 0, 0, 1], 9).into(), "expired");
    (0..5).for_each(|_| refuse());
    tokio::time::sleep(Duration::from_secs(1)).await;
    refuse();
    let unreported = |record: &Value| record["details"]["unreported"].clone();
    assert_eq!(node.records().iter().map(unreported).collect::<Vec<_>>(), [0, 4]);
}

#[test]
fn refusals_that_fill_the_queue_are_counted_and_leave_capacity() {
    let (log, queue) = AuditLog::with_queue(false);
    (0..AUDIT_QUEUE_RECORDS + 3).for_each(|_| log.add(AuditRecord::default()));
    log.add(AuditRecord { kind: Kind::Admin, ..AuditRecord::default() });
    let last = queue.try_iter().last().unwrap();
    assert_eq!((last.kind, last.missed), (Kind::Admin, 3));
    assert_eq!([Kind::Refusal, Kind::Admin].map(|kind| log.counts.lost(kind).get()), [3, 0]);
}

fn write(files: &mut AuditFiles, kind: Kind, name: &str) {
    let record = AuditRecord { kind, user: Some(name.to_owned()), ..AuditRecord::default() };
    files.write(kind, format!("{}\n", serde_json::to_string(&record).unwrap()).as_bytes()).unwrap();
}

/// Returns the number of files in a directory, and their text.
fn contents(directory: &Path) -> (usize, String) {
    let read = |entry: io::Result<fs::DirEntry>| fs::read_to_string(entry.unwrap().path()).unwrap();
    let texts: Vec<String> = fs::read_dir(directory).unwrap().map(read).collect();
    (texts.len(), texts.concat())
}

#[test]
fn only_administrative_records_displace_administrative_records() {
    let dir = tempfile::tempdir().unwrap();
    // Each file has one record.
    let mut files = AuditFiles::with_file_bytes(&dir.path().join("audit"), 1).unwrap();
    write(&mut files, Kind::Admin, "first");
    for kind in [Kind::Refusal, Kind::Data].repeat(2 * AUDIT_FILES_MAX) {
        write(&mut files, kind, "other");
    }
    let (count, text) = contents(dir.path());
    assert_eq!((count, text.matches("first").count()), (AUDIT_FILES_MAX + 1, 1));
    (0..3 * AUDIT_FILES_MAX).for_each(|_| write(&mut files, Kind::Admin, "later"));
    let (count, text) = contents(dir.path());
    assert_eq!((count, text.matches("later").count()), (2 * AUDIT_FILES_MAX, 2 * AUDIT_FILES_MAX));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "no simulation has an audit log")]
fn a_file_that_is_moved_away_is_begun_anew() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    let mut files = AuditFiles::with_file_bytes(&path, 1).unwrap();
    (0..AUDIT_FILES_MAX).for_each(|_| write(&mut files, Kind::Data, "old"));
    fs::rename(&path, dir.path().join("archived")).unwrap();
    write(&mut files, Kind::Data, "new");
    assert!(fs::read_to_string(&path).unwrap().contains("new"));
    assert_eq!(contents(dir.path()).1.matches("old").count(), AUDIT_FILES_MAX);
}

#[test]
fn a_pipe_is_never_renamed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
    let _reader = fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let mut files = AuditFiles::with_file_bytes(&path, 1).unwrap();
    (0..3).for_each(|_| write(&mut files, Kind::Admin, "ann"));
    files.write_ahead(1, b"{}\n").unwrap();
    files.write_final(1, Kind::Admin, b"{}\n").unwrap();
    files.write_ahead(2, b"{}\n").unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_foreign_file_is_neither_written_nor_rotated() {
    let foreign = "{\"time\":\"today\",\"level\":\"INFO\",\"request_id\":\"1\"}\n";
    for name in ["audit", "audit.1", "audit.7", "audit.admin", "audit.admin.7"] {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("audit");
        let mut files = AuditFiles::with_file_bytes(&log, 1).unwrap();
        fs::write(dir.path().join(name), foreign).unwrap();
        assert!(AuditFiles::open(&log).is_err(), "{name}");
        if name != "audit" {
            (0..3 * AUDIT_FILES_MAX).for_each(|_| write(&mut files, Kind::Admin, "ann"));
            assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), foreign);
        }
    }
}

#[test]
fn an_old_or_torn_log_is_continued() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit");
    for text in ["{\"time\":\"t\",\"request_id\":\"1\"}\n", "{\"ti", "{\"time\":\"t\",\"ki"] {
        fs::write(&log, text).unwrap();
        for _ in 0..3 {
            write(&mut AuditFiles::open(&log).unwrap(), Kind::Admin, "ann");
        }
    }
}
