//! Compares the model's JSON documents and patches with another implementation.
//!
//! Why it exists: the model parses JSON itself, so that numbers and order are preserved.
//! `serde_json` and `json-patch`, which the model does not use, verify that it accepts the same
//! JSON, and applies patches as RFC 6902 and 7396 define.

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::Value;
use tetrarch::model::{
    Action, Command, KeyExpiry, KeyOp, KeyReply, MetadataCache, NamespaceId, NamespaceSpec, Patch,
    Precondition, Reply, Request, RequestFacts, ReturnRow, Slot, SlotRange, WriteOp, apply,
};

use super::model::Rows;

/// Returns the patched value; `None` when the patch is refused.
fn patched(old: &str, patch: Patch) -> Option<Value> {
    let mut rows = Rows::default();
    let slot = Slot::new(1).expect("1 is a slot");
    let put = WriteOp::Put {
        value: Bytes::copy_from_slice(old.as_bytes()),
        content_type: None,
        expiry: KeyExpiry::None,
    };
    let id = NamespaceId(1);
    let spec = NamespaceSpec {
        id,
        ordered: false,
        recorded: false,
        quota: None,
        value_bytes_max: 1 << 20,
    };
    let write = |op| {
        let key = Bytes::from_static(b"k");
        let op =
            KeyOp { slot, key, precondition: Precondition::None, op, return_row: ReturnRow::After };
        let action = Action::Key(spec, op);
        let request = Request { epoch: 1, at_ms: 0, idempotency_key: None, action };
        Command::for_request(request, slot, RequestFacts::default())
    };
    let own =
        Command::SetOwnership { ranges: vec![SlotRange { first: slot, last: slot }], epoch: 1 };
    let mut last = Reply::None;
    for (index, command) in (1..).zip([own, write(put), write(WriteOp::Patch { patch })]) {
        let outcome = apply(&mut MetadataCache::default(), &rows, index, &command)
            .expect("the rows are whole");
        rows.take(outcome.effects);
        last = outcome.reply;
    }
    match last {
        Reply::Key(KeyReply::Patched { row, .. }) => {
            Some(serde_json::from_slice(&row.value).expect("a patch makes JSON"))
        }
        _ => None,
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        "[a-c\"/~\u{e9}\\\\\n\u{1}]{0,3}".prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map("[a-c~/]{0,2}", inner, 0..4)
                .prop_map(|members| members.into_iter().collect::<Value>()),
        ]
    })
}

fn any_steps() -> impl Strategy<Value = Value> {
    let path = || "(/([a-c]|0|1|-|~1|~0){1}){0,3}";
    let op = prop::sample::select(vec!["add", "remove", "replace", "move", "copy", "test"]);
    let step = (op, path(), path(), any_json()).prop_map(|(op, path, from, value)| {
        // Moving a value onto itself has no effect in the model, and is an error in `json-patch` at
        // the root.
        let from = if from == path { format!("{from}/a") } else { from };
        serde_json::json!({"op": op, "path": path, "from": from, "value": value})
    });
    prop::collection::vec(step, 0..4).prop_map(Value::from)
}

proptest! {
    #[test]
    fn json_patch_agrees_with_another_library(mut old in any_json(), steps in any_steps()) {
        let ours = patched(&old.to_string(), Patch::Json(steps.to_string().into()));
        let theirs: json_patch::Patch = serde_json::from_value(steps).unwrap();
        // The variant of `json-patch` that undoes a failed patch panics on some of these.
        let theirs = json_patch::patch_unsafe(&mut old, &theirs).ok().map(|()| old);
        prop_assert_eq!(ours, theirs);
    }

    #[test]
    fn merge_patch_agrees_with_another_library(mut old in any_json(), patch in any_json(), pretty: bool) {
        let text = if pretty { format!("{patch:#}") } else { patch.to_string() };
        let ours = patched(&old.to_string(), Patch::Merge(text.into()));
        json_patch::merge(&mut old, &patch);
        prop_assert_eq!(ours, Some(old));
    }

    #[test]
    fn json_syntax_agrees_with_another_library(text in "[\\[\\]{}\",:0-9eE+.tfn ua\\\\-]{0,12}") {
        let theirs = serde_json::from_str::<Value>(&text);
        // `json-patch` refuses numbers beyond a float, which are valid.
        let beyond = theirs.as_ref().is_err_and(|e| e.to_string().contains("out of range"));
        prop_assume!(!beyond);
        prop_assert_eq!(patched(&text, Patch::Json("[]".into())).is_some(), theirs.is_ok());
    }
}
