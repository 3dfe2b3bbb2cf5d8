//! `/v1/auth`: users, tokens and roles.
//!
//! Promises: a token is sent back only by the request that creates it, and never logged. A generated
//! token is sent also with an error after which the cluster may have it. Every change may be repeated.
//! A change that is valid, and hardly what its sender means, is made with a warning.

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::response::Response;
use bytes::Bytes;

use super::admin::answer;
use super::cluster_change::{answer_to_change, change_context, changed, read_change};
use crate::ApiState;
use crate::limits::{TOKEN_BYTES_MAX, TOKEN_BYTES_MIN};
use crate::request::access::is_token;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::text_or_64;
use crate::request::parse::time::{duration_of, rfc3339};
use crate::request::parse::{base64url, refuse_query, segment};
use tetrarch_placement::{AccessCommand, AccessState, Right, Rule, TokenEntry, TokenHash};
use tetrarch_runtime::{CollectBTree, random_token};
use tetrarch_service::{Access, Context, ErrorCode, ErrorKind, Outcome, ceil_ms, token_hash};
use tetrarch_wire::{
    AUTH_PATH, AuthRole, AuthRule, AuthSelf, AuthToken, AuthUser, AuthView, KV_WARNING, RoleChange,
    TokenCreated, TokenRequest, UserChange, ZERO_TTL_WARNING, name_warning,
};

/// Lists users, roles and tokens.
#[cfg_attr(test, utoipa::path(get, path = "/v1/auth", operation_id = "get_auth", tag = "auth",
    responses((status = 200, description = "All of them", body = AuthView))))]
pub(crate) async fn show(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let access = state.admin.access_state(&request_ctx.context()).await?;
    Ok(answer(state, request_ctx, view(&access)))
}

/// Returns the user of this request, and the user's permissions.
#[cfg_attr(test, utoipa::path(get, path = "/v1/auth/self", operation_id = "get_auth_self", tag = "auth",
    responses((status = 200, description = "The user", body = AuthSelf))))]
pub(crate) async fn own(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let rules = match &request_ctx.access {
        Access::Open => Vec::new(),
        Access::Of(grant) => grant.rules().iter().map(rule_view).collect(),
    };
    let user = request_ctx.access.user().map(str::to_owned);
    Ok(answer(state, request_ctx, AuthSelf { user, rules }))
}

/// Enables authentication.
///
/// Returns a token of an administrator, who is created if there is no such user. A client that sends a
/// token of its own keeps it even if the response is lost. Otherwise an error with the outcome `unknown`
/// has the generated token in its field `token`.
#[cfg_attr(test, utoipa::path(post, path = "/v1/auth/require", operation_id = "require_auth", tag = "auth",
    request_body = TokenRequest,
    responses((status = 200, description = "Every request needs a token now", body = TokenCreated))))]
pub(crate) async fn require(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (requested, context) = read_change::<TokenRequest>(state, request_ctx, request).await?;
    if requested.token.is_none() {
        // The response has the only copy of the token, and many clients discard the body of an error.
        state.admin.check_groups_respond(&request_ctx.context()).await?;
    }
    create(state, request_ctx, &context, requested, |hash, token| AccessCommand::Require {
        hash,
        token,
    })
    .await
}

/// Disables authentication: requests no longer need a token.
#[cfg_attr(test, utoipa::path(post, path = "/v1/auth/open", operation_id = "open_auth", tag = "auth",
    responses((status = 200, description = "No request needs a token now", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn open(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    change(state, request_ctx, AccessCommand::Open, &change_context(request_ctx, request)?).await
}

/// Creates a user, or replaces the roles of one.
#[cfg_attr(test, utoipa::path(put, path = "/v1/auth/users/{user}", operation_id = "put_user", tag = "auth",
    request_body = UserChange,
    responses((status = 200, description = "The user has these roles", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn put_user(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let name = name_in(request.uri().path())?;
    let (UserChange { roles }, context) = read_change(state, request_ctx, request).await?;
    let roles = roles.into_iter().collect_btree();
    let warning = name_warning(&name);
    let response =
        change(state, request_ctx, AccessCommand::SetUser { name, roles }, &context).await?;
    Ok(with_warnings(response, request_ctx, warning))
}

/// Deletes a user, and revokes all tokens of this user.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/auth/users/{user}", operation_id = "delete_user", tag = "auth",
    responses((status = 200, description = "Deleted", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn delete_user(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    remove(state, request_ctx, request, |name| AccessCommand::DeleteUser { name }).await
}

/// Creates a role, or replaces the rules of one.
#[cfg_attr(test, utoipa::path(put, path = "/v1/auth/roles/{role}", operation_id = "put_role", tag = "auth",
    request_body = RoleChange,
    responses((status = 200, description = "The role has these rules", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn put_role(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let name = name_in(request.uri().path())?;
    let (role, context) = read_change::<RoleChange>(state, request_ctx, request).await?;
    let warnings = role.warnings();
    let warnings = warnings.iter().map(String::as_str).chain(name_warning(&name));
    let rules = role.rules.into_iter().map(rule).collect::<Result<_, _>>()?;
    let response =
        change(state, request_ctx, AccessCommand::SetRole { name, rules }, &context).await?;
    Ok(with_warnings(response, request_ctx, warnings))
}

/// Deletes a role that no user has.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/auth/roles/{role}", operation_id = "delete_role", tag = "auth",
    responses((status = 200, description = "Deleted", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn delete_role(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    remove(state, request_ctx, request, |name| AccessCommand::DeleteRole { name }).await
}

/// Creates a token.
///
/// An error with the outcome `unknown` has a generated token in its field `token`.
#[cfg_attr(test, utoipa::path(post, path = "/v1/auth/tokens", operation_id = "create_token", tag = "auth",
    request_body = TokenRequest,
    responses((status = 200, description = "The token, shown this once", body = TokenCreated))))]
pub(crate) async fn create_token(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (requested, context) = read_change(state, request_ctx, request).await?;
    create(state, request_ctx, &context, requested, |hash, token| AccessCommand::AddToken {
        hash,
        token,
    })
    .await
}

/// Revokes a token.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/auth/tokens/{token}", operation_id = "revoke_token", tag = "auth",
    responses((status = 200, description = "Revoked", body = tetrarch_wire::ChangeReply))))]
pub(crate) async fn revoke_token(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let id = name_in(request.uri().path()).unwrap_or_default();
    let context = change_context(request_ctx, request)?;
    if !TokenHash::is_id(&id) {
        // It may be the token itself, which must reach neither the response nor a log.
        let detail = "there is no token with this id, and none was revoked: an id has 12 hexadecimal \
            digits, as `tetrarch auth show` lists them; `tetrarch auth revoke-token` also takes a token";
        return Err(HttpError::refused(ErrorCode::RefusedNotFound, detail));
    }
    let before = state.service.catalog().map(|catalog| view(&catalog.access)).unwrap_or_default();
    if let Some(token) = before.tokens.iter().find(|token| token.id == id) {
        request_ctx.audit.detail("user", &token.user);
    }
    let warning = before.revocation_warning(&id);
    let response = change(state, request_ctx, AccessCommand::RevokeToken { id }, &context).await?;
    Ok(with_warnings(response, request_ctx, warning))
}

/// Adds warnings to the response about a change, and to the node's log.
fn with_warnings<'a>(
    mut response: Response,
    request_ctx: &RequestContext,
    warnings: impl IntoIterator<Item = &'a str>,
) -> Response {
    for warning in warnings {
        let request_id = request_ctx.id.to_string();
        tracing::warn!(request_id, warning, "a change of access may be a mistake");
        let value = HeaderValue::from_str(warning).expect("a warning is printable ASCII");
        response.headers_mut().append(KV_WARNING, value);
    }
    response
}

/// Removes what the path names.
async fn remove(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
    command: impl FnOnce(String) -> AccessCommand,
) -> Result<Response, HttpError> {
    let name = name_in(request.uri().path());
    let context = change_context(request_ctx, request)?;
    change(state, request_ctx, command(name?), &context).await
}

async fn change(
    state: &ApiState,
    request_ctx: &RequestContext,
    command: AccessCommand,
    context: &Context,
) -> Result<Response, HttpError> {
    Ok(changed(state, request_ctx, &state.admin.change_access(command, context).await?))
}

async fn create(
    state: &ApiState,
    request_ctx: &RequestContext,
    context: &Context,
    requested: TokenRequest,
    command: impl FnOnce(TokenHash, TokenEntry) -> AccessCommand,
) -> Result<Response, HttpError> {
    let TokenRequest { user, label, ttl, token } = requested;
    let is_generated = token.is_none();
    let token = match token {
        Some(token) => checked(token)?,
        None => random_token().map_err(|error| no_randomness(&error.to_string()))?,
    };
    let created_ms = state.service.env().clock.wall_ms();
    let ttl = ttl.map(|ttl| duration_of("ttl", &ttl)).transpose()?;
    let entry = TokenEntry {
        user: user.clone(),
        label: label.unwrap_or_default(),
        created_ms,
        expires_ms: ttl.map(|ttl| created_ms.saturating_add(ceil_ms(ttl))),
    };
    let hash = token_hash(token.as_bytes());
    request_ctx.audit.detail("token_id", &hash.id());
    let mut changed = state.admin.change_access(command(hash, entry), context).await;
    // A replayed change may be this node's own first attempt, which had this token.
    if let Ok(change) = &changed
        && change.replayed
        && is_generated
        && context.idempotency_key.is_some()
    {
        match state.service.catalog().filter(|catalog| catalog.epoch >= change.epoch) {
            Some(catalog) if catalog.access.tokens.contains_key(&hash) => {}
            Some(_) => return Err(token_not_kept()),
            None => {
                let reason =
                    "a token was created, but this node does not know yet which".to_owned();
                changed = Err(ErrorKind::OutcomeUnknown { reason }.into());
            }
        }
    }
    let change = match changed {
        Ok(change) => change,
        // The first request has made another token.
        Err(error) if error.replayed || !is_generated => return Err(error.into()),
        Err(error) => {
            let mut error = HttpError::from(error);
            if error.outcome != Outcome::NotApplied {
                error.detail.push_str("; keep the field `token`, and send it with the retry");
                error.extras.token = Some(token);
            }
            return Err(error);
        }
    };
    let warning = ttl.filter(|ttl| ttl.is_zero()).map(|_| ZERO_TTL_WARNING);
    let created = TokenCreated { id: hash.id(), user, token };
    Ok(with_warnings(answer_to_change(state, request_ctx, &change, created), request_ctx, warning))
}

fn token_not_kept() -> HttpError {
    let detail = "the first request with this Idempotency-Key has created a token, and the cluster keeps \
        only its hash: revoke it, and send a `token` of your own if you need to retry";
    HttpError { outcome: Outcome::Applied, ..HttpError::refused(ErrorCode::ResultNotKept, detail) }
}

/// Checks a token that a client has chosen. The error does not repeat it.
fn checked(token: String) -> Result<String, HttpError> {
    if is_token(token.as_bytes()) {
        return Ok(token);
    }
    Err(HttpError::invalid(format!(
        "a token has {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} printable characters without spaces; \
         leave it out to get a random one"
    )))
}

fn no_randomness(reason: &str) -> HttpError {
    let detail =
        format!("the system gives this node no random numbers ({reason}); ask another one");
    HttpError::refused(ErrorCode::Unavailable, detail)
}

/// Returns the name in the last segment of the path.
fn name_in(path: &str) -> Result<String, HttpError> {
    let rest = path.strip_prefix(AUTH_PATH).unwrap_or_default();
    segment(rest.split('/').nth(2).unwrap_or_default())
}

fn rule(rule: AuthRule) -> Result<Rule, HttpError> {
    let AuthRule { namespace, prefix, prefix64, rights } = rule;
    let prefix = match (prefix, prefix64) {
        (Some(_), Some(_)) => {
            return Err(HttpError::invalid("a rule takes prefix or prefix64, not both"));
        }
        (prefix, None) => prefix.map_or_else(Bytes::new, Bytes::from),
        (None, Some(encoded)) => base64url("prefix64", &encoded)?,
    };
    let right = |name: String| {
        Right::from_name(&name).ok_or_else(|| {
            let known = Right::ALL.map(Right::name).join(", ");
            HttpError::invalid(format!("there is no permission {name:?} (known: {known})"))
        })
    };
    let rights = rights.into_iter().map(right).collect::<Result<_, _>>()?;
    Ok(Rule { namespace, prefix, rights })
}

fn rule_view(rule: &Rule) -> AuthRule {
    let (prefix, prefix64) =
        if rule.prefix.is_empty() { (None, None) } else { text_or_64(&rule.prefix) };
    let rights = rule.rights.iter().map(|right| right.name().to_owned()).collect();
    AuthRule { namespace: rule.namespace.clone(), prefix, prefix64, rights }
}

fn view(access: &AccessState) -> AuthView {
    let token = |(hash, entry): (&TokenHash, &TokenEntry)| AuthToken {
        id: hash.id(),
        user: entry.user.clone(),
        label: entry.label.clone(),
        created: rfc3339(entry.created_ms),
        expires: entry.expires_ms.map(rfc3339),
    };
    AuthView {
        required: access.is_required,
        users: (access.users.iter())
            .map(|(user, roles)| AuthUser {
                user: user.clone(),
                roles: roles.iter().cloned().collect(),
            })
            .collect(),
        roles: (access.roles.iter())
            .map(|(role, rules)| AuthRole {
                role: role.clone(),
                rules: rules.iter().map(rule_view).collect(),
            })
            .collect(),
        tokens: access.tokens.iter().map(token).collect(),
    }
}
