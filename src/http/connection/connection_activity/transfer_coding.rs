//! Refuses a request whose `Transfer-Encoding` is not just `chunked` (RFC 9112, section 6.1).
//!
//! hyper removes only the chunks. With `gzip, chunked`, the compressed bytes would be stored as the value.

use axum::http::{HeaderMap, header};

use crate::request::error::HttpError;
use tetrarch_service::ErrorCode;

/// Returns the refusal of a request with these headers; `None` if its body can be read.
pub(super) fn refusal(headers: &HeaderMap) -> Option<HttpError> {
    let lines = headers.get_all(header::TRANSFER_ENCODING).iter();
    let elements = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let mut codings = elements.map(<[u8]>::trim_ascii).filter(|coding| !coding.is_empty());
    // Some proxies repeat `chunked` or add `identity`, although they encode the body only once.
    let is_harmless = |coding: &[u8]| {
        coding.eq_ignore_ascii_case(b"chunked") || coding.eq_ignore_ascii_case(b"identity")
    };
    if codings.all(is_harmless) {
        return None;
    }
    let detail =
        "only `Transfer-Encoding: chunked` is supported: send the body without another coding";
    Some(HttpError::refused(ErrorCode::UnsupportedTransferEncoding, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(lines: &[&str]) -> bool {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(header::TRANSFER_ENCODING, line.parse().unwrap());
        }
        refusal(&headers).is_some()
    }

    #[test]
    fn only_chunked_is_accepted() {
        assert!(!is_refused(&[]));
        assert!(!is_refused(&["Chunked"]));
        assert!(!is_refused(&[", chunked"]));
        assert!(is_refused(&["gzip, chunked"]));
        assert!(is_refused(&["gzip", "chunked"]));
        assert!(!is_refused(&["identity, chunked", "chunked"]));
    }
}
