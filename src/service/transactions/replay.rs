//! Puts the stored results of a repeated transaction in the order of its steps, whatever groups it had at first.
//!
//! Each part of a transaction has a range of slots, and stores the results of its steps in their order. So the
//! numbers of results of all parts, in the order of their slots, tell which steps each part had.

use std::collections::BTreeMap;

use tetrarch_model::{KeyReply, Reply, Slot};

/// Returns a reply that has the results of its parts one after the other, and their numbers if there are parts.
pub(crate) fn flattened(reply: Reply) -> (Reply, Option<Box<[usize]>>) {
    let Reply::TxnParts(parts) = reply else { return (reply, None) };
    let lengths = parts.iter().map(|(_, part)| part.results.len()).collect();
    let whole = parts.into_iter().map(|(_, part)| part).reduce(|mut first, part| {
        first.results.extend(part.results);
        first
    });
    (whole.map_or(Reply::None, Reply::Txn), Some(lengths))
}

/// Returns the results in the order of the steps, which have these slots; `None` if some are missing.
pub(crate) fn in_order(
    slots: &[Slot],
    lengths: &[usize],
    results: Vec<KeyReply>,
) -> Option<Vec<KeyReply>> {
    if results.len() != slots.len() {
        return None;
    }
    let mut positions: Vec<usize> = (0..slots.len()).collect();
    positions.sort_by_key(|at| slots.get(*at));
    let mut rest = &mut positions[..];
    for length in lengths {
        rest.split_off_mut(..*length)?.sort_unstable();
    }
    Some(positions.into_iter().zip(results).collect::<BTreeMap<_, _>>().into_values().collect())
}
