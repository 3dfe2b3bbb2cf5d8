//! `GET /v1/cluster/overview`: the state of the cluster, its problems and its load, once or as a
//! stream.
//!
//! Promises: a user sees no namespace in which it has no right. All viewers with the rights for
//! everything share the text of a document. After its first document a stream sends at most one a
//! second, and nothing is computed without a viewer.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{cluster_json, last_backup, tolerance};
use crate::ApiState;
use crate::limits::OVERVIEW_EVERY_MIN;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::json_text::line;
use crate::request::parameters::query::FOLLOW;
use crate::request::parameters::sets;
use crate::request::parse::Query;
use crate::request::response_headers::KvHeaders;
use tetrarch_admin::health::{
    BACKUP_LATE, NamespaceFacts, Problem, REGION_UNREACHABLE, describe_homes,
};
use tetrarch_admin::overview::{Overview, health};
use tetrarch_placement::Mode;
use tetrarch_runtime::clock::{ms, sleep_until};
use tetrarch_service::request_counts::{NamespaceRequests, RequestTimes, bucket_ends};
use tetrarch_service::{Access, UserPermit};
use tetrarch_wire::{
    ClusterOverview, DiskView, EventualSummary, LatencyView, NDJSON, NamespaceLoad,
    NamespaceSummary, NodeLoad, OverviewDocument, ProblemView, TransactionLoad,
};

/// Returns the state of the cluster, its problems and its load.
///
/// With `follow=1` the response is a stream of such documents, one per line: a new one every second,
/// or every few seconds if the cluster is large or the node is busy.
#[cfg_attr(test, utoipa::path(get, path = "/v1/cluster/overview", operation_id = "get_overview", tag = "cluster",
    responses((status = 200, description = "The state, the problems and the load",
        content((OverviewDocument = "application/json"), (OverviewDocument = "application/x-ndjson"))))))]
pub(crate) async fn overview(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let query = Query::of(request.uri().query(), sets::OVERVIEW.names())?;
    let permit = state.permits.overview(&request_ctx.access)?;
    let mut response = if query.flag(&FOLLOW)? {
        let documents = follow(state.clone(), request_ctx.access.clone(), permit);
        let mut response = Response::new(Body::from_stream(documents));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
        // Proxies that buffer responses would delay documents.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    } else {
        let overview = state.admin.overview(Duration::ZERO).await;
        let mut response = Response::new(Body::from(text(state, &overview, &request_ctx.access)));
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        response
    };
    KvHeaders::default().insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

/// The newest document for viewers that may see everything, with the overview that it was made from.
#[derive(Debug, Default)]
pub(crate) struct SharedDocument(Mutex<Option<(Arc<Overview>, Bytes)>>);

impl SharedDocument {
    fn of(&self, state: &ApiState, overview: &Arc<Overview>) -> Bytes {
        let mut newest = self.0.lock();
        if let Some((known, text)) = &*newest
            && Arc::ptr_eq(known, overview)
        {
            return text.clone();
        }
        let text = rendered(state, overview, &Access::Open);
        *newest = Some((Arc::clone(overview), text.clone()));
        text
    }
}

/// Returns a line with the document for a client, and with its present age.
fn text(state: &ApiState, overview: &Arc<Overview>, access: &Access) -> Bytes {
    let document = if access.allows_cluster() {
        state.overview_text.of(state, overview)
    } else {
        rendered(state, overview, access)
    };
    // Viewers share the text, but get it at different times.
    let age_ms = ms(state.service.env().clock.now().since(overview.asked_at));
    let fields = document.strip_suffix(b"}\n").expect("a document is an object on one line");
    [fields, format!(",\"age_ms\":{age_ms}}}\n").as_bytes()].concat().into()
}

/// Returns a line with the document.
fn rendered(state: &ApiState, overview: &Overview, access: &Access) -> Bytes {
    let mut text = Vec::new();
    let tolerance = tolerance::view(&overview.facts.view);
    let mut whole = OverviewDocument::new(document(overview, access), tolerance);
    whole.transactions.extend(overview.facts.reports.iter().filter_map(|(node, report)| {
        let open = report.transactions?;
        let (committed, conflicts) = (open.committed, open.conflicts);
        Some(TransactionLoad { node: node.0, committed, conflicts, oldest_ms: open.oldest_ms })
    }));
    whole.disks.extend(overview.facts.reports.iter().filter_map(|(node, report)| {
        let usage = report.machine.disk_usage?;
        Some(DiskView {
            node: node.0,
            keys_bytes: usage.keys,
            history_bytes: usage.history,
            log_bytes: usage.log,
            retired_bytes: usage.retired,
            resharding_bytes: usage.resharding,
            reserved_bytes: usage.reserved,
            available_bytes: usage.available,
        })
    }));
    let placement = overview.facts.view.placement.as_ref();
    whole.resharding = placement.map(|info| super::resharding::view(&info.resharding));
    whole.resharding_percent = placement.and_then(|info| info.resharding.percent);
    whole.drained = cluster_json::drained(&overview.facts.view);
    whole.regions = cluster_json::regions(&overview.facts.view);
    whole.homes = cluster_json::homes(&overview.facts.view, access);
    whole.name = state.admin.cluster_name();
    line(&mut text, &whole);
    text.into()
}

fn follow(
    state: ApiState,
    access: Access,
    permit: UserPermit,
) -> impl futures_util::Stream<Item = Result<Bytes, std::convert::Infallible>> {
    async_stream::stream! {
        let env = state.service.env().clone();
        let mut last_sent = None;
        while !env.tasks.are_waits_ended() {
            let overview = state.admin.overview(OVERVIEW_EVERY_MIN).await;
            // The work for other viewers lengthens the pause, so this may be the same overview again.
            if last_sent.replace(overview.computed_at) != Some(overview.computed_at) {
                let began = env.clock.now();
                let document = text(&state, &overview, &access);
                overview.add_work(env.clock.now().since(began));
                yield Ok(document);
            }
            // All viewers wait for the same moment, and the first one computes for all.
            let next = overview.next_at(OVERVIEW_EVERY_MIN);
            drop(overview);
            tokio::select! {
                () = sleep_until(&*env.clock, next) => {}
                () = env.tasks.waits_ended() => {}
            }
        }
        drop(permit);
    }
}

/// Returns what a client may see of an overview.
fn document(overview: &Overview, access: &Access) -> ClusterOverview {
    let hidden = cluster_json::hidden_placement(&overview.facts.view, access).map(|placement| {
        let mut facts = overview.facts.clone();
        facts.view.placement = Some(placement);
        (tetrarch_admin::health::problems(&facts), facts)
    });
    let (all_problems, facts) = match &hidden {
        Some((problems, facts)) => (problems, facts),
        None => (&overview.problems, &overview.facts),
    };
    let knows = |name: &str| access.knows_namespace(name);
    let visible = |problem: &&Problem| problem.subject.namespace.as_deref().is_none_or(knows);
    let problems: Vec<&Problem> = all_problems.iter().filter(visible).collect();
    let namespaces: Vec<&NamespaceFacts> =
        facts.namespaces.iter().filter(|namespace| knows(&namespace.name)).collect();
    let load = facts.reports.iter().map(|(node, report)| {
        let sum = Overview::requests(report);
        let named = report.requests.iter().filter_map(|one| {
            let found = namespaces.iter().find(|namespace| namespace.id == one.namespace)?;
            Some(namespace_load(&found.name, one))
        });
        NodeLoad {
            node: node.0,
            reads: sum.reads.count(),
            writes: sum.writes.count(),
            failures: sum.reads.failures + sum.writes.failures,
            namespaces: named.collect(),
            memory_bytes: report.machine.memory_bytes,
            data_bytes: report.machine.data_bytes,
            disk_free_bytes: report.machine.disk_free_bytes,
            disk_total_bytes: report.machine.disk_total_bytes,
        }
    });
    // The words of an object store may name accounts.
    let failure = overview.backups().and_then(|backups| backups.failure);
    let failure = failure.filter(|_| access.allows_cluster());
    let view_of = |found: &Problem| {
        let mut view = problem(found, failure.as_deref());
        if found.code == REGION_UNREACHABLE {
            view.effect.push_str(&describe_homes(&facts.view, knows));
        }
        view
    };
    ClusterOverview {
        status: cluster_json::cluster(&facts.view),
        wall_ms: facts.now_ms,
        health: health(problems.iter().copied()).to_owned(),
        problems: problems.into_iter().map(view_of).collect(),
        load: load.collect(),
        bucket_ends: bucket_ends().collect(),
        namespaces: namespaces.iter().map(|namespace| summary(overview, namespace)).collect(),
        backup: last_backup::view(overview, access),
    }
}

fn problem(problem: &Problem, failure: Option<&str>) -> ProblemView {
    let mut view = ProblemView::default();
    problem.code.clone_into(&mut view.code);
    problem.severity.name().clone_into(&mut view.severity);
    view.node = problem.subject.node.map(|node| node.0);
    view.group = problem.subject.group.map(|group| group.0);
    view.namespace.clone_from(&problem.subject.namespace);
    view.region.clone_from(&problem.subject.region);
    view.title.clone_from(&problem.title);
    view.since_ms = problem.since_ms;
    view.effect.clone_from(&problem.effect);
    view.remedy.clone_from(&problem.remedy);
    view.command.clone_from(&problem.command);
    if let Some(reason) = failure.filter(|_| problem.code == BACKUP_LATE) {
        view.remedy.push_str(&format!(" The last attempt failed: {reason}"));
    }
    view
}

fn namespace_load(name: &str, requests: &NamespaceRequests) -> NamespaceLoad {
    let latency =
        |times: &RequestTimes| LatencyView { buckets: times.buckets.clone(), sum_us: times.sum_us };
    let NamespaceRequests { reads, writes, .. } = requests;
    NamespaceLoad {
        name: name.to_owned(),
        reads: reads.count(),
        writes: writes.count(),
        failures: reads.failures + writes.failures,
        read_seconds: latency(reads),
        write_seconds: latency(writes),
    }
}

fn summary(overview: &Overview, namespace: &NamespaceFacts) -> NamespaceSummary {
    let eventual = overview.eventual(namespace).map(|state| EventualSummary {
        lag_ops: state.lag_ops,
        lost: state.lost,
        open_losses: state.open_losses,
        siblings: state.siblings,
    });
    NamespaceSummary {
        name: namespace.name.clone(),
        mode: match namespace.mode {
            Mode::Linearizable => "linearizable".to_owned(),
            Mode::Eventual => "eventual".to_owned(),
        },
        layout: namespace.layout.name().to_owned(),
        keys: namespace.keys,
        bytes: namespace.bytes,
        quota: namespace.quota,
        eventual,
    }
}
