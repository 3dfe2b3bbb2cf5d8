//! Bodies about leases and locks. They are in one module because a lease holds each lock.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The body of `POST /v1/leases`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LeaseGrant {
    /// How long the lease lives without a renewal, such as `30s`.
    #[cfg_attr(feature = "openapi", schema(pattern = "^[0-9]{1,15}(ms|s|m|h)$"))]
    pub ttl: String,
    /// A key that will be attached to it. Keys of the same group are then deleted as soon as the
    /// lease ends. A namespace with a home takes only leases that name it here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub near: Option<LeaseNear>,
}

/// The key near which a lease is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LeaseNear {
    /// The key's namespace.
    #[cfg_attr(feature = "openapi", schema(max_length = 64))]
    pub ns: String,
    /// The key. It may be left out, since it does not matter in a namespace with one group.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(max_length = 4096))]
    pub key: String,
}

/// A lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseView {
    /// Its id, 16 hex digits.
    pub id: String,
    /// How long it lives after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The approximate time until it expires; `null` while that is not known.
    pub expires_in_ms: Option<u64>,
}

/// The response to `DELETE /v1/leases/{id}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseEnded {
    /// The number of keys in the lease's owner group that were deleted with it.
    pub keys: u64,
}

/// The body of `POST /v1/ns/{ns}/locks/{name}`: `ttl` for a new lease, or `lease`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LockAcquire {
    /// How long the lock is held without a renewal of its lease, such as `10s`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9]{1,15}(ms|s|m|h)$"))]
    pub ttl: Option<String>,
    /// The existing lease that will hold the lock.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9a-fA-F]{16}$"))]
    pub lease: Option<String>,
    /// The name of the client, for people who read it.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, max_length = 255))]
    pub owner: Option<String>,
    /// How long to wait in the queue; no wait if left out.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9]{1,15}(ms|s|m|h)$"))]
    pub wait: Option<String>,
}

/// The response to a lock that was acquired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockHeld {
    /// The lock's name.
    pub name: String,
    /// The fencing token: larger than every earlier one of this lock.
    pub token: u64,
    /// The lease that holds it; renew it to keep the lock.
    pub lease: String,
    /// How long the lease lives after each renewal, in milliseconds, if it was created for the
    /// lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The name that the client gave.
    pub owner: String,
}

/// The holder of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockHolder {
    /// Its lease.
    pub lease: String,
    /// Its fencing token.
    pub token: u64,
    /// The name that the client gave.
    pub owner: String,
}

/// The response to `GET /v1/ns/{ns}/locks/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockView {
    /// The lock's name.
    pub name: String,
    /// The holder; `null` if the lock is free.
    pub holder: Option<LockHolder>,
    /// The number of requests in the queue behind the holder.
    pub waiting: u64,
}

/// The response to `DELETE /v1/ns/{ns}/locks/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LockReleased {
    /// The lock's name.
    pub name: String,
    /// Always true: releasing a lock that is not held returns 409.
    pub released: bool,
}
