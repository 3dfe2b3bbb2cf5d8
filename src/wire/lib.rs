//! The HTTP protocol between clients and nodes: header names, paths, JSON bodies.
//!
//! Why it exists: the HTTP API writes these types and the client reads them. One definition keeps
//! both equal.
//!
//! Promises, for all modules of this crate: bodies are stable. Fields are added, never renamed or
//! reused, and a reader ignores fields that it does not know. Optional fields of requests have
//! `#[serde(default)]`, without which serde refuses a short array in place of the object.
//!
//! Relies on: serde, and with the feature `openapi` utoipa, for the schemas of `/openapi.json`. The
//! types of other crates do not appear here, so that a change to them cannot change the protocol
//! unnoticed.

mod auth;
mod backups;
mod batch;
mod ceilings;
mod cluster;
mod cluster_name;
mod departures;
mod drain;
mod eventual;
mod history;
mod homes;
mod join;
mod keys;
mod leases;
mod limits;
mod lists;
mod members;
mod mode_switch;
mod namespaces;
mod ops;
mod overview;
mod placement;
mod readiness;
mod regions;
mod resharding;
mod restores;
mod rollback;
mod scans;
mod time;
mod timeline;
mod tolerance;
mod trace;
mod txn;
mod verify;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

pub use auth::warnings::{KV_WARNING, ZERO_TTL_WARNING, name_warning};
pub use auth::{
    AuthRole, AuthRule, AuthSelf, AuthToken, AuthUser, AuthView, RoleChange, TokenCreated,
    TokenRequest, UserChange,
};
pub use backups::{
    BackupMade, BackupRecorded, CutView, HISTORY_HOLDS_PATH, HistoryHeld, HistoryHolds,
    LAST_BACKUP_PATH, LINEAGE_PATH, Lineage, MissingHome,
};
pub use batch::{BatchEnd, BatchLine, BatchResult};
pub use ceilings::{CEILINGS_PATH, CeilingChange, CeilingList, CeilingView};
pub use cluster::{
    ChangeReply, ClusterView, DigestView, GroupDigest, GroupIndex, GroupView, KnownNode, LabOrder,
    NodeView, ReplicaView, RouteReplica, RouteView,
};
pub use cluster_name::{ClusterName, NAME_PATH};
pub use departures::{CANCEL_REMOVAL_PATH, CancelRemovalRequest, RemoveRequest, ReplaceRequest};
pub use drain::{DRAIN_PATH, DrainRequest, DrainView, GroupLeft, UNDRAIN_PATH};
pub use eventual::{
    Conflict, ConflictBookmark, ConflictPage, Convergence, ConvergenceLag, ConvergenceMember,
    Duplicate, DuplicatePage, EventualRow, ImportView, KV_CONTEXT, KV_PARTIAL, KV_RECEIPT,
    KV_SIBLINGS, KV_VECTOR, LossTotals, PassView, ReceiptView, Restored, Sibling, VectorView,
};
pub use history::{KeyHistory, KeyVersion};
pub use homes::{HomeDetails, HomeMove, HomeSettings, NamespaceChangeOrder, NamespaceCreateOrder};
pub use join::JoinRequest;
pub use keys::{Changed, Envelope};
pub use leases::{
    LeaseEnded, LeaseGrant, LeaseNear, LeaseView, LockAcquire, LockHeld, LockHolder, LockReleased,
    LockView,
};
pub use limits::{LimitView, LimitsView};
pub use lists::{LeaseKey, LeaseKeys, LeaseList, ListedLease, LockList, MissingPart};
pub use members::{KV_SAFE_RETRIES, MEMBERS_PATH, MembersView};
pub use mode_switch::{SwitchObstacle, SwitchRequest, SwitchSurvey, SwitchView};
pub use namespaces::{
    LinkMode, NamespaceChange, NamespaceCreate, NamespaceDeleted, NamespaceDocument,
    NamespaceLimits, NamespaceView, NamespacesView, SiteLink, Topology,
};
pub use ops::{Amount, FieldOp, FieldOps, KvOp, Op, OpResult, TxnReply};
pub use overview::{
    BackupView, ClusterOverview, EventualSummary, LatencyView, NamespaceLoad, NamespaceSummary,
    NodeLoad, ProblemView,
};
pub use placement::{
    ChangeView, ClusterStatus, FinalizeRequest, GroupExplanation, MoveRequest, NodePlacement,
    PlacementView, ReplicaReason, SettingsChange, SettingsView, UpgradeView,
};
pub use readiness::{Readiness, Serves};
pub use regions::{HomeStatus, RegionView};
pub use resharding::{RESHARDING_PATH, ReshardOrder, ReshardingView};
pub use restores::{
    RESTORES_PATH, RestoreAdvance, RestoreBegin, RestoreFinish, RestoreKeys, RestoreProgress,
    RestoreRun, RestoreSource, RestoreTarget, RestoredKey, RestoredLease, RestoresView,
    UnfinishedRestore,
};
pub use rollback::*;
pub use scans::{
    PrefixDeleted, ScanEnd, ScanItem, ScanName, ScanPage, StreamError, WatchEvent, WatchPoll,
    WatchRow,
};
pub use time::{TIME_PATH, TimeSourceView, TimeView};
pub use timeline::{ClusterEvent, LoadPoint, TIMELINE_PATH, TimelineView};
pub use tolerance::{
    DiskView, OverviewDocument, ProcessView, StatusDocument, ToleranceView, TransactionLoad,
};
pub use trace::{
    TRACE_PER_KEY, TRACE_RANGE, TRACE_VERSION, TraceEnd, TraceHead, TraceLine, TraceMissed,
    TraceRecord,
};
pub use txn::{Condition, TxnRequest};
pub use verify::{
    GroupComparison, ReplicaDifference, UncomparedReplica, VERIFY_PATH, VerifyPage, VerifyRequest,
};

/// The id of the node's cluster, on the response of `/livez`.
pub const KV_CLUSTER: &str = "kv-cluster";
/// `writers`, if the leaders of the cluster follow the zone of their writers.
pub const KV_LEADER_ZONE: &str = "kv-leader-zone";
/// The id of the group that answered. Present on every response that belongs to a group.
pub const KV_GROUP: &str = "kv-group";
/// The exact position in the group's log that the response reflects.
pub const KV_INDEX: &str = "kv-index";
/// The kind of read: `linearizable`, `stale; age-ms=180` or `stale; age=unknown`.
pub const KV_READ: &str = "kv-read";
/// Base URL of the node that leads the group: a hint where to send the next request.
pub const KV_LEADER: &str = "kv-leader";
/// The node that did the work, also if another node forwarded the request.
pub const KV_SERVED_BY: &str = "kv-served-by";
/// What the client has seen, in requests and responses: a response to it is never older than that.
pub const KV_SESSION: &str = "kv-session";
/// `?1` if the response is replayed from an earlier request with the same idempotency key.
pub const KV_REPLAYED: &str = "kv-replayed";
/// The revision of a key that was read or written.
pub const KV_REVISION: &str = "kv-revision";
/// The number of writes to a key since it was created, on reads and on responses with a value.
pub const KV_VERSION: &str = "kv-version";
/// The lease that a key is attached to: set by a PUT, returned with a value.
pub const KV_LEASE: &str = "kv-lease";
/// About how many milliseconds a key with a TTL still lives.
pub const KV_EXPIRES_IN: &str = "kv-expires-in-ms";
/// The cursor to resume a watch from, if the response has no body that contains it.
pub const KV_CURSOR: &str = "kv-cursor";
/// `prefix` confirms that all keys with a prefix are to be deleted.
pub const KV_CONFIRM: &str = "kv-confirm";
/// Identifies a request, so that retrying it has no second effect.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// In a request: an earlier try at another node may have taken effect.
pub const KV_TRIED_ELSEWHERE: &str = "kv-tried-elsewhere";
/// In a count or the deletion of a prefix: the milliseconds after which the node may respond with a cursor.
pub const KV_STEP_MS: &str = "kv-step-ms";
/// In such a request: the cursor that the previous step has returned as `next`.
pub const KV_STEP_CURSOR: &str = "kv-step-cursor";
/// In a batch request: the times of the nodes' monotonic clocks after which it must have no effect.
pub const KV_BATCH_DEADLINE: &str = "kv-batch-deadline";
/// The client's timeout: `500ms`, `5s`, or a plain number of seconds.
pub const REQUEST_TIMEOUT: &str = "request-timeout";
/// Identifies the request in logs; the node creates one if the client sends none.
pub const REQUEST_ID: &str = "request-id";
/// Media type of a stream of JSON values, one per line.
pub const NDJSON: &str = "application/x-ndjson";
/// Media type of an envelope: a key's value with all its metadata ([`Envelope`], [`EventualRow`]).
pub const ENTRY_TYPE: &str = "application/vnd.tetrarch.entry+json";
/// Media type of an export of an eventual namespace.
pub const COPY_TYPE: &str = "application/vnd.tetrarch.copy";
/// Media type of the rows of a group.
pub const ROWS_TYPE: &str = "application/vnd.tetrarch.rows";
/// Media type of the changes of a group.
pub const CHANGES_TYPE: &str = "application/vnd.tetrarch.changes";
/// Media type of a JSON Merge Patch (RFC 7396).
pub const MERGE_PATCH: &str = "application/merge-patch+json";
/// Media type of a JSON Patch (RFC 6902).
pub const JSON_PATCH: &str = "application/json-patch+json";
/// Media type of this store's own patch format ([`KvOp`]).
pub const KV_OP: &str = "application/kv-op+json";
/// Media type of every error.
pub const PROBLEM_JSON: &str = "application/problem+json";

/// Path of the cluster's state.
pub const CLUSTER_PATH: &str = "/v1/cluster";
/// Path of the cluster's state with its problems and its load.
pub const OVERVIEW_PATH: &str = "/v1/cluster/overview";
/// Path of the digests of a node's own replicas.
pub const DIGEST_PATH: &str = "/v1/cluster/digest";
/// Path for joining a node ([`JoinRequest`]).
pub const NODES_PATH: &str = "/v1/cluster/nodes";
/// Path for replacing a node ([`ReplaceRequest`]).
pub const REPLACE_PATH: &str = "/v1/cluster/replace";
/// The path that removes a node.
pub const REMOVE_PATH: &str = "/v1/cluster/remove";
/// The path that finalizes an upgrade.
pub const FINALIZE_PATH: &str = "/v1/cluster/finalize";
/// The path that moves a replica.
pub const MOVE_PATH: &str = "/v1/cluster/move";
/// The path that returns one index of each group, all from the same point in time.
pub const CUT_PATH: &str = "/v1/cluster/cut";
/// The path of the settings that decide about replicas and leaders.
pub const SETTINGS_PATH: &str = "/v1/cluster/settings";
/// The path below which each group is explained.
pub const GROUPS_PATH: &str = "/v1/cluster/groups";
/// Path that locates a key, with `?ns=` and `?key=`, both percent-encoded.
pub const ROUTE_PATH: &str = "/v1/route";

/// Path of users, tokens and roles.
pub const AUTH_PATH: &str = "/v1/auth";

/// Path for listing and creating namespaces.
pub const NAMESPACES_PATH: &str = "/v1/namespaces";
/// Path for granting leases.
pub const LEASES_PATH: &str = "/v1/leases";
/// Path of the limits that a client can reach.
pub const LIMITS_PATH: &str = "/v1/limits";
/// Path for the network and clock settings of a test node; nodes started otherwise do not have it.
pub const LAB_PATH: &str = "/internal/lab";
/// Path of the machine-readable description of the API.
pub const OPENAPI_PATH: &str = "/openapi.json";

/// What a client can conclude about the effect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It took effect.
    Applied,
    /// It certainly took no effect: retrying it is safe.
    NotApplied,
    /// It may have taken effect, or may still do so.
    Unknown,
}

/// The body of an error (RFC 9457).
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// `urn:tetrarch:problem:` followed by the code.
    #[serde(rename = "type")]
    pub kind: String,
    /// The meaning of the code.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// What happened in this case.
    pub detail: String,
    /// The machine-readable name of the error.
    pub code: String,
    /// What the client can conclude about the effect of the request.
    pub outcome: Outcome,
    /// The id of the request in the logs.
    pub request_id: String,
    /// Base URL of the leader's node, if it is known.
    pub leader: Option<String>,
    /// Seconds to wait before a retry.
    pub retry_after: Option<u64>,
    /// The groups of the keys, if there are several (`cross_group`).
    pub groups: Option<Vec<u64>>,
    /// The cursor to start again from, if the requested one is gone (`history_trimmed`).
    pub restart: Option<String>,
    /// The holder of the lock (`lock_held`).
    pub holder: Option<LockHolder>,
}

/// Returns the base URL of a node from its `host:port`.
pub fn base_url(address: &str) -> String {
    format!("http://{address}")
}
