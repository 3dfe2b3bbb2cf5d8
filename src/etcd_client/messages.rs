//! The messages, with the field numbers and names of the `.proto` files of etcd 3.5 and of gRPC's health service.
//!
//! The members of a `oneof` are separate fields, which is the same on the wire. Defaults are left out in both
//! encodings.

#![allow(missing_docs, reason = "etcd documents these messages")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::json;

/// Declares messages. A field is its number, its name and its kind.
macro_rules! messages {
    ($($name:ident { $($fields:tt)* })+) => { $(messages!(@ $name [] $($fields)*);)+ };
    (@ $name:ident [$($done:tt)*]) => {
        #[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $($done)* }
    };
    (@ $name:ident [$($done:tt)*] #[$($serde:tt)*] $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[serde($($serde)*)]] $($rest)*);
    };
    (@ $name:ident [$($done:tt)*] $tag:tt $field:ident: $kind:ident $(<$of:ident>)?, $($rest:tt)*) => {
        messages!(@kind $kind $(<$of>)? $name [$($done)* #[serde(skip_serializing_if = "json::is_default")]]
            $tag $field $($rest)*);
    };
    (@kind int64 $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(int64, tag = $tag)] #[serde(with = "json::number")] pub $field: i64,] $($rest)*);
    };
    (@kind uint64 $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(uint64, tag = $tag)] #[serde(with = "json::number")] pub $field: u64,] $($rest)*);
    };
    (@kind enumeration $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(int32, tag = $tag)] pub $field: i32,] $($rest)*);
    };
    (@kind enumerations $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(int32, repeated, tag = $tag)] pub $field: Vec<i32>,] $($rest)*);
    };
    (@kind bool $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(bool, tag = $tag)] #[serde(deserialize_with = "json::or_default")] pub $field: bool,] $($rest)*);
    };
    (@kind string $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(string, tag = $tag)] pub $field: String,] $($rest)*);
    };
    (@kind strings $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(string, repeated, tag = $tag)] pub $field: Vec<String>,] $($rest)*);
    };
    (@kind bytes $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(bytes = "bytes", tag = $tag)] #[serde(with = "json::base64")] pub $field: Bytes,] $($rest)*);
    };
    (@kind keys $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(bytes = "bytes", repeated, tag = $tag)] #[serde(with = "json::base64_list")] pub $field: Vec<Bytes>,] $($rest)*);
    };
    (@kind optional<$of:ident> $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(message, optional, tag = $tag)] pub $field: Option<$of>,] $($rest)*);
    };
    (@kind repeated<$of:ident> $name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) => {
        messages!(@ $name [$($done)* #[prost(message, repeated, tag = $tag)] #[serde(deserialize_with = "json::or_default")] pub $field: Vec<$of>,] $($rest)*);
    };
}

/// A request, with the method that takes it.
pub trait Request: prost::Message + Default {
    /// The path of the method.
    const PATH: &'static str;
    /// The response.
    type Response: prost::Message + Default;
}

macro_rules! methods {
    ($($path:literal: $request:ident => $response:ident;)+) => {$(
        impl Request for $request {
            const PATH: &'static str = $path;
            type Response = $response;
        }
    )+};
}

methods! {
    "/etcdserverpb.KV/Range": RangeRequest => RangeResponse;
    "/etcdserverpb.KV/Put": PutRequest => PutResponse;
    "/etcdserverpb.KV/DeleteRange": DeleteRangeRequest => DeleteRangeResponse;
    "/etcdserverpb.KV/Txn": TxnRequest => TxnResponse;
    "/etcdserverpb.KV/Compact": CompactionRequest => HeaderResponse;
    "/etcdserverpb.Watch/Watch": WatchRequest => WatchResponse;
    "/etcdserverpb.Lease/LeaseGrant": LeaseGrantRequest => LeaseResponse;
    "/etcdserverpb.Lease/LeaseRevoke": LeaseRevokeRequest => HeaderResponse;
    "/etcdserverpb.Lease/LeaseKeepAlive": LeaseKeepAliveRequest => LeaseResponse;
    "/etcdserverpb.Lease/LeaseTimeToLive": LeaseTimeToLiveRequest => LeaseTimeToLiveResponse;
    "/etcdserverpb.Lease/LeaseLeases": LeaseLeasesRequest => LeaseLeasesResponse;
    "/etcdserverpb.Cluster/MemberList": MemberListRequest => MemberListResponse;
    "/etcdserverpb.Maintenance/Status": StatusRequest => StatusResponse;
    "/etcdserverpb.Maintenance/Alarm": AlarmRequest => AlarmResponse;
    "/etcdserverpb.Maintenance/Defragment": DefragmentRequest => HeaderResponse;
    "/etcdserverpb.Auth/Authenticate": AuthenticateRequest => AuthenticateResponse;
    "/etcdserverpb.Auth/AuthStatus": AuthStatusRequest => AuthStatusResponse;
    "/etcdserverpb.Auth/RoleList": AuthRoleListRequest => HeaderResponse;
    "/v3lockpb.Lock/Lock": LockRequest => LockResponse;
    "/v3lockpb.Lock/Unlock": UnlockRequest => HeaderResponse;
    "/v3electionpb.Election/Campaign": CampaignRequest => CampaignResponse;
    "/v3electionpb.Election/Proclaim": ProclaimRequest => HeaderResponse;
    "/v3electionpb.Election/Leader": LeaderRequest => LeaderResponse;
    "/v3electionpb.Election/Observe": ObserveRequest => LeaderResponse;
    "/v3electionpb.Election/Resign": ResignRequest => HeaderResponse;
    "/grpc.health.v1.Health/Check": HealthCheckRequest => HealthCheckResponse;
    "/grpc.health.v1.Health/Watch": HealthWatchRequest => HealthCheckResponse;
}

messages! {
    ResponseHeader { 1 cluster_id: uint64, 2 member_id: uint64, 3 revision: int64, 4 raft_term: uint64, }
    HeaderResponse { 1 header: optional<ResponseHeader>, }
    KeyValue {
        1 key: bytes,
        2 create_revision: int64,
        3 mod_revision: int64,
        4 version: int64,
        5 value: bytes,
        6 lease: int64,
    }
    RangeRequest {
        1 key: bytes,
        #[alias = "rangeEnd"] 2 range_end: bytes,
        3 limit: int64,
        4 revision: int64,
        #[alias = "sortOrder", with = "json::sort_order"] 5 sort_order: enumeration,
        #[alias = "sortTarget", with = "json::sort_target"] 6 sort_target: enumeration,
        7 serializable: bool,
        #[alias = "keysOnly"] 8 keys_only: bool,
        #[alias = "countOnly"] 9 count_only: bool,
        #[alias = "minModRevision"] 10 min_mod_revision: int64,
        #[alias = "maxModRevision"] 11 max_mod_revision: int64,
        #[alias = "minCreateRevision"] 12 min_create_revision: int64,
        #[alias = "maxCreateRevision"] 13 max_create_revision: int64,
    }
    RangeResponse { 1 header: optional<ResponseHeader>, 2 kvs: repeated<KeyValue>, 3 more: bool, 4 count: int64, }
    PutRequest {
        1 key: bytes,
        2 value: bytes,
        3 lease: int64,
        #[alias = "prevKv"] 4 prev_kv: bool,
        #[alias = "ignoreValue"] 5 ignore_value: bool,
        #[alias = "ignoreLease"] 6 ignore_lease: bool,
    }
    PutResponse { 1 header: optional<ResponseHeader>, 2 prev_kv: optional<KeyValue>, }
    DeleteRangeRequest {
        1 key: bytes,
        #[alias = "rangeEnd"] 2 range_end: bytes,
        #[alias = "prevKv"] 3 prev_kv: bool,
    }
    DeleteRangeResponse { 1 header: optional<ResponseHeader>, 2 deleted: int64, 3 prev_kvs: repeated<KeyValue>, }
    Compare {
        #[with = "json::compare_result"] 1 result: enumeration,
        #[with = "json::compare_target"] 2 target: enumeration,
        3 key: bytes,
        4 version: int64,
        #[alias = "createRevision"] 5 create_revision: int64,
        #[alias = "modRevision"] 6 mod_revision: int64,
        7 value: bytes,
        8 lease: int64,
        #[alias = "rangeEnd"] 64 range_end: bytes,
    }
    RequestOp {
        #[alias = "requestRange"] 1 request_range: optional<RangeRequest>,
        #[alias = "requestPut"] 2 request_put: optional<PutRequest>,
        #[alias = "requestDeleteRange"] 3 request_delete_range: optional<DeleteRangeRequest>,
        #[alias = "requestTxn"] 4 request_txn: optional<TxnRequest>,
    }
    ResponseOp {
        1 response_range: optional<RangeResponse>,
        2 response_put: optional<PutResponse>,
        3 response_delete_range: optional<DeleteRangeResponse>,
        4 response_txn: optional<TxnResponse>,
    }
    TxnRequest { 1 compare: repeated<Compare>, 2 success: repeated<RequestOp>, 3 failure: repeated<RequestOp>, }
    TxnResponse { 1 header: optional<ResponseHeader>, 2 succeeded: bool, 3 responses: repeated<ResponseOp>, }
    CompactionRequest { 1 revision: int64, 2 physical: bool, }

    WatchRequest {
        #[alias = "createRequest"] 1 create_request: optional<WatchCreateRequest>,
        #[alias = "cancelRequest"] 2 cancel_request: optional<WatchCancelRequest>,
        #[alias = "progressRequest"] 3 progress_request: optional<WatchProgressRequest>,
    }
    WatchCreateRequest {
        1 key: bytes,
        #[alias = "rangeEnd"] 2 range_end: bytes,
        #[alias = "startRevision"] 3 start_revision: int64,
        #[alias = "progressNotify"] 4 progress_notify: bool,
        #[with = "json::filters"] 5 filters: enumerations,
        #[alias = "prevKv"] 6 prev_kv: bool,
        #[alias = "watchId"] 7 watch_id: int64,
        8 fragment: bool,
    }
    WatchCancelRequest { #[alias = "watchId"] 1 watch_id: int64, }
    WatchProgressRequest {}
    Event {
        #[rename = "type", with = "json::event_type"] 1 kind: enumeration,
        2 kv: optional<KeyValue>,
        3 prev_kv: optional<KeyValue>,
    }
    WatchResponse {
        1 header: optional<ResponseHeader>,
        2 watch_id: int64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: int64,
        6 cancel_reason: string,
        7 fragment: bool,
        11 events: repeated<Event>,
    }

    LeaseGrantRequest { #[rename = "TTL"] 1 ttl: int64, #[rename = "ID"] 2 id: int64, }
    LeaseResponse {
        1 header: optional<ResponseHeader>,
        #[rename = "ID"] 2 id: int64,
        #[rename = "TTL"] 3 ttl: int64,
    }
    LeaseRevokeRequest { #[rename = "ID"] 1 id: int64, }
    LeaseKeepAliveRequest { #[rename = "ID"] 1 id: int64, }
    LeaseTimeToLiveRequest { #[rename = "ID"] 1 id: int64, 2 keys: bool, }
    LeaseTimeToLiveResponse {
        1 header: optional<ResponseHeader>,
        #[rename = "ID"] 2 id: int64,
        #[rename = "TTL"] 3 ttl: int64,
        #[rename = "grantedTTL"] 4 granted_ttl: int64,
        5 keys: keys,
    }
    LeaseLeasesRequest {}
    LeaseStatus { #[rename = "ID"] 1 id: int64, }
    LeaseLeasesResponse { 1 header: optional<ResponseHeader>, 2 leases: repeated<LeaseStatus>, }

    MemberListRequest {}
    Member {
        #[rename = "ID"] 1 id: uint64,
        2 name: string,
        #[rename = "peerURLs"] 3 peer_urls: strings,
        #[rename = "clientURLs"] 4 client_urls: strings,
    }
    MemberListResponse { 1 header: optional<ResponseHeader>, 2 members: repeated<Member>, }
    StatusRequest {}
    StatusResponse {
        1 header: optional<ResponseHeader>,
        2 version: string,
        #[rename = "dbSize"] 3 db_size: int64,
        4 leader: uint64,
        #[rename = "raftIndex"] 5 raft_index: uint64,
        #[rename = "raftTerm"] 6 raft_term: uint64,
        #[rename = "raftAppliedIndex"] 7 raft_applied_index: uint64,
        8 errors: strings,
        #[rename = "dbSizeInUse"] 9 db_size_in_use: int64,
    }
    AlarmRequest {
        #[with = "json::alarm_action"] 1 action: enumeration,
        #[with = "json::alarm_type"] 3 alarm: enumeration,
    }
    AlarmMember {
        #[rename = "memberID"] 1 member_id: uint64,
        #[with = "json::alarm_type"] 2 alarm: enumeration,
    }
    AlarmResponse { 1 header: optional<ResponseHeader>, 2 alarms: repeated<AlarmMember>, }
    DefragmentRequest {}
    AuthenticateRequest { 1 name: string, 2 password: string, }
    AuthenticateResponse { 1 header: optional<ResponseHeader>, 2 token: string, }
    AuthRoleListRequest {}
    AuthStatusRequest {}
    AuthStatusResponse {
        1 header: optional<ResponseHeader>,
        2 enabled: bool,
        #[rename = "authRevision"] 3 auth_revision: uint64,
    }

    LockRequest { 1 name: bytes, 2 lease: int64, }
    LockResponse { 1 header: optional<ResponseHeader>, 2 key: bytes, }
    UnlockRequest { 1 key: bytes, }
    LeaderKey { 1 name: bytes, 2 key: bytes, 3 rev: int64, 4 lease: int64, }
    CampaignRequest { 1 name: bytes, 2 lease: int64, 3 value: bytes, }
    CampaignResponse { 1 header: optional<ResponseHeader>, 2 leader: optional<LeaderKey>, }
    ProclaimRequest { 1 leader: optional<LeaderKey>, 2 value: bytes, }
    LeaderRequest { 1 name: bytes, }
    ObserveRequest { 1 name: bytes, }
    LeaderResponse { 1 header: optional<ResponseHeader>, 2 kv: optional<KeyValue>, }
    ResignRequest { 1 leader: optional<LeaderKey>, }

    HealthCheckRequest { 1 service: string, }
    HealthWatchRequest { 1 service: string, }
    HealthCheckResponse { 1 status: enumeration, }
}

/// `Event::kind` of a deletion.
pub const EVENT_DELETE: i32 = 1;

/// `Compare::target` for the revision of the last write.
pub const TARGET_MOD: i32 = 2;

/// The `range_end` of all keys from `key` on. As `key` it is the first key.
pub const NO_END: Bytes = Bytes::from_static(&[0]);

/// Returns the revision in the header of a response.
pub fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl From<RangeRequest> for RequestOp {
    fn from(request: RangeRequest) -> Self {
        Self { request_range: Some(request), ..Self::default() }
    }
}

impl From<PutRequest> for RequestOp {
    fn from(request: PutRequest) -> Self {
        Self { request_put: Some(request), ..Self::default() }
    }
}

impl From<WatchCreateRequest> for WatchRequest {
    fn from(request: WatchCreateRequest) -> Self {
        Self { create_request: Some(request), ..Self::default() }
    }
}
