//! The times of recorded changes: the wall clock of the node that accepted each one.
//!
//! A put has its time in its row. A removal leaves no row, so its entry ends with a [mark](crate::control_record) that has the
//! time. The clocks of the nodes differ, so times need not ascend in a log.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::control_record::{CHANGE_TXN_CONTROL, TxnControlRecord, control_key};
use crate::rows::split_data_key;
use crate::{CHANGE_DELETE, CHANGE_EXPIRE, CHANGE_PUT, NamespaceId, Row};
use tetrarch_runtime::{Effect, Recorded};

/// Kind of a change in the change history: a control record whose payload is the time of its entry, in milliseconds since 1970
/// as 8 big-endian bytes.
pub const CHANGE_TIME_CONTROL: u8 = 0x81;

/// Returns the time that a recorded change itself carries. Removals and the changes of locks carry none.
pub fn time_of(kind: u8, key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>) -> Option<u64> {
    split_data_key(key)?;
    match kind {
        CHANGE_PUT => Row::modified_ms_of(after?),
        CHANGE_TIME_CONTROL => before?.try_into().ok().map(u64::from_be_bytes),
        CHANGE_TXN_CONTROL => {
            Some(TxnControlRecord::decode(&Bytes::copy_from_slice(before?)).ok()?.at_ms())
        }
        _ => None,
    }
}

/// Appends a time control record for each namespace in which an entry has a recorded removal of a key, unless the control record of a
/// transaction has the time.
pub(crate) fn mark_removals(effects: &mut Vec<Effect>, at_ms: u64) {
    let (mut removed, mut marked) = (BTreeSet::<NamespaceId>::new(), BTreeSet::new());
    for effect in effects.iter().filter(|effect| effect.value.is_none()) {
        let namespaces = match effect.history.as_ref().map(|recorded| recorded.change_kind) {
            Some(CHANGE_DELETE | CHANGE_EXPIRE) => &mut removed,
            Some(CHANGE_TXN_CONTROL) => &mut marked,
            _ => continue,
        };
        namespaces.extend(split_data_key(&effect.key).map(|(namespace, _)| namespace));
    }
    for namespace in removed.difference(&marked) {
        let before = Some(Bytes::copy_from_slice(&at_ms.to_be_bytes()));
        let history = Some(Recorded { before, change_kind: CHANGE_TIME_CONTROL });
        effects.push(Effect { key: control_key(*namespace), value: None, history });
    }
}
