//! The parameters of paths. An operation has those that its path names.

use tetrarch_runtime::limits::KEY_BYTES_MAX;

use super::{Location, Parameter};

/// The pattern of a namespace's name.
pub(super) const NAMESPACE_PATTERN: &str = "^[a-z0-9][a-z0-9._-]{0,63}$";
/// The pattern of a lease's id.
pub(super) const LEASE_PATTERN: &str = "^[0-9a-fA-F]{16}$";
const USER_OR_ROLE_PATTERN: &str = "^[A-Za-z0-9._@-]{1,64}$";

const fn path(name: &'static str, description: &'static str) -> Parameter {
    Parameter::new(Location::Path, name, ()).describe(description).required()
}

/// All parameters of paths.
pub(super) const ALL: &[Parameter] = &[
    path("ns", "The namespace.").pattern(NAMESPACE_PATTERN),
    path(
        "key",
        "The key, percent-encoded; it may contain `/`. Any bytes are allowed; the type is text \
         for\ntools.",
    )
    .min(1)
    .max(KEY_BYTES_MAX as u64),
    path("name", "The lock's name, percent-encoded; it may contain `/`.")
        .min(1)
        .max(KEY_BYTES_MAX as u64),
    path("id", "The lease's id.").pattern(LEASE_PATTERN),
    path("receipt", "The write's `KV-Receipt`.")
        .pattern("^[0-9]{1,20}-[0-9a-f]{8}-[0-9]{1,10}[.][0-9]{1,20}$"),
    path("group", "The group's id").integer(),
    path("run", "The number of a restore's run.").integer(),
    path("user", "The user's name.").pattern(USER_OR_ROLE_PATTERN),
    path("role", "The role's name.").pattern(USER_OR_ROLE_PATTERN),
    path("token", "The token's id.").pattern("^[0-9a-f]{12}$"),
];
