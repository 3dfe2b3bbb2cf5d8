//! Limits what the parsing of a long JSON body builds.
//!
//! Why it exists: a parsed form can take 300 times the memory of its text. So lists are counted first,
//! without building anything, and the rest is parsed with its memory reserved.
//!
//! Promises: refuses only what a later step would refuse with the same status.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::memory::reserve;
use tetrarch_model::eventual::OpRejection;
use tetrarch_model::eventual::limits::OP_CELLS_MAX;
use tetrarch_model::limits::PATCH_STEPS_MAX;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_service::ErrorCode;
use tetrarch_service::limits::{MEMORY_UNRESERVED_BYTES, TXN_OPS_MAX};
use tetrarch_service::memory::{Purpose, Reservation};

/// A list of which only the length is kept: its items take no memory.
type Counted = Vec<IgnoredAny>;

#[derive(Deserialize)]
struct TxnCounts {
    #[serde(default, rename = "if")]
    conditions: Counted,
    #[serde(default)]
    then: Counted,
    #[serde(default, rename = "else")]
    otherwise: Counted,
}

#[derive(Deserialize)]
struct TxnOps<'a> {
    #[serde(borrow, default)]
    then: Vec<OpCounts<'a>>,
    #[serde(borrow, default, rename = "else")]
    otherwise: Vec<OpCounts<'a>>,
}

/// The members of an operation that can be long.
#[derive(Deserialize)]
pub(crate) struct OpCounts<'a> {
    /// The id of a batch's line, for its refusal.
    #[serde(default)]
    pub(crate) id: Option<String>,
    #[serde(borrow, default)]
    merge: Option<&'a RawValue>,
    #[serde(borrow, default)]
    json: Option<&'a RawValue>,
    #[serde(default)]
    set_add: Option<Counted>,
    #[serde(default)]
    set_remove: Option<Counted>,
}

impl OpCounts<'_> {
    /// Refuses an operation that exceeds a limit.
    pub(crate) fn check(&self) -> Result<(), HttpError> {
        let steps = self.json.and_then(|json| serde_json::from_str::<Counted>(json.get()).ok());
        check_steps(steps.map_or(0, |steps| steps.len()))?;
        let names = self.set_add.iter().chain(&self.set_remove).map(Vec::len).sum::<usize>();
        if names > OP_CELLS_MAX {
            return Err(invalid(OpRejection::TooMany { limit: OP_CELLS_MAX }.to_string()));
        }
        let is_too_long = |patch: &RawValue| {
            let text = patch.get();
            text.len() > VALUE_BYTES_MAX
                && text.bytes().filter(|byte| !byte.is_ascii_whitespace()).count() > VALUE_BYTES_MAX
        };
        if self.merge.into_iter().chain(self.json).any(is_too_long) {
            return Err(HttpError::too_large(VALUE_BYTES_MAX as u64));
        }
        Ok(())
    }
}

/// Refuses a JSON patch with too many steps.
pub(crate) fn check_steps(steps: usize) -> Result<(), HttpError> {
    if steps > PATCH_STEPS_MAX {
        return Err(invalid(format!("a JSON patch has at most {PATCH_STEPS_MAX} steps")));
    }
    Ok(())
}

/// Refuses a transaction with too many conditions and operations.
pub(crate) fn check_txn_ops(count: usize) -> Result<(), HttpError> {
    if count > TXN_OPS_MAX {
        return Err(HttpError::invalid(format!(
            "a transaction has at most {TXN_OPS_MAX} conditions and operations, this has {count}"
        )));
    }
    Ok(())
}

/// Refuses a long transaction that exceeds a limit, before it is parsed.
pub(crate) fn check_txn_text(text: &[u8]) -> Result<(), HttpError> {
    if !is_long(text) {
        return Ok(());
    }
    let TxnCounts { conditions, then, otherwise } = crate::request::body::parse_json(text)?;
    check_txn_ops(conditions.len() + then.len() + otherwise.len())?;
    let TxnOps { then, otherwise } = crate::request::body::parse_json(text)?;
    then.iter().chain(&otherwise).try_for_each(OpCounts::check)
}

/// Returns whether a text is so long that its parsed form is counted.
pub(crate) fn is_long(text: &[u8]) -> bool {
    text.len() > MEMORY_UNRESERVED_BYTES
}

/// Estimates the memory that parsing a text takes at most.
pub(crate) fn parsed_bytes(text: &[u8]) -> usize {
    // A node of a map has room for eleven members, and a list begins with room for four items.
    const OBJECT: usize = 896;
    const LIST: usize = 256;
    const ITEM: usize = 96;
    let (mut bytes, mut in_string, mut is_escaped) = (3 * text.len(), false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            // The path of a field becomes a list of names.
            b'.' if in_string => bytes += ITEM,
            _ if in_string => {}
            b'{' => bytes += OBJECT,
            b'[' => bytes += LIST,
            b',' | b':' => bytes += ITEM,
            _ => {}
        }
    }
    bytes
}

/// Reserves the memory for parsing a body, unless the body is short.
pub(crate) async fn reserve_parsing(
    state: &ApiState,
    request_ctx: &RequestContext,
    body: &[u8],
) -> Result<Option<Reservation>, HttpError> {
    let bytes = if is_long(body) { parsed_bytes(body) } else { 0 };
    reserve(state, request_ctx, Purpose::Parsing, bytes).await
}

/// Returns the error of an invalid patch.
pub(crate) fn invalid(detail: String) -> HttpError {
    HttpError::refused(ErrorCode::PatchInvalid, detail)
}
