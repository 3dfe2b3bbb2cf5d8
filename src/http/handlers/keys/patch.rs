//! Parses patches: their kind, and whether they are valid in themselves.
//!
//! Promises: a patch that no value could accept is refused here with 422 and never reaches a log.
//! Whether it fits the stored value is decided where that value is.

use axum::http::HeaderMap;
use bytes::Bytes;
use serde::de::IgnoredAny;

use crate::ApiState;
use crate::handlers::eventual::unsupported;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::exact::Exact;
use crate::request::parse::content_type;
use crate::request::parse_limits::{OpCounts, check_steps, invalid, is_long, reserve_parsing};
use tetrarch_model::{Decimal, NumberOp, Patch};
use tetrarch_wire::{Amount, JSON_PATCH, KV_OP, KvOp, MERGE_PATCH};

/// The kind of a patch, which its content type names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Merge,
    Json,
    Op,
}

impl Kind {
    /// Returns the kind for the content type.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, HttpError> {
        let content_type = content_type(headers)?.unwrap_or_default();
        let essence =
            content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        match essence.as_str() {
            MERGE_PATCH => Ok(Self::Merge),
            JSON_PATCH => Ok(Self::Json),
            KV_OP => Ok(Self::Op),
            _ => {
                let detail = format!(
                    "the content type of a patch is {KV_OP}, {MERGE_PATCH} or {JSON_PATCH}"
                );
                Err(HttpError::unsupported(detail))
            }
        }
    }

    /// Calls `parse` with the memory for the parsed form of the body, which only an operation has.
    pub(crate) async fn parse_within<T>(
        self,
        state: &ApiState,
        request_ctx: &RequestContext,
        body: &[u8],
        parse: impl FnOnce() -> Result<T, HttpError>,
    ) -> Result<T, HttpError> {
        if self != Self::Op || !is_long(body) {
            return parse();
        }
        if let Ok(counts) = serde_json::from_slice::<OpCounts<'_>>(body) {
            counts.check()?;
        }
        let _memory = reserve_parsing(state, request_ctx, body).await?;
        parse()
    }

    /// Parses the body.
    pub(crate) fn read(self, body: &Bytes) -> Result<Patch, HttpError> {
        match self {
            Self::Merge => {
                let read = serde_json::from_slice::<IgnoredAny>(body);
                read.map(|_| Patch::Merge(body.clone())).map_err(|error| not_json(&error))
            }
            Self::Json => {
                serde_json::from_slice::<IgnoredAny>(body).map_err(|error| not_json(&error))?;
                json_patch(body.clone())
            }
            Self::Op => {
                serde_json::from_slice::<IgnoredAny>(body).map_err(|error| not_json(&error))?;
                let op: KvOp = serde_json::from_slice(body)
                    .map_err(|error| invalid(format!("the body is not a kv-op: {error}")))?;
                let KvOp { add, max, min, append, set_add, set_remove, fields } = op;
                no_sets(set_add.is_some() || set_remove.is_some() || fields.is_some())?;
                one_of(Exact::of(body)?.amounts([add, max, min]), append)
            }
        }
    }
}

/// Refuses operations that only eventual namespaces support.
pub(crate) fn no_sets(there: bool) -> Result<(), HttpError> {
    if !there {
        return Ok(());
    }
    Err(unsupported(
        "set_add, set_remove and fields are for eventual namespaces of type set and map: send a JSON \
         Patch",
    ))
}

/// The members that every operation of a JSON Patch has; the model checks the others.
#[derive(serde::Deserialize)]
struct Step {
    #[serde(rename = "op")]
    _op: StepKind,
    #[serde(rename = "path")]
    _path: String,
}

/// The operations of RFC 6902.
#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum StepKind {
    Add,
    Remove,
    Replace,
    Move,
    Copy,
    Test,
}

/// Parses a JSON Patch; fails if it has an unknown operation.
pub(crate) fn json_patch(body: Bytes) -> Result<Patch, HttpError> {
    check_steps(serde_json::from_slice::<Vec<IgnoredAny>>(&body).map_or(0, |steps| steps.len()))?;
    match serde_json::from_slice::<Vec<Step>>(&body) {
        Ok(_steps) => Ok(Patch::Json(body)),
        Err(error) => Err(invalid(format!("the body is not a JSON Patch: {error}"))),
    }
}

/// Returns the only operation of the body; fails if there are none or several.
pub(crate) fn one_of(
    [add, max, min]: [Option<Amount>; 3],
    append: Option<String>,
) -> Result<Patch, HttpError> {
    match (add, max, min, append) {
        (Some(add), None, None, None) => Ok(Patch::Number(NumberOp::Add(decimal("add", &add)?))),
        (None, Some(max), None, None) => Ok(Patch::Number(NumberOp::Max(decimal("max", &max)?))),
        (None, None, Some(min), None) => Ok(Patch::Number(NumberOp::Min(decimal("min", &min)?))),
        (None, None, None, Some(text)) => Ok(Patch::Append(Bytes::from(text))),
        _ => Err(invalid("an operation is exactly one of add, max, min and append".to_owned())),
    }
}

/// Returns an amount of [`Exact::amounts`] as a decimal number.
fn decimal(name: &str, amount: &Amount) -> Result<Decimal, HttpError> {
    let text = match amount {
        Amount::Text(text) => text.clone(),
        Amount::Number(number) => number.to_string(),
    };
    text.parse().map_err(|_fault| {
        invalid(format!(
            "{name}: {text:.60} cannot be kept exactly: write it without an exponent, with at most 38 digits, \
             18 of them after the point"
        ))
    })
}

pub(crate) fn not_json(error: &serde_json::Error) -> HttpError {
    HttpError::invalid(format!("the body is not JSON: {error}"))
}
