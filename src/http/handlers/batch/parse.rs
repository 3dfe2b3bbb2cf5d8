//! Parses one line of a batch.
//!
//! Promises: a line that exceeds a limit on counts is refused before anything is built from it.

use std::borrow::Cow;

use bytes::Bytes;
use serde::Deserialize;

use super::lines::{NamespaceMode, ParsedOp};
use crate::handlers::eventual::{unsupported, write_requests};
use crate::handlers::json_ops::parse_op;
use crate::request::error::HttpError;
use crate::request::exact::Exact;
use crate::request::parse::etag::line_condition;
use crate::request::parse_limits::OpCounts;
use tetrarch_model::eventual::{FieldChange, FieldEdit, KeyChange};
use tetrarch_model::{KeyExpiry, WriteOp};
use tetrarch_service::eventual::EventualBatchStep;
use tetrarch_service::{KeyStep, Step};
use tetrarch_wire::{BatchLine, Op};

/// The id of a line, and its operation or refusal.
pub(super) type Parsed = (Option<String>, Result<ParsedOp, HttpError>);

/// Returns whether a line has only the members of a plain line, so that parsing it builds no lists.
pub(super) fn has_only_texts(text: &[u8]) -> bool {
    text.trim_ascii().is_empty() || serde_json::from_slice::<PlainLine<'_>>(text).is_ok()
}

/// Returns the refusal of a line that exceeds a limit on counts.
pub(super) fn refusal_by_counts(text: &[u8]) -> Option<Parsed> {
    match serde_json::from_slice::<OpCounts<'_>>(text) {
        Ok(counts) => counts.check().err().map(|refusal| (counts.id, Err(refusal))),
        Err(error) => Some(not_a_line(&error)),
    }
}

fn not_a_line(error: &serde_json::Error) -> Parsed {
    (None, Err(HttpError::invalid(format!("the line is not the expected JSON: {error}"))))
}

/// Returns the memory of the names in an operation on a set or a map, beside their text.
pub(super) fn names_bytes(op: &ParsedOp) -> usize {
    let ParsedOp::Eventual(_, EventualBatchStep::Write(write, _)) = op else { return 0 };
    let of_field = |field: &FieldChange| match &field.edit {
        FieldEdit::SetEdit { add, remove } => 2 + field.path.len() + add.len() + remove.len(),
        _ => 2 + field.path.len(),
    };
    let names = match &write.change {
        KeyChange::SetEdit { add, remove } => add.len() + remove.len(),
        KeyChange::Fields(fields) => fields.iter().map(of_field).sum(),
        _ => 0,
    };
    names * size_of::<Bytes>()
}

/// Parses a line.
pub(super) fn parse_line(mode: NamespaceMode, text: &Bytes) -> Parsed {
    if mode == NamespaceMode::Linearizable
        && let Some((id, step)) = plain(text)
    {
        return (id, Ok(ParsedOp::Linearizable(step, None)));
    }
    let mut line: BatchLine = match serde_json::from_slice(text) {
        Ok(line) => line,
        Err(error) => return not_a_line(&error),
    };
    let id = line.id.take();
    let is_patch = line.op.patch.is_some() || line.op.patch64.is_some();
    let exact = match is_patch.then(|| Exact::of(text)) {
        Some(Ok(exact)) => exact,
        Some(Err(error)) => return (id, Err(error)),
        None => Exact::default(),
    };
    let step = match mode {
        NamespaceMode::Eventual => {
            write_requests::line(line, &exact).map(|(key, step)| ParsedOp::Eventual(key, step))
        }
        NamespaceMode::Linearizable => of_group(line, is_patch.then_some(&exact)),
    };
    (id, step)
}

/// The members that most lines consist of, borrowed from the text where it has no escapes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainLine<'a> {
    #[serde(borrow, default)]
    id: Option<Text<'a>>,
    #[serde(borrow, default)]
    put: Option<Text<'a>>,
    #[serde(borrow, default)]
    delete: Option<Text<'a>>,
    #[serde(borrow, default)]
    get: Option<Text<'a>>,
    #[serde(borrow, default)]
    value: Option<Text<'a>>,
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Parses a line that puts a text, deletes or gets, without a condition or an option; its key and
/// value share the memory of the line. Returns `None` for all other lines.
///
/// Why it exists: to parse such a line as a [`BatchLine`] takes several times as long.
pub(super) fn plain(text: &Bytes) -> Option<(Option<String>, KeyStep)> {
    // serde would also accept an array of the members.
    if !text.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    // One check of the whole line is cheaper than one of each string.
    let line = std::str::from_utf8(text).ok()?;
    let PlainLine { id, put, delete, get, value } = serde_json::from_str(line).ok()?;
    let shared = |Text(part): Text<'_>| match part {
        Cow::Borrowed(part) => text.slice_ref(part.as_bytes()),
        Cow::Owned(part) => Bytes::from(part),
    };
    let (key, step) = match (put, delete, get, value) {
        (Some(key), None, None, Some(value)) => {
            let (value, expiry) = (shared(value), KeyExpiry::None);
            (key, Step::Write(WriteOp::Put { value, content_type: None, expiry }.into()))
        }
        (None, Some(key), None, None) => (key, Step::Write(WriteOp::Delete.into())),
        (None, None, Some(key), None) => (key, Step::Get),
        _ => return None,
    };
    let key = shared(key);
    (!key.is_empty()).then(|| (id.map(|Text(id)| id.into_owned()), KeyStep { key, step }))
}

pub(super) fn of_group(line: BatchLine, patch: Option<&Exact<'_>>) -> Result<ParsedOp, HttpError> {
    let BatchLine { if_match, if_none_match, context, mut op, .. } = line;
    if context.is_some() {
        return Err(unsupported("context is for eventual namespaces: send if_match"));
    }
    let condition = line_condition(if_match.as_deref(), if_none_match.as_deref())?;
    let plain = Exact::default();
    let Some(exact) = patch else {
        return parse_op(op, &plain, &condition)
            .map(|(_, step)| ParsedOp::Linearizable(step, None));
    };
    // The text of a patch is taken from the line, so its parsed form need not be copied.
    let (merge, json) = (op.merge.take(), op.json.take());
    let (no_merge, no_json) =
        (merge.as_ref().map(|_| ().into()), json.as_ref().map(|_| Vec::new()));
    let without = Op { merge: no_merge, json: no_json, ..op.clone() };
    let (_, step) = parse_op(without, exact, &condition)?;
    let earlier = parse_op(Op { merge, json, ..op }, &plain, &condition);
    let earlier = match earlier {
        Ok((_, KeyStep { step: Step::Write(write), .. })) => Some(write.op),
        _ => None,
    };
    let differs = |op: &WriteOp| !matches!(&step.step, Step::Write(write) if write.op == *op);
    let earlier = earlier.filter(differs);
    Ok(ParsedOp::Linearizable(step, earlier))
}
