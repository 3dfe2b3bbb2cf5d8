//! Recognises the lines of a batch that were executed before the mode of the namespace was switched.
//!
//! Why it exists: each mode remembers a line as it has parsed it, so the line is parsed for the other
//! mode too.

use bytes::Bytes;

use super::lines::{NamespaceMode, ParsedOp};
use super::parse::{Parsed, parse_line};
use tetrarch_service::eventual::EventualBatchStep;
use tetrarch_service::{InheritedLines, KeyStep, Step};

/// Returns the result of a line that must not be executed, because of a record from the other mode.
pub(super) fn earlier_result(
    records: &InheritedLines,
    mode: NamespaceMode,
    number: u64,
    text: &Bytes,
) -> Option<Parsed> {
    let other = match mode {
        NamespaceMode::Linearizable => NamespaceMode::Eventual,
        NamespaceMode::Eventual => NamespaceMode::Linearizable,
    };
    let (id, op) = parse_line(other, text);
    let checked = match op.ok()? {
        ParsedOp::Linearizable(KeyStep { key, step: Step::Write(request) }, earlier) => {
            records.check_linearizable(number, &key, &request, earlier.as_ref())
        }
        ParsedOp::Eventual(_, EventualBatchStep::Write(_, content)) => {
            records.check_eventual(number, &content)
        }
        ParsedOp::Linearizable(..) | ParsedOp::Eventual(..) => return None,
    };
    checked.err().map(|error| (id, Err(error.into())))
}
