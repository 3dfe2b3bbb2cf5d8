//! Tells the HTTP server what a call needs from its connection.

use tetrarch_http::CallKind;

/// Returns the kind of the call with this path of gRPC or of the gateway.
pub(crate) fn kind_of(path: &str) -> CallKind {
    match path.rsplit_once('/').unwrap_or_default().1 {
        "Watch" | "Lock" | "Campaign" | "Observe" | "LeaseKeepAlive" => CallKind::Stream,
        // Not `keepalive`: a client of HTTP/1.1 may close its sending side, and still expect the response.
        "watch" | "lock" | "campaign" | "observe" => CallKind::Stream,
        "Range" | "range" => CallKind::Read,
        _ => CallKind::Write,
    }
}
