//! Takes a token from the password of HTTP Basic authentication (RFC 7617), for programs that know only a URL.
//!
//! A browser remembers such a password, and adds it to the requests of any page. So no response asks for one, and it
//! does not count in a request from a page of another origin, even a chosen one: that must send a bearer token itself.

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::origin::is_from_elsewhere;

/// Replaces `Authorization: Basic` by the bearer token in its password. The user name is ignored. A header that stays
/// counts as a wrong token.
pub(crate) fn to_bearer(headers: &mut HeaderMap, is_from_chosen_origin: bool) {
    let bearer = || {
        let (scheme, encoded) =
            headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(6)?;
        if !scheme.eq_ignore_ascii_case(b"basic ")
            || is_from_chosen_origin
            || is_from_elsewhere(headers)
        {
            return None;
        }
        let decoded = STANDARD.decode(encoded.trim_ascii()).ok()?;
        let password = decoded.splitn(2, |byte| *byte == b':').nth(1)?;
        HeaderValue::from_bytes(&[b"Bearer ", password.trim_ascii()].concat()).ok()
    };
    if let Some(mut bearer) = bearer() {
        bearer.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, bearer);
    }
}
