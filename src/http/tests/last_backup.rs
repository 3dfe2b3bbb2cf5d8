//! Tests of what a cluster records and shows of its last backup.

use std::time::Duration;

use serde_json::json;

use super::access::{ask, secure};
use super::*;
use tetrarch_wire::{BackupRecorded, BackupView, ClusterOverview, LAST_BACKUP_PATH, OVERVIEW_PATH};

const LAST_SUCCESS: &str = "tetrarch_backup_last_success_timestamp_seconds";

/// Returns a node that requires tokens.
fn secured() -> TestApi {
    let api = TestApi::new(8);
    secure(&api.world);
    api
}

/// Reports a backup of this cluster, unless the members name another one.
async fn report(api: &TestApi, mut members: serde_json::Value) -> Answer {
    let cluster = json!(api.service.catalog().unwrap().cluster.to_string());
    members.as_object_mut().unwrap().entry("cluster").or_insert(cluster);
    ask(api, "admin", ("PUT", LAST_BACKUP_PATH), &members.to_string()).await
}

async fn overview(api: &TestApi, user: &str) -> ClusterOverview {
    // A node pauses between two overviews.
    tokio::time::advance(Duration::from_secs(1)).await;
    serde_json::from_slice(&ask(api, user, ("GET", OVERVIEW_PATH), "").await.body).unwrap()
}

async fn metric(api: &TestApi, name: &str) -> Option<u64> {
    let metrics = ask(api, "admin", ("GET", "/metrics"), "").await.body;
    let mut lines = std::str::from_utf8(&metrics).unwrap().lines();
    lines.find_map(|line| line.strip_prefix(name)).map(|value| value.trim().parse().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_reported_backup_is_shown_and_changes_no_epoch() {
    let api = secured();
    assert_eq!(metric(&api, LAST_SUCCESS).await, Some(0));
    let before = api.service.catalog();
    let answer = report(&api, json!({"place": "az://box/b?sig=secret", "every_s": 60})).await;
    let BackupRecorded { last_success_ms: at } = serde_json::from_slice(&answer.body).unwrap();
    assert!(at.abs_diff(api.service.env().clock.wall_ms()) < 10_000, "the node's clock counts");
    assert_eq!(api.service.catalog(), before);
    let (last_success_ms, to) = (Some(at), Some("az://box/b".to_owned()));
    let shown = BackupView { scheduled: false, every_s: Some(60), last_success_ms, to };
    assert_eq!(overview(&api, "admin").await.backup, shown);
    assert_eq!(overview(&api, "reader").await.backup, BackupView { to: None, ..shown });
    assert_eq!(metric(&api, LAST_SUCCESS).await, Some(at / 1_000));
    assert_eq!(metric(&api, "tetrarch_backup_expected_interval_seconds").await, Some(60));
}

#[tokio::test(start_paused = true)]
async fn a_recovered_cluster_has_no_backup_of_its_predecessor() {
    let api = secured();
    assert_eq!(report(&api, json!({"place": "/b"})).await.status, 200);
    api.world.edit_catalog(|catalog| {
        catalog.cluster.0 += 1;
        catalog.epoch += 1;
    });
    assert_eq!(overview(&api, "admin").await.backup, BackupView::default());
    assert_eq!(metric(&api, LAST_SUCCESS).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn backup_from_the_future_does_not_count_as_recent() {
    let api = secured();
    assert_eq!(report(&api, json!({"place": "/b"})).await.status, 200);
    let mut last = tetrarch_admin::BackupRecords(&api.service).last_backup().unwrap();
    last.at_ms += 365 * 86_400_000;
    let row = tetrarch_model::codec::encode_whole(&last, 64);
    let key = tetrarch_model::rows::LAST_BACKUP_KEY;
    api.world.put_row(tetrarch_model::GroupId::SYSTEM, key.into(), row);
    assert_eq!(metric(&api, LAST_SUCCESS).await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn wrong_reports_of_backups_do_not_reach_the_log() {
    let api = secured();
    for (members, status) in [
        (json!({"place": "/b", "cluster": "another"}), 409),
        (json!({"place": "/b", "every_s": 0}), 400),
        (json!({"place": "/b", "every_s": u64::MAX}), 400),
        (json!({"place": "/b", "last_success_ms": 1}), 400),
    ] {
        assert_eq!(report(&api, members.clone()).await.status, status, "{members}");
    }
    assert_eq!(api.world.proposals(), 0);
}
