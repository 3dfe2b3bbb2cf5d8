//! Finds the handler of a request, and names our commands for the calls that are not served.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use serde_json::json;

use tetrarch_etcd_client::Code;
use tetrarch_service::Outcome;

use crate::call::Call;
use crate::failure::{Failure, FailureKind};
use crate::limits::ETCD_VERSION;
use crate::protocol::Protocol;
use crate::{Listener, cluster, kv, leases, watch};

/// The paths of the gateway, with their gRPC methods.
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
];

/// Words in the paths of calls that are not served, with what does their job.
const ELSEWHERE: &[(&[&str], &str)] = &[
    (&["auth"], "users, roles and tokens are changed with `tetrarch auth`"),
    (&["snapshot"], "backups are made with `tetrarch backup create`"),
    (&["hash"], "replicas are compared with `tetrarch cluster verify`"),
    (&["moveleader", "transfer-leadership"], "leaders are moved with `tetrarch cluster move`"),
    (
        &["member"],
        "nodes join with `tetrarch serve --join`, and leave with `tetrarch cluster remove`",
    ),
    (&["downgrade"], "see `tetrarch cluster finalize`"),
    (
        &["lock", "election"],
        "use the locks and elections of the client library, which need only keys and leases, or `tetrarch lock`",
    ),
];

/// Answers a request.
pub(crate) async fn handle(listener: Arc<Listener>, request: Request) -> Response {
    let uri = request.uri().clone();
    let below = ["/v3/", "/v3beta/", "/v3alpha/"]
        .into_iter()
        .find_map(|start| uri.path().strip_prefix(start));
    let kind = request.headers().get("content-type");
    let (protocol, method) = match (below, uri.path()) {
        _ if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) => {
            (Protocol::Grpc, uri.path().strip_prefix("/etcdserverpb."))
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
        // A liveness probe asks so, and must not fail for the lack of a majority.
        (None, "/health") if uri.query().is_some_and(|it| it.contains("serializable=true")) => {
            return Protocol::json(200, &json!({"health": "true", "reason": ""}));
        }
        (None, "/health" | "/readyz") => return Box::pin(cluster::health(&listener)).await,
        (None, "/livez") => return Protocol::json(200, &json!({"health": "true"})),
        (None, _) => {
            let text = "this port serves etcd's v3 API below /v3/; the native API, the web UI and /metrics are at the node's own port";
            return Protocol::Gateway.refuse(&Failure::new(Code::NOT_FOUND, text));
        }
    };
    // The origin check lets a web page send other methods.
    if request.method() != Method::POST {
        return protocol.refuse(&Failure::new(Code::UNIMPLEMENTED, "use the method POST"));
    }
    let mut call = match Call::begin(&listener, protocol, request) {
        Ok(call) => call,
        Err(failure) => return protocol.refuse(&failure),
    };
    match execute(&mut call, method.unwrap_or_default(), uri.path()).await {
        Ok(response) => {
            call.request.finish(200, Outcome::Applied);
            response
        }
        Err(failure) => {
            let is_anonymous = failure.kind == FailureKind::Anonymous;
            if let Some(reason) = failure.denial() {
                call.request.audit().refused(reason);
            }
            // The audit log knows a refusal by its status.
            call.request.finish(
                if is_anonymous { 401 } else { failure.status.code.http_status() },
                failure.outcome,
            );
            protocol.refuse(&failure)
        }
    }
}

#[allow(clippy::cognitive_complexity, reason = "a table of methods")]
async fn execute(call: &mut Call<'_>, method: &str, path: &str) -> Result<Response, Failure> {
    let (protocol, memory) = (call.protocol, call.service().memory());
    macro_rules! unary {
        ($handler:path) => {{
            let namespace = call.admit().await?;
            let request = call.message().await?;
            protocol.respond(&Box::pin($handler(call, &namespace, request)).await?, memory)
        }};
    }
    Ok(match method {
        "KV/Range" => unary!(kv::range),
        "KV/Put" => unary!(kv::put),
        "KV/DeleteRange" => unary!(kv::delete_range),
        "KV/Txn" => unary!(kv::txn),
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
        _ => return Err(not_served(path)),
    })
}

fn not_served(path: &str) -> Failure {
    let lower = path.to_ascii_lowercase();
    let found = ELSEWHERE.iter().find(|(words, _)| words.iter().any(|word| lower.contains(word)));
    let advice =
        found.map_or("docs/reference/etcd.md lists the calls that it serves", |(_, advice)| advice);
    let path: String = path.chars().take(80).collect();
    Failure::new(Code::UNIMPLEMENTED, format!("Tetrarch does not serve {path}: {advice}"))
}
