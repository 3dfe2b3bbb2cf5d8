//! The probes: `/health`, `/livez` and `/readyz` with etcd's checks, and gRPC's health service.
//!
//! Promises: anybody gets an answer. Liveness depends on no other node, since a restart of this one would not help.

use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use serde_json::json;

use crate::Listener;
use crate::call::Call;
use crate::failure::Failure;
use crate::limits::HEALTH_TIMEOUT;
use crate::protocol::Protocol;
use crate::store::WatchEnd;
use tetrarch_etcd_client::messages::{HealthCheckRequest, HealthCheckResponse, HealthWatchRequest};
use tetrarch_etcd_client::{Code, Status};
use tetrarch_service::{Access, Context, Service};

// The values of `HealthCheckResponse::status`.
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

/// What a check tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    /// Only that the process answers.
    Process,
    Storage,
    /// What `/readyz` of the native API tests.
    Readiness,
    SerializableRead,
    LinearizableRead,
}

/// A check, under the name that it has in etcd.
type Check = (&'static str, Test);

/// A node may have no replica of the namespace, so even a serializable read may need another node.
const LIVE: &[Check] = &[("serializable_read", Test::Process)];

const READY: &[Check] = &[
    ("data_corruption", Test::Storage),
    ("serializable_read", Test::SerializableRead),
    ("linearizable_read", Test::LinearizableRead),
    // Unlike a learner of etcd, every node serves all calls.
    ("non_learner", Test::Process),
    ("node_ready", Test::Readiness),
];

/// The checks that a request asks for, and the form of the response.
#[derive(Debug)]
pub(crate) struct Probe {
    checks: Vec<Check>,
    is_verbose: bool,
    /// Whether the response has the form of `/health`, as a plain `/livez` or `/readyz` has too.
    is_json: bool,
}

impl Probe {
    /// Returns the probe at a URL, if there is one.
    pub(crate) fn at(uri: &Uri) -> Option<Self> {
        let pairs = uri
            .query()
            .unwrap_or_default()
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let has = |name: &str, value: &str| pairs.clone().any(|pair| pair == (name, value));
        let mut segments = uri.path().splitn(3, '/').skip(1);
        let (root, only) = (segments.next()?, segments.next());
        let all = match (root, only) {
            ("health", None) if has("serializable", "true") => LIVE,
            ("health", None) => &[("linearizable_read", Test::LinearizableRead)],
            ("livez", _) => LIVE,
            ("readyz", _) => READY,
            _ => return None,
        };
        // A probe without the linearizable read asks for an answer that needs no quorum.
        let is_excluded = |(name, test): &Check| {
            has("exclude", name)
                || (*test == Test::Readiness && has("exclude", "linearizable_read"))
        };
        let checks = match only {
            Some(only) => vec![*all.iter().find(|(name, _)| *name == only)?],
            None => all.iter().copied().filter(|check| !is_excluded(check)).collect(),
        };
        let is_verbose = root != "health" && pairs.clone().any(|(name, _)| name == "verbose");
        Some(Self { checks, is_verbose, is_json: only.is_none() && !is_verbose })
    }

    pub(crate) async fn answer(self, listener: &Listener) -> Response {
        let results = join_all(self.checks.iter().map(|(_, test)| test.run(listener))).await;
        let failure = results.iter().find_map(|result| result.as_ref().err());
        let lines = self.checks.iter().zip(&results).map(|((name, _), result)| match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(failure) => format!("[-]{name} failed: {}\n", failure.status),
        });
        match failure {
            None if self.is_json => Protocol::json(200, &json!({"health": "true", "reason": ""})),
            None if self.is_verbose => (lines.collect::<String>() + "ok\n").into_response(),
            None => "ok\n".into_response(),
            Some(failure) if self.is_json => {
                Protocol::json(503, &json!({"health": "false", "reason": failure.status.message}))
            }
            Some(_) => (StatusCode::SERVICE_UNAVAILABLE, lines.collect::<String>()).into_response(),
        }
    }
}

impl Test {
    async fn run(self, listener: &Listener) -> Result<(), Failure> {
        let service = listener.api.service();
        let context = Context::new(service.env().clock.now() + HEALTH_TIMEOUT, "health");
        match self {
            Self::Storage if listener.store.admin.has_storage_failed() => Err(Failure::new(
                Code::UNAVAILABLE,
                "the storage of this node has failed: see its log",
            )),
            Self::Process | Self::Storage => Ok(()),
            Self::Readiness => {
                let obstacles = node_obstacles(listener);
                obstacles.map_or(Ok(()), |all| Err(Failure::new(Code::UNAVAILABLE, all.join("; "))))
            }
            Self::SerializableRead | Self::LinearizableRead => {
                if let Some(reason) = listener.store.admin.gate_refusal() {
                    return Err(Failure::new(Code::UNAVAILABLE, reason));
                }
                let namespace =
                    listener.store.namespace(&listener.options.namespace, &context).await?;
                Ok(namespace.probe(self == Self::SerializableRead, &context).await?)
            }
        }
    }
}

/// Returns why the node is not ready; `None` if it is. For a home only that counts, since its region may be cut off.
fn node_obstacles(listener: &Listener) -> Option<Vec<String>> {
    let (admin, name) = (&listener.store.admin, &listener.options.namespace);
    let catalog = admin.service().catalog();
    let layout = catalog.and_then(|catalog| Some(catalog.namespace(name)?.layout));
    if layout.is_some_and(|layout| layout.is_home()) {
        let obstacles = admin.namespace_obstacles(name, true);
        return (!obstacles.is_empty()).then_some(obstacles);
    }
    let readiness = admin.readiness();
    (!readiness.overall).then_some(readiness.obstacles)
}

/// Returns the status of a gRPC service. As in etcd, only the server as a whole has one, and it needs no quorum.
fn status_of(service: &Service, name: &str) -> i32 {
    match name {
        "" if service.env().tasks.are_waits_ended() => NOT_SERVING,
        "" => SERVING,
        _ => SERVICE_UNKNOWN,
    }
}

pub(crate) async fn check(call: &mut Call<'_>) -> Result<HealthCheckResponse, Failure> {
    let request: HealthCheckRequest = call.message().await?;
    match status_of(call.service(), &request.service) {
        SERVICE_UNKNOWN => Err(Status::new(Code::NOT_FOUND, "unknown service").into()),
        status => Ok(HealthCheckResponse { status }),
    }
}

pub(crate) async fn watch(call: &mut Call<'_>) -> Result<Response, Failure> {
    let request: HealthWatchRequest = call.message().await?;
    // After any other code, gRPC libraries would take the node for unhealthy.
    let full =
        || Failure::new(Code::UNIMPLEMENTED, "this node serves no more health watches: use Check");
    let permit = call.listener.health_watches.take(&Access::Open).ok_or_else(full)?;
    let (status, tasks) =
        (status_of(call.service(), &request.service), call.service().env().tasks.clone());
    Ok(call.stream(async_stream::stream! {
        let _permit = permit;
        yield Ok(vec![HealthCheckResponse { status }]);
        tasks.waits_ended().await;
        if status == SERVING {
            yield Ok(vec![HealthCheckResponse { status: NOT_SERVING }]);
        }
        yield Err(WatchEnd::Stopping.into());
    }))
}
