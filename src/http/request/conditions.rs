//! Refuses the conditional headers of a change that would not evaluate them (RFC 9110, 13.1).
//!
//! Promises: only a request with an effect is refused. An empty list of ETags and an invalid date are no conditions.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::request::error::HttpError;
use crate::request::parse::time::http_seconds;

/// A header with a condition that only requests for single keys evaluate.
#[derive(Debug)]
pub(crate) struct IgnoredCondition(HeaderName);

impl IgnoredCondition {
    /// Returns the first condition among the headers.
    pub(crate) fn find(headers: &HeaderMap) -> Option<Self> {
        let with_tags = [IF_MATCH, IF_NONE_MATCH]
            .into_iter()
            .find(|name| headers.get_all(name).iter().any(has_list_element));
        let has_date = headers.get_all(IF_UNMODIFIED_SINCE).iter().any(is_date);
        with_tags.or_else(|| has_date.then_some(IF_UNMODIFIED_SINCE)).map(Self)
    }

    /// Returns the error for a change that has this condition.
    pub(crate) fn refusal(&self) -> HttpError {
        HttpError::invalid(format!(
            "only writes of single keys evaluate the header {}, so this change would ignore it: remove the header; a \
             transaction takes conditions in `if`, and a line of a batch in `if_match` and `if_none_match`",
            self.name()
        ))
    }

    /// Returns the name of the header.
    pub(crate) fn name(&self) -> &str {
        self.0.as_str()
    }
}

/// Refuses a change whose headers have a condition.
pub(crate) fn refuse_conditions(headers: &HeaderMap) -> Result<(), HttpError> {
    IgnoredCondition::find(headers).map_or(Ok(()), |condition| Err(condition.refusal()))
}

fn has_list_element(value: &HeaderValue) -> bool {
    value.as_bytes().iter().any(|byte| !b", \t".contains(byte))
}

fn is_date(value: &HeaderValue) -> bool {
    value.to_str().ok().and_then(http_seconds).is_some()
}
