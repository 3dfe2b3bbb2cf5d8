//! The last backup of the cluster: its report, its part of the overview, and its metrics.
//!
//! Promises: only administrators see the place that a client has reported.

use std::fmt;

use axum::extract::Request;
use axum::response::Response;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::admin::answer;
use crate::ApiState;
use crate::limits::{ADMIN_BODY_BYTES_MAX, BACKUP_EVERY_S_MAX};
use crate::request::body::read_json;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use tetrarch_admin::overview::Overview;
use tetrarch_admin::{BackupRecords, BackupTimes};
use tetrarch_runtime::public_location;
use tetrarch_service::Access;
use tetrarch_wire::{BackupMade, BackupRecorded, BackupView};

/// Records that a backup of this cluster is complete.
///
/// The overview and the metrics show the time at which the node got this request.
#[cfg_attr(test, utoipa::path(put, path = "/v1/cluster/last-backup", operation_id = "record_backup",
    tag = "cluster", request_body = BackupMade,
    responses((status = 200, description = "The backup is recorded", body = BackupRecorded))))]
pub(crate) async fn record(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let BackupMade { cluster, place, every_s, forked, .. } =
        read_json(state, request_ctx, request, ADMIN_BODY_BYTES_MAX).await?;
    let place = public_location(&place);
    request_ctx.audit.detail("place", &place);
    if every_s.is_some_and(|every| !(1..=BACKUP_EVERY_S_MAX).contains(&every)) {
        let detail = format!("every_s is 1 to {BACKUP_EVERY_S_MAX}; leave it out if it is unknown");
        return Err(HttpError::invalid(detail));
    }
    let context = request_ctx.context();
    let last_success_ms = BackupRecords(&state.service)
        .record_backup(&cluster, place, every_s, forked, &context)
        .await?;
    Ok(answer(state, request_ctx, BackupRecorded { last_success_ms }))
}

/// Returns the schedule, or else what the last report has said, with the time of the newest backup.
pub(crate) fn view(overview: &Overview, access: &Access) -> BackupView {
    let last = overview.facts.last_backup.as_ref();
    let recorded = last.map(|last| last.at_ms);
    match overview.backups() {
        Some(schedule) => BackupView {
            scheduled: true,
            every_s: Some(schedule.every_s),
            last_success_ms: schedule.last_success_ms.filter(|at| *at > 0).max(recorded),
            to: Some(public_location(&schedule.place)),
        },
        None => BackupView {
            scheduled: false,
            every_s: last.and_then(|last| last.every_s),
            last_success_ms: recorded,
            to: last.filter(|_| access.allows_cluster()).map(|last| last.place.clone()),
        },
    }
}

/// Writes the metrics from which alerts compute whether a backup is late.
pub(crate) fn encode_metrics(
    times: BackupTimes,
    encoder: &mut DescriptorEncoder<'_>,
) -> Result<(), fmt::Error> {
    for (name, help, seconds) in [
        (
            "backup_last_success_timestamp",
            "Time of the newest complete backup, in seconds since 1970; 0 without one",
            times.last_success_ms / 1_000,
        ),
        (
            "backup_expected_interval",
            "Expected time from one backup to the next, with or without a schedule",
            times.every.as_secs(),
        ),
    ] {
        let gauge =
            encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        ConstGauge::new(i64::try_from(seconds).unwrap_or(i64::MAX)).encode(gauge)?;
    }
    Ok(())
}
