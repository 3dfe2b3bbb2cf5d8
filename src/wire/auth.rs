//! Bodies about users, tokens and roles.
//!
//! Why it exists: administrators and their tools read and write these under `/v1/auth`. A token is
//! in the response that creates it, and in no other.

pub(crate) mod warnings;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Who may do what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthView {
    /// Whether requests need a token or a certificate.
    pub required: bool,
    /// The users.
    pub users: Vec<AuthUser>,
    /// The roles. The built-in roles `admin`, `backup` and `monitor` are not listed.
    pub roles: Vec<AuthRole>,
    /// The tokens, without their secrets.
    pub tokens: Vec<AuthToken>,
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthUser {
    /// The name: 1 to 64 letters, digits, `.`, `_`, `-` and `@`.
    pub user: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthRole {
    /// The name: 1 to 64 letters, digits, `.`, `_`, `-` and `@`.
    pub role: String,
    /// What it allows.
    pub rules: Vec<AuthRule>,
}

/// What a role allows in some namespaces.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthRule {
    /// The name of a namespace. Each `*` in it stands for any characters.
    pub namespace: String,
    /// The key prefix; without it, the rule is for all keys.
    pub prefix: Option<String>,
    /// The same in base64url, for a prefix that is not text.
    pub prefix64: Option<String>,
    /// Some of `read`, `write`, `delete`, `watch`, `lock` and `admin`.
    pub rights: Vec<String>,
}

/// A token, without its secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthToken {
    /// Its id, with which it is revoked.
    pub id: String,
    /// The user that it authenticates.
    pub user: String,
    /// What it is for.
    pub label: String,
    /// When it was created (RFC 3339).
    pub created: String,
    /// When it ends (RFC 3339); `null` for never.
    pub expires: Option<String>,
}

/// A request for a token.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The user that it authenticates.
    pub user: String,
    /// What it is for.
    #[serde(default)]
    pub label: Option<String>,
    /// How long it is valid, such as `720h`; without it, for ever.
    #[serde(default)]
    pub ttl: Option<String>,
    /// The token itself: 32 to 255 printable characters without spaces. Without it, the node creates
    /// one. A client that retries the request with its own token gets the same result.
    #[serde(default)]
    pub token: Option<String>,
}

/// A token that was created. It is shown this once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenCreated {
    /// Its id.
    pub id: String,
    /// The user that it authenticates.
    pub user: String,
    /// The secret, for `Authorization: Bearer`.
    pub token: String,
}

/// The roles that a user gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// The names of the roles.
    pub roles: Vec<String>,
}

/// The rules that a role gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RoleChange {
    /// The rules.
    pub rules: Vec<AuthRule>,
}

/// The user of a request, and what this user may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuthSelf {
    /// The name; `null` if the cluster requires no authentication.
    pub user: Option<String>,
    /// The rules of all roles of the user.
    pub rules: Vec<AuthRule>,
}
