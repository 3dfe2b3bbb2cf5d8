//! The refusals that do not depend on the state: rights, limits, and invalid requests.

use std::collections::BTreeSet;

use crate::workload::whole_api::call::{
    Call, Change, Idempotency, KEY_BYTES, Line, Op, Returns, Txn, User,
};
use crate::workload::whole_api::users::{Right, may};
use crate::workload::whole_api::{malformed, text};

/// Returns the error codes that apply to a request; for a batch, to the request as a whole.
pub(in super::super) fn of_call(call: &Call) -> Vec<&'static str> {
    if call.user == User::Stranger {
        return vec!["unauthenticated"];
    }
    let needs =
        |right, key: &str| Vec::from_iter((!may(call.user, right, key)).then_some("forbidden"));
    let mut codes = match &call.op {
        Op::Get(get) => of_line(call, &Line::Get(get.key.clone())),
        Op::Write(write, returns) => {
            let mut codes = of_line(call, &Line::Write(write.clone()));
            if *returns == Returns::Previous {
                codes.extend(needs(Right::Read, &write.key));
            }
            codes
        }
        Op::Txn(txn) => of_txn(call, txn),
        Op::Scan(scan) => needs(Right::Read, scan.prefix.as_deref().unwrap_or_default()),
        Op::DeletePrefix(prefix) => needs(Right::Delete, prefix),
        Op::Acquire { name, .. } | Op::ReadLock(name) | Op::Release(name, _) => {
            needs(Right::Lock, name)
        }
        Op::Grant { .. } | Op::Renew(_) | Op::Revoke(_) if call.user == User::Reader => {
            vec!["forbidden"]
        }
        Op::Malformed(name) => Vec::from_iter(malformed::code(name)),
        _ => Vec::new(),
    };
    if matches!(call.idempotency, Idempotency::Mismatch(_)) {
        codes.push("idempotency_mismatch");
    }
    codes
}

/// Returns the error codes that apply to an operation on one key.
pub(in super::super) fn of_line(call: &Call, line: &Line) -> Vec<&'static str> {
    let change = line.write().map(|write| &write.change);
    let rights: &[Right] = match change {
        None => &[Right::Read],
        Some(Change::Put { .. }) => &[Right::Write],
        Some(Change::Delete) => &[Right::Delete],
        Some(Change::Patch(_)) => &[Right::Read, Right::Write],
    };
    let value = if let Some(Change::Put { value, .. }) = change { value.as_str() } else { "" };
    let reasons = [
        (!rights.iter().all(|right| may(call.user, *right, line.key())), "forbidden"),
        (text::length(line.key()) > KEY_BYTES, "key_too_long"),
        (text::length(value) > call.space.value_bytes, "too_large"),
    ];
    reasons.into_iter().filter_map(|(applies, code)| applies.then_some(code)).collect()
}

fn of_txn(call: &Call, txn: &Txn) -> Vec<&'static str> {
    let tested = txn.tests.iter().map(|(key, _)| Line::Get(key.clone()));
    let lines = tested.chain(txn.lines().cloned());
    let mut codes: Vec<_> = lines.flat_map(|line| of_line(call, &line)).collect();
    for branch in [&txn.then, &txn.otherwise] {
        let mut written = BTreeSet::new();
        if !branch.iter().filter_map(Line::write).all(|write| written.insert(&write.key)) {
            codes.push("duplicate_key");
        }
    }
    codes
}
