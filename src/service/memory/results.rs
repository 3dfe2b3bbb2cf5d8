//! The lengths of results: the most that a write can return, and what the reads of a batch may keep.
//!
//! Why it exists: a write that took effect cannot be refused for its result, so the longest result is
//! reserved before the write. A read can be repeated, so an estimate is enough.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use tetrarch_model::eventual::{KeyContent, KeyView};
use tetrarch_model::limits::RESULT_BYTES_MAX;
use tetrarch_model::{Action, Command, KeyOp, Patch, RequestV2, ReturnRow, TxnOp, WriteOp};
use tetrarch_placement::limits::VALUE_BYTES_MAX;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::BATCH_DROPPED_BYTES_MAX;
use crate::request::{KeyRequest, KeyStep, Step, TxnRequest};

/// Returns the most bytes of the value in the reply to an operation. A number counts as nothing.
fn write_result_bytes(op: &WriteOp, return_row: ReturnRow) -> usize {
    match (op, return_row) {
        (_, ReturnRow::Before) => VALUE_BYTES_MAX,
        _ if matches!(op.patch(), Some(Patch::Number(_))) => 0,
        _ if op.patch().is_some() => VALUE_BYTES_MAX,
        (WriteOp::Put { value, .. }, ReturnRow::After) => value.len(),
        _ => 0,
    }
}

/// Returns the most bytes of the value in the result of a write.
pub fn result_bytes(write: &KeyRequest) -> usize {
    write_result_bytes(&write.op, write.return_row)
}

/// Returns the most bytes of the value in the result of a step.
pub fn step_result_bytes(step: &Step) -> usize {
    match step {
        Step::Get => VALUE_BYTES_MAX,
        Step::Write(write) => result_bytes(write),
    }
}

/// Returns the most bytes of the values in the result of a transaction.
pub fn txn_result_bytes(txn: &TxnRequest) -> usize {
    let of = |steps: &[KeyStep]| -> usize {
        steps.iter().map(|step| step_result_bytes(&step.step)).sum()
    };
    of(&txn.then).max(of(&txn.or_else)).min(RESULT_BYTES_MAX)
}

/// Returns the most bytes of the values in the reply to a command.
pub(crate) fn command_result_bytes(command: &Command) -> usize {
    let (Command::Request(request) | Command::RequestV2(RequestV2 { request, .. })) = command
    else {
        return 0;
    };
    let of_op = |op: &KeyOp| write_result_bytes(&op.op, op.return_row);
    let of_step = |step: &TxnOp| match step {
        TxnOp::Write(op) => of_op(op),
        TxnOp::Get { .. } => VALUE_BYTES_MAX,
    };
    let of_steps = |steps: &[TxnOp]| steps.iter().map(of_step).sum::<usize>();
    let bytes = match &request.action {
        Action::Key(_, op) => of_op(op),
        Action::Many(_, ops) | Action::KeyedMany(_, ops, _) => ops.iter().map(of_op).sum(),
        Action::Etcd(asked) => asked.op.result_bytes_max(),
        action => {
            action.txn().map_or(0, |(_, txn)| of_steps(&txn.then).max(of_steps(&txn.or_else)))
        }
    };
    bytes.min(RESULT_BYTES_MAX)
}

/// Returns the bytes of the values of a key of an eventual namespace.
pub fn view_bytes(view: &KeyView) -> usize {
    match &view.content {
        KeyContent::Missing => 0,
        KeyContent::Value(value) => value.value.len(),
        KeyContent::Siblings(all) => all.iter().map(|sibling| sibling.value.len()).sum(),
        KeyContent::Text(text) => text.len(),
        KeyContent::Json(text) => text.len(),
    }
}

/// The bytes of values that the reads of a portion of a batch may keep. A value beyond them is dropped
/// at once, its operation fails, and the caller can repeat the operation.
#[derive(Debug)]
pub struct ReadAllowance {
    /// The numbers of the operations whose values are kept in any case.
    exempt: BTreeSet<u64>,
    /// Whether all are.
    keeps_all: bool,
    state: Mutex<Allowed>,
}

#[derive(Debug, Default)]
struct Allowed {
    remaining: usize,
    /// The numbers of the operations whose values were dropped, or not read.
    dropped: BTreeSet<u64>,
    dropped_bytes: usize,
}

impl ReadAllowance {
    /// Creates an allowance of this many bytes, which the operations in `exempt` do not use.
    pub fn new(bytes: usize, exempt: BTreeSet<u64>) -> Self {
        Self {
            exempt,
            keeps_all: false,
            state: Mutex::new(Allowed { remaining: bytes, ..Allowed::default() }),
        }
    }

    /// Executes the read of an operation; `bytes_of` returns the length of its value.
    pub(crate) async fn read<T, F: Future<Output = Result<T, ServiceError>>>(
        &self,
        number: u64,
        read: impl FnOnce() -> F,
        bytes_of: impl FnOnce(&T) -> usize,
    ) -> Result<T, ServiceError> {
        let is_exempt = self.exempt.contains(&number);
        if !is_exempt {
            let mut allowed = self.state.lock();
            if allowed.dropped_bytes >= BATCH_DROPPED_BYTES_MAX {
                return Err(allowed.drop_value(number, 0));
            }
        }
        let found = read().await?;
        if is_exempt {
            return Ok(found);
        }
        let (bytes, mut allowed) = (bytes_of(&found), self.state.lock());
        match allowed.remaining.checked_sub(bytes) {
            Some(remaining) => allowed.remaining = remaining,
            None => return Err(allowed.drop_value(number, bytes)),
        }
        Ok(found)
    }

    /// Fails a read so that the caller repeats it, unless its value must be kept.
    pub(crate) fn postpone(&self, number: u64) -> Result<(), ServiceError> {
        if self.keeps_all || self.exempt.contains(&number) {
            return Ok(());
        }
        Err(self.state.lock().drop_value(number, 0))
    }

    /// Returns whether the caller will repeat this read.
    pub(crate) fn is_dropped(&self, number: u64) -> bool {
        self.state.lock().dropped.contains(&number)
    }

    /// Returns the numbers of the operations whose values were dropped, or not read.
    pub fn take_dropped(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.state.lock().dropped)
    }
}

impl Default for ReadAllowance {
    /// Creates an allowance that keeps every value.
    fn default() -> Self {
        Self { keeps_all: true, ..Self::new(usize::MAX, BTreeSet::new()) }
    }
}

impl Allowed {
    fn drop_value(&mut self, number: u64, bytes: usize) -> ServiceError {
        self.dropped.insert(number);
        self.dropped_bytes += bytes;
        let reason = "the batch has no memory for this value: read it again".to_owned();
        ErrorKind::Overloaded { reason }.into()
    }
}
