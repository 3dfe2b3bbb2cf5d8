//! Takes a token from the password of HTTP Basic authentication (RFC 7617), for programs that know only a URL.
//!
//! A browser remembers such a password, and adds it to the requests of any page. So no response asks for one, and it
//! does not count in a request from a page of another origin, even a chosen one: that must send a bearer token itself.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::request::origin::foreign_page;

/// Why such a header did not count.
pub(super) const REFUSED: &str = "Basic authentication must be `USER:TOKEN` in base64, and is refused for a web page of \
    another origin: send `Authorization: Bearer TOKEN` instead";

/// Returns the credentials of `Authorization: Basic`.
pub(super) fn encoded(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(6)?;
    scheme.eq_ignore_ascii_case(b"basic ").then_some(encoded)
}

/// Replaces `Authorization: Basic` by the bearer token in its password, and returns whether it has. The user name is
/// ignored. A header that stays counts as a wrong token.
pub(crate) fn to_bearer(request: &mut Request) -> bool {
    let bearer = || {
        let headers = request.headers();
        let encoded =
            encoded(headers).filter(|_| foreign_page(request.uri(), headers).is_none())?;
        let decoded = STANDARD.decode(encoded.trim_ascii()).ok()?;
        let password = decoded.splitn(2, |byte| *byte == b':').nth(1)?;
        HeaderValue::from_bytes(&[b"Bearer ", password.trim_ascii()].concat()).ok()
    };
    let Some(mut bearer) = bearer() else { return false };
    bearer.set_sensitive(true);
    request.headers_mut().insert(header::AUTHORIZATION, bearer);
    true
}
