//! Finds the handler of a request, and names our commands for the calls that are not served.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{Method, header};
use axum::response::Response;
use serde_json::json;

use tetrarch_etcd_client::Code;
use tetrarch_service::Outcome;

use crate::call::Call;
use crate::failure::{Failure, FailureKind};
use crate::health::Probe;
use crate::limits::CALL_MAX;
use crate::limits::ETCD_VERSION;
use crate::protocol::Protocol;
use crate::{Listener, cluster, elections, health, kv, leases, watch};

/// The paths of the gateway, with their gRPC methods. The package `etcdserverpb` is left out.
const GATEWAY: &[(&str, &str)] = &[
    ("kv/range", "KV/Range"),
    ("kv/put", "KV/Put"),
    ("kv/deleterange", "KV/DeleteRange"),
    ("kv/txn", "KV/Txn"),
    ("kv/compaction", "KV/Compact"),
    ("watch", "Watch/Watch"),
    ("lease/grant", "Lease/LeaseGrant"),
    ("lease/keepalive", "Lease/LeaseKeepAlive"),
    ("lease/revoke", "Lease/LeaseRevoke"),
    ("kv/lease/revoke", "Lease/LeaseRevoke"),
    ("lease/timetolive", "Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "Lease/LeaseTimeToLive"),
    ("lease/leases", "Lease/LeaseLeases"),
    ("kv/lease/leases", "Lease/LeaseLeases"),
    ("cluster/member/list", "Cluster/MemberList"),
    ("maintenance/status", "Maintenance/Status"),
    ("maintenance/alarm", "Maintenance/Alarm"),
    ("maintenance/defragment", "Maintenance/Defragment"),
    ("auth/authenticate", "Auth/Authenticate"),
    ("auth/status", "Auth/AuthStatus"),
    ("auth/role/list", "Auth/RoleList"),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
];

/// The methods that a node still takes at its limit of concurrent requests. Clients release locks by deletions.
const URGENT: &[&str] = &[
    "KV/DeleteRange",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseRevoke",
    "Maintenance/Status",
    "/v3lockpb.Lock/Unlock",
    "/v3electionpb.Election/Resign",
    "/grpc.health.v1.Health/Check",
];

/// The methods that always are changes. For a transaction, its steps decide.
const CHANGES: &[&str] = &[
    "KV/Put",
    "KV/DeleteRange",
    "KV/Compact",
    "Lease/LeaseGrant",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseRevoke",
    "/v3lockpb.Lock/Lock",
    "/v3lockpb.Lock/Unlock",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Proclaim",
    "/v3electionpb.Election/Resign",
];

/// Words in the paths of calls that are not served, with what does their job.
const ELSEWHERE: &[(&[&str], &str)] = &[
    (&["auth"], "users, roles and tokens are listed and changed with `tetrarch auth`"),
    (
        &["snapshot"],
        "backups are made with `tetrarch backup create`, and `tetrarch etcd copy --to` copies the keys into an etcd",
    ),
    (&["hash"], "replicas are compared with `tetrarch cluster verify`"),
    (&["moveleader", "transfer-leadership"], "leaders are moved with `tetrarch cluster move`"),
    (
        &["member"],
        "nodes join with `tetrarch serve --join`, and leave with `tetrarch cluster remove`",
    ),
    (&["downgrade"], "see `tetrarch cluster finalize`"),
];

/// Answers a request.
pub(crate) async fn handle(listener: Arc<Listener>, mut request: Request) -> Response {
    let uri = request.uri().clone();
    let below = ["/v3/", "/v3beta/", "/v3alpha/"]
        .into_iter()
        .find_map(|start| uri.path().strip_prefix(start));
    let kind = request.headers().get("content-type");
    let (protocol, method) = match (below, uri.path()) {
        _ if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) => {
            (Protocol::Grpc, Some(uri.path().trim_prefix("/etcdserverpb.")))
        }
        (Some(below), _) => (
            Protocol::Gateway,
            GATEWAY.iter().find(|(path, _)| *path == below).map(|(_, method)| *method),
        ),
        (None, "/version") => {
            return Protocol::json(
                200,
                &json!({"etcdserver": ETCD_VERSION, "etcdcluster": "3.5.0"}),
            );
        }
        (None, _) => {
            if let Some(probe) = Probe::at(&uri) {
                return Box::pin(probe.answer(&listener)).await;
            }
            let text = "this port serves etcd's v3 API below /v3/; the native API, the web UI and /metrics are at the node's own port";
            return Protocol::Gateway.refuse(&Failure::new(Code::NOT_FOUND, text));
        }
    };
    // The origin check lets a web page send other methods.
    if request.method() != Method::POST {
        let text = match request.headers().contains_key(header::SEC_WEBSOCKET_KEY) {
            true => {
                "Tetrarch does not serve WebSocket: use gRPC, or POST to this path and read the streamed response"
            }
            false => "use the method POST",
        };
        return protocol.refuse(&Failure::new(Code::UNIMPLEMENTED, text));
    }
    if listener.api.is_full() {
        let is_urgent = method.is_some_and(|method| URGENT.contains(&method));
        let namespace = listener.options.namespace.clone();
        request.extensions_mut().insert(tetrarch_http::OtherCall { namespace, is_urgent });
    }
    let timeout = crate::call::timeout(&request);
    let deadline = listener.api.service().env().clock.now() + timeout.unwrap_or(CALL_MAX);
    let answered = match Call::begin(&listener, protocol, request, timeout) {
        Ok(mut call) => {
            let result = execute(&mut call, method.unwrap_or_default(), uri.path()).await;
            record(call, result.as_ref().err());
            result
        }
        Err(failure) => Err(failure),
    };
    let failure = match answered {
        Ok(response) => return response,
        Err(failure) => failure,
    };
    if failure.kind == FailureKind::Overloaded {
        let backpressure = listener.api.service().admission_control().backpressure();
        if let Some(delay) = backpressure.refusal_delay(deadline) {
            Box::pin(tokio::time::sleep(delay)).await;
        }
    }
    protocol.refuse(&failure)
}

/// Counts a call that has ended, and records it in the audit log.
fn record(call: Call<'_>, failure: Option<&Failure>) {
    let Some(failure) = failure else { return call.request.finish(200, Outcome::Applied) };
    if let Some(reason) = failure.denial() {
        call.request.audit().refused(reason);
    }
    // The audit log knows a refusal by its status.
    let is_anonymous = failure.kind == FailureKind::Anonymous;
    let status = if is_anonymous { 401 } else { failure.status.code.http_status() };
    call.request.finish(status, failure.outcome);
}

#[allow(clippy::cognitive_complexity, reason = "a table of methods")]
async fn execute(call: &mut Call<'_>, method: &str, path: &str) -> Result<Response, Failure> {
    if CHANGES.contains(&method) {
        call.refuse_conditions()?;
    }
    let (protocol, memory) = (call.protocol, call.service().memory());
    macro_rules! unary {
        ($handler:path) => {{
            let namespace = call.admit().await?;
            let request = call.message().await?;
            protocol.respond(&Box::pin($handler(call, &namespace, request)).await?, memory)
        }};
    }
    Ok(match method {
        "KV/Range" => Box::pin(kv::range(call)).await?,
        "KV/Put" => unary!(kv::put),
        "KV/DeleteRange" => unary!(kv::delete_range),
        "KV/Txn" => Box::pin(kv::txn(call)).await?,
        "KV/Compact" => unary!(kv::compact),
        "Watch/Watch" => Box::pin(watch::watch(call)).await?,
        "Lease/LeaseGrant" => unary!(leases::grant),
        "Lease/LeaseRevoke" => unary!(leases::revoke),
        "Lease/LeaseKeepAlive" => Box::pin(leases::keep_alive(call)).await?,
        "Lease/LeaseTimeToLive" => unary!(leases::time_to_live),
        "Lease/LeaseLeases" => unary!(leases::list),
        "Cluster/MemberList" => unary!(cluster::members),
        "Maintenance/Status" => unary!(cluster::status),
        "Maintenance/Alarm" => unary!(cluster::alarm),
        "Maintenance/Defragment" => unary!(cluster::defragment),
        "Auth/Authenticate" => {
            protocol.respond(&Box::pin(cluster::authenticate(call)).await?, memory)
        }
        "Auth/AuthStatus" => unary!(cluster::auth_status),
        "Auth/RoleList" => unary!(cluster::role_list),
        "/v3lockpb.Lock/Lock" => unary!(elections::lock),
        "/v3lockpb.Lock/Unlock" => unary!(elections::unlock),
        "/v3electionpb.Election/Campaign" => unary!(elections::campaign),
        "/v3electionpb.Election/Proclaim" => unary!(elections::proclaim),
        "/v3electionpb.Election/Leader" => unary!(elections::leader),
        "/v3electionpb.Election/Resign" => unary!(elections::resign),
        "/v3electionpb.Election/Observe" => Box::pin(elections::observe(call)).await?,
        "/grpc.health.v1.Health/Check" => {
            protocol.respond(&Box::pin(health::check(call)).await?, memory)
        }
        "/grpc.health.v1.Health/Watch" => Box::pin(health::watch(call)).await?,
        _ => return Err(not_served(path)),
    })
}

pub(crate) fn not_served(path: &str) -> Failure {
    let lower = path.to_ascii_lowercase();
    let found = ELSEWHERE.iter().find(|(words, _)| words.iter().any(|word| lower.contains(word)));
    let advice =
        found.map_or("docs/reference/etcd.md lists the calls that it serves", |(_, advice)| advice);
    let path: String = path.chars().take(80).collect();
    Failure::new(Code::UNIMPLEMENTED, format!("Tetrarch does not serve {path}: {advice}"))
}
