//! The status with which a gRPC call ends.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A status code of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub u8);

#[allow(missing_docs, reason = "the names are those of gRPC")]
impl Code {
    pub const UNKNOWN: Self = Self(2);
    pub const INVALID_ARGUMENT: Self = Self(3);
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    pub const NOT_FOUND: Self = Self(5);
    pub const PERMISSION_DENIED: Self = Self(7);
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    pub const FAILED_PRECONDITION: Self = Self(9);
    pub const OUT_OF_RANGE: Self = Self(11);
    pub const UNIMPLEMENTED: Self = Self(12);
    pub const INTERNAL: Self = Self(13);
    pub const UNAVAILABLE: Self = Self(14);
    pub const UNAUTHENTICATED: Self = Self(16);

    /// Returns the HTTP status that the gateway has for it.
    pub const fn http_status(self) -> u16 {
        match self {
            Self::INVALID_ARGUMENT | Self::FAILED_PRECONDITION | Self::OUT_OF_RANGE => 400,
            Self::UNAUTHENTICATED => 401,
            Self::PERMISSION_DENIED => 403,
            Self::NOT_FOUND => 404,
            Self::RESOURCE_EXHAUSTED => 429,
            Self::UNIMPLEMENTED => 501,
            Self::UNAVAILABLE => 503,
            Self::DEADLINE_EXCEEDED => 504,
            _ => 500,
        }
    }
}

/// The failure of a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    /// The code.
    pub code: Code,
    /// The text.
    pub message: String,
}

impl Status {
    /// Creates a status.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns the trailers of a call that has succeeded.
    pub fn success() -> HeaderMap {
        HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))])
    }

    /// Returns the trailers of a call that has failed in this way.
    pub fn trailers(&self) -> HeaderMap {
        let message = utf8_percent_encode(&self.message, ESCAPED).to_string();
        let message =
            HeaderValue::try_from(message).expect("percent-encoded text is a header value");
        HeaderMap::from_iter([(STATUS, u16::from(self.code.0).into()), (MESSAGE, message)])
    }

    /// Returns how a call has ended, if these headers say so.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Result<(), Self>> {
        let code = headers.get(STATUS)?.to_str().ok().and_then(|code| code.parse().ok());
        let message = percent_decode(headers.get(MESSAGE).map_or(&[][..], HeaderValue::as_bytes));
        let failure = || Self::new(code.map_or(Code::INTERNAL, Code), message.decode_utf8_lossy());
        Some(if code == Some(0) { Ok(()) } else { Err(failure()) })
    }
}
